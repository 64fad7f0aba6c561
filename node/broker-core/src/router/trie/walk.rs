//! Iterates over the topics that match a filter.
//!
//! Children are visited in list order. New children are inserted at the front and changed ones keep
//! their position, so a walk can stop after any path and another can resume from there.

use std::ops::ControlFlow;

use smallvec::SmallVec;
use verge_mqtt_proto::topic::level::{FilterLevel, Levels};

use super::nodes::{NONE, ROOT};
use super::{LevelTrie, WALK_INLINE, meets, text_of};

/// A node to visit in a walk along a pattern.
#[derive(Debug, Clone)]
struct Step<'p> {
    at: u32,
    /// What is left of the pattern; none: everything.
    wanted: Option<Levels<'p>>,
    /// Whether the siblings behind it come then.
    siblings: bool,
}

/// What is left of a walk, the next last.
type Walk<'p> = SmallVec<[Step<'p>; WALK_INLINE]>;

/// What a walk took.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Walked {
    /// Nodes that were looked at.
    pub steps: usize,
    /// The path it got to, if that were too many: a topic, or the beginning of some.
    pub upto: Option<String>,
}

impl<V> LevelTrie<V> {
    /// Visits the value of every topic that `pattern`, a filter without prefix, wants, until `visit`
    /// breaks or `steps_max` nodes were looked at; with `after`, of those that come behind that path. The
    /// order is the trie's own, and stays while topics come and change. A topic that comes may be left
    /// out by who is past its place; if `after` is gone, some come again.
    pub(crate) fn topics_matching<'t>(
        &'t self,
        pattern: &str,
        after: Option<&str>,
        steps_max: usize,
        mut visit: impl FnMut(&'t V) -> ControlFlow<()>,
    ) -> Walked {
        let mut open = SmallVec::new();
        let pattern = Some(Levels::of(pattern));
        match after {
            None => open.push(Step { at: ROOT, wanted: pattern, siblings: false }),
            Some(after) => self.enter_behind(after, pattern, &mut open),
        }
        let mut steps = 0;
        while let Some(Step { at, wanted, siblings }) = open.pop() {
            let node = &self.nodes[at];
            steps += 1;
            if siblings {
                open.extend(self.behind(at, &wanted));
                // As above, [MQTT-4.7.2-1].
                if node.parent == ROOT && node.level.name().starts_with(b"$") {
                    continue;
                }
            }
            let before = open.len();
            let is_wanted = match node.level.rest() {
                Some(rest) => wanted.is_none_or(|left| meets(left, Levels::of(text_of(rest)))),
                None => self.enter(at, wanted, &mut open),
            };
            let value = node.here.as_ref().filter(|_| is_wanted);
            if value.is_some_and(|value| visit(value).is_break()) {
                break;
            }
            // What is below a path lies behind it too: a walk ends where it opens nothing there.
            if steps >= steps_max && open.len() == before && !open.is_empty() {
                let mut path = String::new();
                self.write_path(at, &mut path);
                return Walked { steps, upto: Some(path) };
            }
        }
        Walked { steps, upto: None }
    }

