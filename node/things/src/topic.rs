//! Names, and what a topic asks for.
//!
//! A thing is known by its mountpoint and name, such as `car-7` or `acme/car-7`.

const THINGS: &str = "$aws/things/";
const EVENTS: &str = "$aws/events/jobExecution/";
const THING_BYTES_MAX: usize = 128;
const MOUNTPOINT_BYTES_MAX: usize = 256;
/// Of a shadow or job.
pub(crate) const NAME_BYTES_MAX: usize = 64;
/// Stands for the first pending job.
pub(crate) const NEXT: &str = "$next";

/// A topic or filter of shadows and jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reserved<'a> {
    /// What precedes `$aws/`.
    pub mountpoint: &'a str,
    /// The thing's name; `None` for an event.
    pub name: Option<&'a str>,
    rest: &'a str,
}

/// What a request asks for. The classic shadow has the empty name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// Read a shadow.
    Get(String),
    /// Change or create it.
    Update(String),
    Delete(String),
    /// Publish its delta again.
    Delta(String),
    /// List the pending executions.
    Pending,
    /// Publish them again.
    Notify,
    /// Start the first of them.
    StartNext,
    /// Read the execution of a job.
    Describe(String),
    /// Change it.
    Report(String),
    /// List all shadows and executions, for the operator.
    Summary,
    /// A topic under `jobs/` that means nothing.
    Unknown,
    /// Cancel the execution of a job, for the operator.
    Cancel {
        /// The job's id.
        job: String,
        /// Also if it is in progress.
        is_forced: bool,
    },
    /// Queue the execution of a job again, for the operator.
    Retry(String),
}

impl<'a> Reserved<'a> {
    /// `None` for any other topic.
    #[must_use]
    pub fn of(topic: &'a str) -> Option<Self> {
        topic.match_indices('$').find_map(|(at, _)| {
            let (mountpoint, own) = topic.split_at(at);
            if at > 0 && !mountpoint.ends_with('/') {
                return None;
            }
            if own.starts_with(EVENTS) {
                return Some(Self { mountpoint, name: None, rest: "" });
            }
            let (name, rest) = own.strip_prefix(THINGS)?.split_once('/')?;
            let is_ours = matches!(rest.split('/').next()?, "shadow" | "jobs" | "+" | "#");
            is_ours.then_some(Self { mountpoint, name: Some(name), rest })
        })
    }

    /// The thing and the request; `None` if only the node publishes here.
    #[must_use]
    pub fn request(&self) -> Option<(String, Operation)> {
        let of_shadow = |name: &str, verb| match verb {
            "get" => Some(Operation::Get(name.into())),
            "update" => Some(Operation::Update(name.into())),
            "delete" => Some(Operation::Delete(name.into())),
            _ => None,
        };
        let operation = match *Vec::from_iter(self.rest.splitn(5, '/')) {
            ["shadow", verb] => of_shadow("", verb)?,
            ["shadow", "name", name, verb] if !name.is_empty() => of_shadow(name, verb)?,
            ["jobs", "get"] => Operation::Pending,
            ["jobs", "start-next"] => Operation::StartNext,
            ["jobs", id, "get"] => Operation::Describe(id.into()),
            ["jobs", id, "update"] => Operation::Report(id.into()),
            ["jobs", .., "accepted" | "rejected" | "notify" | "notify-next"] => return None,
            ["jobs", ..] => Operation::Unknown,
            _ => return None,
        };
        let thing = [self.mountpoint, self.name?].concat();
        (is_thing(&thing) && self.rest.len() <= 4 * NAME_BYTES_MAX).then_some((thing, operation))
    }
}

impl Operation {
    pub(crate) fn is_of_jobs(&self) -> bool {
        !matches!(
            self,
            Self::Get(_) | Self::Update(_) | Self::Delete(_) | Self::Delta(_) | Self::Summary
        )
    }

    /// Whether it changes a document.
    #[must_use]
    pub fn writes(&self) -> bool {
        matches!(self, Self::Update(_) | Self::Delete(_) | Self::StartNext | Self::Report(_))
            || matches!(self, Self::Cancel { .. } | Self::Retry(_))
    }

    /// Whether its answer tells a thing of its next job.
    pub(crate) fn asks_for_next(&self) -> bool {
        matches!(self, Self::Pending | Self::StartNext) || *self == Self::Describe(NEXT.into())
    }
}

/// Whether a shadow or job can have this name.
#[must_use]
pub fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"$:_-".contains(&it))
}

/// Whether a thing can have this mountpoint and name. AWS allows fewer, which would exclude host names.
#[must_use]
pub fn is_thing(thing: &str) -> bool {
    let (mountpoint, name) = split(thing);
    (1..=THING_BYTES_MAX).contains(&name.len())
        && mountpoint.len() <= MOUNTPOINT_BYTES_MAX
        && !matches!(name, "." | "..")
        && !thing.contains(|it: char| it.is_control() || matches!(it, '+' | '#' | '$'))
}

/// A topic that stands for all of a thing's. A node's grant must have it for the node to serve that thing.
#[must_use]
pub fn grant_topic(thing: &str) -> String {
    of_thing(thing, "*/*/*/*/*")
}

/// A thing's mountpoint and name.
pub(crate) fn split(thing: &str) -> (&str, &str) {
    thing.split_at(thing.rfind('/').map_or(0, |at| at + 1))
}

pub(crate) fn of_thing(thing: &str, rest: &str) -> String {
    let (mountpoint, name) = split(thing);
    format!("{mountpoint}{THINGS}{name}/{rest}")
}

pub(crate) fn of_shadow(thing: &str, name: &str, rest: &str) -> String {
    match name {
        "" => of_thing(thing, &format!("shadow/{rest}")),
        name => of_thing(thing, &format!("shadow/name/{name}/{rest}")),
    }
}

pub(crate) fn of_event(thing: &str, job: &str, operation: &str) -> String {
    format!("{}{EVENTS}{job}/{operation}", split(thing).0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn security_only_request_topics_are_requests() {
        let request = |topic| Reserved::of(topic).map(|it| it.request());
        for topic in ["a", "$aws/things/a/defender/x", "x$aws/things/a/shadow/get"] {
            assert_eq!(request(topic), None, "{topic}");
        }
        for topic in [
            "$aws/things/a/shadow/update/delta",
            "$aws/things/a/shadow/name//get",
            "$aws/things/a/jobs/notify-next",
            "$aws/things/a/jobs/j/get/accepted",
            "$aws/things//shadow/get",
            "$aws/things/a/x/$aws/things/b/shadow/get",
            "$aws/events/jobExecution/j/succeeded",
        ] {
            assert_eq!(request(topic), Some(None), "{topic}");
        }
        let found = request("acme/$aws/things/a/shadow/name/get/update");
        assert_eq!(found, Some(Some(("acme/a".into(), Operation::Update("get".into())))));
    }
}
