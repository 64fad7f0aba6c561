//! Which topics raise warnings, and the namespace of each.

use std::time::Duration;

use verge_model::Principal;
use verge_mqtt_proto::TopicFilter;

use super::record::{Namespace, Subject};

/// The topic levels that name a type of message.
const TYPES: [(&str, Option<Subject>); 13] = [
    ("denm", Some(Subject::Warning)),
    ("ivim", Some(Subject::Sign)),
    ("ivi", Some(Subject::Sign)),
    ("mapem", Some(Subject::Map)),
    ("map", Some(Subject::Map)),
    ("spatem", Some(Subject::Signal)),
    ("spat", Some(Subject::Signal)),
    ("bsm", None),
    ("cam", None),
    ("cpm", None),
    ("srem", None),
    ("ssem", None),
    ("vam", None),
];

/// `[warnings]`, as the broker uses it.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Where a DENM raises a warning. Without any: on V2X topics whose first type level is `denm`.
    pub topics: Vec<TopicFilter>,
    /// The same for MAPEMs, SPATEMs and IVIMs.
    pub site_topics: Vec<TopicFilter>,
    /// How many levels of a topic are its namespace.
    pub namespace_levels: Option<usize>,
    /// For the mountpoint of each listener: the text before its first placeholder, and its levels.
    pub mountpoints: Vec<(String, usize)>,
    /// Most units that this node accepts.
    pub stored_max: usize,
    /// Most units of one principal in force.
    pub per_principal_max: usize,
    /// The roles that may change any warning.
    pub roles: Vec<String>,
    /// The roles that relay the signed messages of other stations.
    pub gateway_roles: Vec<String>,
    /// The longest time between two stored signatures of a message that its sender repeats.
    pub renewal_period_max: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        let (topics, site_topics, mountpoints, roles, gateway_roles) = <_>::default();
        Self {
            topics,
            site_topics,
            namespace_levels: None,
            mountpoints,
            stored_max: 50_000,
            per_principal_max: 5_000,
            roles,
            gateway_roles,
            renewal_period_max: Duration::from_secs(300),
        }
    }
}

impl Settings {
    /// Whether such a message is stored if it comes on a V2X topic. Only the first level that names
    /// a type counts, because a vehicle chooses those below its own `cam`.
    pub fn names(&self, topic: &str, subject: Subject) -> bool {
        let filters = if subject == Subject::Warning { &self.topics } else { &self.site_topics };
        match filters.is_empty() {
            true => topic.split('/').find_map(type_of) == Some(Some(subject)),
            false => filters.iter().any(|it| it.matches(topic)),
        }
    }

    /// The prefix ends with the last fixed level that the topic's V2X filter has before the type.
    /// So it holds a tenant before that level, but not a sender after it. It always holds a mountpoint.
    pub(crate) fn namespace(&self, topic: &str, filter: &str, author: &str) -> Namespace {
        let pairs =
            filter.split('/').zip(topic.split('/')).take_while(|(_, it)| type_of(it).is_none());
        let fixed = pairs
            .zip(1..)
            .filter(|((it, _), _)| !["+", "#"].contains(it))
            .map(|(_, count)| count)
            .max();
        let own = Principal::mountpoint_of(author)
            .filter(|it| topic.strip_prefix(it).is_some_and(|rest| rest.starts_with('/')));
        let mounted = self
            .mountpoints
            .iter()
            .filter(|(start, _)| topic.starts_with(start))
            .map(|(_, levels)| *levels);
        let mount = || topic.split('/').take(mounted.clone().max().unwrap_or(0));
        let realm = Principal::of_author(author).1.realm;
        let realm = realm.filter(|it| Some(*it) != own && !mount().any(|level| level == *it));
        let levels = mounted
            .chain(own.map(|it| it.split('/').count()))
            .chain(self.namespace_levels.or(fixed))
            .max();
        let prefix = Vec::from_iter(topic.split('/').take(levels.unwrap_or(0))).join("/");
        Namespace { realm: realm.map(Box::from), prefix: prefix.into() }
    }
}

/// Vanetza-NAP has levels such as `cam_full`.
fn type_of(level: &str) -> Option<Option<Subject>> {
    let level = level.strip_suffix("_full").unwrap_or(level);
    TYPES.iter().find(|(name, _)| name.eq_ignore_ascii_case(level)).map(|(_, subject)| *subject)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn security_a_level_below_a_cam_topic_names_no_warning() {
        let topics = ["etsi/denm/app", "v2x/car/DENM", "etsi/cam/car/denm", "etsi/other"];
        assert_eq!(
            topics.map(|it| Settings::default().names(it, Subject::Warning)),
            [true, true, false, false]
        );
    }

    #[test]
    fn a_namespace_holds_the_tenant_and_not_the_sender() {
        let settings = Settings { mountpoints: vec![("t/".into(), 2)], ..Settings::default() };
        for (topic, filter, (realm, mountpoint), prefix) in [
            ("road/v2x/car-7/denm", "+/v2x/#", (None, None), "road/v2x"),
            ("road/v2x/denm/car-7", "+/v2x/denm/+", (None, None), "road/v2x"),
            ("car-7/denm", "+/denm", (Some("oem"), None), ""),
            ("t/a/denm", "#", (None, None), "t/a"),
            ("u/a/denm", "#", (None, Some("u/a/")), "u/a"),
        ] {
            let author = format!("c\0{}", Principal::text("u", realm, mountpoint));
            let wanted = Namespace { realm: realm.map(Box::from), prefix: prefix.into() };
            assert_eq!(settings.namespace(topic, filter, &author), wanted);
        }
    }
}