    /// Opens what a pattern wants below a node; whether it wants the node itself.
    fn enter<'p>(&self, at: u32, wanted: Option<Levels<'p>>, open: &mut Walk<'p>) -> bool {
        let node = &self.nodes[at];
        let (is_wanted, deeper) = match wanted {
            None => (true, None),
            Some(mut levels) => match levels.next().map(FilterLevel::parse) {
                None => return true,
                Some(FilterLevel::Multi) => (true, None),
                Some(FilterLevel::Single) => (false, Some(levels)),
                Some(FilterLevel::Exact(level)) => {
                    let child = self.child(at, node, level);
                    let step = |at| Step { at, wanted: Some(levels), siblings: false };
                    open.extend(child.map(step));
                    return false;
                }
            },
        };
        if node.first != NONE {
            open.push(Step { at: node.first, wanted: deeper, siblings: true });
        }
        is_wanted
    }

    /// Opens what a pattern wants behind a topic that it wants.
    fn enter_behind<'p>(&self, topic: &str, wanted: Option<Levels<'p>>, open: &mut Walk<'p>) {
        let (mut at, mut wanted) = (ROOT, wanted);
        let mut levels = Levels::of(topic);
        while self.nodes[at].level.rest().is_none() {
            let opened = open.len();
            self.enter(at, wanted, open);
            let child = levels.next().and_then(|level| self.child(at, &self.nodes[at], level));
            // All that is below the topic, or below what is left of its path.
            let Some(child) = child else { return };
            let Some(step) = open.get(opened).cloned() else { return };
            open.truncate(opened);
            if step.siblings {
                open.extend(self.behind(child, &step.wanted));
            }
            (at, wanted) = (child, step.wanted);
        }
    }

    /// The siblings behind a node, of which the same is wanted.
    fn behind<'p>(&self, at: u32, wanted: &Option<Levels<'p>>) -> Option<Step<'p>> {
        let next = self.nodes[at].next;
        (next != NONE).then(|| Step { at: next, wanted: wanted.clone(), siblings: true })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{FILTERS, TOPICS, meets, sorted, trie};
    use super::*;

    #[test]
    fn a_walk_goes_on_where_it_was() {
        const MORE: [&str; 3] = ["sport/tennis/player1/ranking/x", "finance/y", "a/$SYS/z"];
        for filter in FILTERS {
            let mut topics = trie(&TOPICS);
            let wanted: Vec<_> = TOPICS.into_iter().filter(|t| meets(filter, t)).collect();
            let (mut found, mut last) = (Vec::new(), None::<&str>);
            loop {
                let mut next = None;
                topics.topics_matching(filter, last, usize::MAX, |topic| {
                    next = Some(*topic);
                    ControlFlow::Break(())
                });
                let Some(topic) = next else { break };
                found.push(topic);
                last = next;
                // What comes now stands before, and what was kept short is unfolded.
                for more in MORE {
                    topics.get_or_insert_with(more, || more);
                }
            }
            found.retain(|topic| !MORE.contains(topic));
            assert_eq!(sorted(found), sorted(wanted), "{filter}");
        }
    }

    #[test]
    fn a_walk_that_finds_little_ends_too_and_goes_on() {
        let numbers = 0..300_u32;
        let names: Vec<_> = numbers.flat_map(|n| [format!("{n}/b"), format!("{n}/c/d")]).collect();
        let topics = trie(&names.iter().map(String::as_str).collect::<Vec<_>>());
        for (filter, wanted) in [("+/z", 0), ("+/+/d", 300), ("+/b", 300), ("#", 600), ("299/+", 1)]
        {
            let (mut found, mut last, mut walks) = (0, None::<String>, 0);
            loop {
                let walked = topics.topics_matching(filter, last.as_deref(), 10, |_| {
                    found += 1;
                    ControlFlow::Continue(())
                });
                assert!(walked.steps <= 16, "{filter}: {walked:?}");
                walks += 1;
                last = walked.upto;
                if last.is_none() {
                    break;
                }
            }
            assert_eq!(found, wanted, "{filter}");
            assert!(walks > 25 || filter == "299/+", "{filter}: {walks}");
        }
    }

    #[test]
    fn a_walk_whose_last_topic_is_gone_leaves_nothing_out() {
        let mut topics = trie(&["a/1/x", "a/1/y", "a/2", "b"]);
        let mut found = Vec::new();
        let mut last = None::<&str>;
        for _ in 0..10 {
            let mut next = None;
            topics.topics_matching("#", last, usize::MAX, |topic| {
                next = Some(*topic);
                ControlFlow::Break(())
            });
            found.extend(next);
            let Some(topic) = next else { break };
            if topic == "a/1/y" {
                topics.remove("a/1/y");
            }
            last = next;
        }
        found.sort_unstable();
        found.dedup();
        assert_eq!(found, ["a/1/x", "a/1/y", "a/2", "b"]);
    }
}
