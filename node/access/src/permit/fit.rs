//! Keeps a list of permits short, because every unit gets it and each message is compared with it.

use std::collections::BTreeMap;

use super::{CLIENT_ID, Holder, NAME, Permit};

/// Most permits of a list.
const PERMITS_MAX: usize = 128;

/// Most bytes of their texts.
const PERMIT_BYTES_MAX: usize = 16 << 10;

/// If so many clients each have a filter with their own name, it is a rule for all.
const PATTERN_CLIENTS_MIN: usize = 8;

/// Permits within the limits that allow all that these do, and whether they had to be widened for that.
#[must_use]
pub fn fit(permits: Vec<Permit>) -> (Vec<Permit>, bool) {
    let steps: [fn(Vec<Permit>) -> Vec<Permit>; 4] = [
        |permits| permits.into_iter().map(for_anyone).collect(),
        |permits| merged(permits, true),
        |permits| {
            merged(
                permits.into_iter().map(|one| Permit { holder: Holder::Anyone, ..one }).collect(),
                false,
            )
        },
        |_| vec![Permit::new(Holder::Anyone, "#")],
    ];
    let (mut permits, mut is_widened) = (sorted(with_patterns(permits)), false);
    for step in steps {
        if permits.len() > PERMITS_MAX
            || permits.iter().map(bytes).sum::<usize>() > PERMIT_BYTES_MAX
        {
            (permits, is_widened) = (sorted(step(permits)), true);
        }
    }
    (permits, is_widened)
}

/// Replaces `car-1/#` for `car-1`, `car-2/#` for `car-2` and so on by one permit.
fn with_patterns(permits: Vec<Permit>) -> Vec<Permit> {
    let mut by_pattern = BTreeMap::<Permit, Vec<Permit>>::new();
    for permit in permits {
        by_pattern
            .entry(pattern_of(&permit).unwrap_or_else(|| permit.clone()))
            .or_default()
            .push(permit);
    }
    let choose = |(pattern, permits): (Permit, Vec<Permit>)| match sorted(permits) {
        permits if permits.len() < PATTERN_CLIENTS_MIN => permits,
        _ => vec![pattern],
    };
    by_pattern.into_iter().flat_map(choose).collect()
}

/// The same permit for any client, if its filter has its holder's name as a level.
fn pattern_of(permit: &Permit) -> Option<Permit> {
    let (name, marker) = match &permit.holder {
        Holder::Name(name) => (name, NAME.to_string()),
        Holder::ClientId(id) => (id, CLIENT_ID.to_string()),
        Holder::Anyone | Holder::Sender(_) => return None,
    };
    let mark = |filter: &String| {
        Vec::from_iter(filter.split('/').map(|level| if level == name { &marker } else { level }))
            .join("/")
    };
    let filter = Some(mark(&permit.filter))
        .filter(|marked| *marked != permit.filter && !name.contains(['+', '#']))?;
    Some(Permit {
        holder: Holder::Anyone,
        filter,
        except: permit.except.iter().map(mark).collect(),
    })
}

fn for_anyone(permit: Permit) -> Permit {
    match permit.holder {
        Holder::Name(_) | Holder::ClientId(_) => Permit { holder: Holder::Anyone, ..permit },
        Holder::Anyone | Holder::Sender(_) => permit,
    }
}

/// Joins filters of one length, with `+` where they differ.
fn merged(permits: Vec<Permit>, keeps_first_level: bool) -> Vec<Permit> {
    let mut groups = BTreeMap::<_, Permit>::new();
    for permit in permits {
        let levels = || permit.filter.split('/');
        let first = levels().next().filter(|_| keeps_first_level).map(str::to_owned);
        let key = (permit.holder.clone(), first, levels().count(), permit.filter.ends_with('#'));
        let group = groups.entry(key).or_insert_with(|| permit.clone());
        let joined = group
            .filter
            .split('/')
            .zip(levels())
            .map(|(one, other)| if one == other { one } else { "+" });
        group.filter = Vec::from_iter(joined).join("/");
        group.except.retain(|filter| permit.except.contains(filter));
    }
    groups.into_values().collect()
}

fn sorted(mut permits: Vec<Permit>) -> Vec<Permit> {
    permits.sort();
    permits.dedup();
    permits
}

fn bytes(permit: &Permit) -> usize {
    let name = match &permit.holder {
        Holder::Anyone => "",
        Holder::Name(name) | Holder::ClientId(name) | Holder::Sender(name) => name,
    };
    name.len() + permit.filter.len() + permit.except.iter().map(String::len).sum::<usize>()
}
