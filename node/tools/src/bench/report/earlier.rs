//! Reads an earlier run's tables back from its page. A full run takes over an hour, so a partial or
//! interrupted run replaces only the tables it measured. Each table comes from a single run.

use std::collections::BTreeMap;

use clap::ValueEnum as _;

use super::{Cell, Figures, Results};
use crate::bench::peers::Peer;

/// What the line above such a table begins with.
pub(super) const EARLIER: &str = "Of an earlier run: ";

impl Results {
    /// The tables of a page; `when` is said of those that were measured for it.
    pub(in crate::bench) fn of_page(page: &str, when: &str) -> Self {
        let mut results = Self::new(Peer::value_variants());
        for section in page.split("\n### ").skip(1) {
            let Some((work, rest)) = section.split_once('\n') else { continue };
            let said = rest.lines().find_map(|line| line.strip_prefix(EARLIER));
            results.earlier.insert(work.to_owned(), said.unwrap_or(when).to_owned());
            results.works.push((work.to_owned(), cells_of(rest)));
        }
        results
    }

    /// These with what a later run has measured, in their places.
    pub(in crate::bench) fn updated(mut self, later: &Self) -> Self {
        for (work, cells) in &later.works {
            self.earlier.remove(work);
            match self.works.iter_mut().find(|(known, _)| known == work) {
                Some((_, known)) => known.clone_from(cells),
                None => self.works.push((work.clone(), cells.clone())),
            }
        }
        self
    }
}

fn cells_of(section: &str) -> BTreeMap<Peer, Cell> {
    let peer = |name: &str| Peer::value_variants().iter().copied().find(|it| it.name() == name);
    let mut cells: BTreeMap<Peer, Cell> = BTreeMap::new();
    let rows = section.lines().filter(|line| line.starts_with("| "));
    let mut rows = rows.map(|row| row.trim_matches('|').split('|').map(str::trim).collect());
    let header: Vec<&str> = rows.next().unwrap_or_default();
    // A page is read once, and the names of figures are mostly constants.
    let names: Vec<&'static str> = header.iter().map(|name| &*String::from(*name).leak()).collect();
    for row in rows {
        let [broker, values @ .., faults] = &row[..] else { continue };
        let Some(peer) = peer(broker) else { continue };
        let values = names.iter().skip(1).zip(values).filter(|(name, _)| !name.starts_with('×'));
        let values = values.map(|(name, value)| (*name, value.parse().ok())).collect();
        let figures = Figures { values, faults: faults.parse().unwrap_or(0), notes: Vec::new() };
        cells.entry(peer).or_default().rounds.push(figures);
    }
    let remarks = section.lines().filter_map(|line| line.strip_prefix("- ")?.split_once(": "));
    for (peer, remark) in remarks.filter_map(|(name, remark)| Some((peer(name)?, remark))) {
        cells.entry(peer).or_default().failures.push(remark.to_owned());
    }
    cells
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_of_a_part_leaves_the_other_tables_and_says_how_old_they_are() {
        let figures = |cpu| Figures {
            values: vec![("CPU s", Some(cpu)), ("p99 ms", None)],
            faults: 2,
            notes: vec!["at half rate: late".into()],
        };
        let mut first = Results::new(&[Peer::Verge, Peer::Mosquitto]);
        for work in ["pairs", "fan-in"] {
            first.add(work, Peer::Verge, figures(4.0));
            first.add(work, Peer::Mosquitto, figures(2.0));
        }
        let page = |results: &Results| format!("## Tables\n\n{}", results.tables());
        let read = Results::of_page(&page(&first), "Monday");
        assert_eq!(read.tables().replace("Of an earlier run: Monday\n\n", ""), first.tables());

        let mut second = Results::new(&[Peer::Verge, Peer::Rmqttd]);
        second.add("pairs", Peer::Verge, figures(1.0));
        second.add("pairs", Peer::Rmqttd, figures(9.0));
        let both = Results::of_page(&page(&read.updated(&second)), "Tuesday");
        let loss = "fan-in, CPU s: Mosquitto 2.000 (with 2 faults) against 4.000 Verge";
        assert_eq!(both.losses(), [loss]);
        assert_eq!(both.earlier.values().collect::<Vec<_>>(), ["Monday", "Tuesday"]);
    }
}
