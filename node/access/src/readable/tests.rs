use super::*;
use crate::policy::Remote;
use crate::{Action, Decision, Request, file};

const ACL: &str = r#"
roles = { dispatch = ["alice"] }
rules = [
    { permission = "deny", action = "all", topic = "news/secret/#" },
    { permission = "allow", action = "all", topic = "car/${username}/#" },
    { permission = "allow", action = "subscribe", subscription = "plain", topic = "news/#" },
    { permission = "allow", action = "subscribe", role = "dispatch", topic = "car/#" },
    { permission = "allow", action = "subscribe", role = "police", topic = "alerts/#" },
    { permission = "allow", action = "subscribe", username = "owner", topic = "car/7/trips" },
    { permission = "allow", action = "subscribe", listener = "radio", topic = "car/+/cam" },
]
"#;

fn policy(text: &str) -> Policy {
    let source = Source::File("acl".into(), file::parse(text).unwrap().into());
    Policy { sources: vec![source], ..Policy::default() }
}

fn readable(policy: &Policy, author: &str, mountpoint: &str) -> Readable {
    Survey::of(policy, Vec::new()).readable(policy, author, mountpoint)
}

fn open(readable: &Readable) -> Vec<&str> {
    readable.openings.iter().map(|it| &*it.filter).collect()
}

#[test]
fn security_a_name_opens_its_own_topics_and_no_back_office_rule() {
    let policy = policy(ACL);
    let [anybody, car, owner, alice] =
        ["", "c\x007", "c\0owner", "c\0alice"].map(|it| readable(&policy, it, ""));
    assert_eq!(open(&anybody), ["news/#", "alerts/#"]);
    assert_eq!(anybody.openings[0].except, ["news/secret/#"]);
    assert_eq!(Vec::from_iter(anybody.openings.iter().map(|it| it.may_share)), [false, true]);
    assert_eq!(open(&car), ["car/7/#", "news/#", "alerts/#"]);
    assert_eq!((car.wide.len(), car.perhaps_wide.len()), (0, 2));
    let bases = Vec::from_iter(owner.openings.iter().map(|it| it.basis));
    assert_eq!(bases, [Basis::Personal, Basis::Common, Basis::Common, Basis::Named]);
    assert_eq!([alice.wide, alice.back_office], [["car/#"]; 2]);
    let listed = Survey::of(&policy, vec!["police".into()]).readable(&policy, "", "");
    assert_eq!(open(&listed), ["news/#"]);
}

#[test]
fn security_no_name_or_mountpoint_leads_into_the_topics_of_another() {
    let policy = policy(ACL);
    for author in ["c\0+", "c\0#", "c\x007/trips"] {
        assert_eq!(open(&readable(&policy, author, "")), ["news/#", "alerts/#"], "{author}");
    }
    assert_eq!(open(&readable(&policy, "c\x007\u{1f}north", "north/"))[0], "north/car/7/#");
    assert_eq!(open(&readable(&policy, "c\x007\u{1f}car/8", "car/8/")), [""; 0]);
    assert_eq!(open(&readable(&self::policy("pattern read %u/#"), "c\0$SYS", "")), [""; 0]);
}

#[test]
fn all_that_a_client_may_receive_is_open_or_wide() {
    let topics =
        ["car/7/cmd", "car/8/cmd", "car/7/trips", "news/a", "news/secret/a", "alerts/a", "$SYS/a"];
    for text in [
        ACL,
        "pattern read car/%u/#\npattern deny car/%u/trips\nuser alice\ntopic read #\n",
        r##"{deny, {username, "7"}, subscribe, ["news/#"]}. {deny, all, subscribe, ["$SYS/#", {eq, "#"}]}. {allow, all}."##,
    ] {
        let policy = policy(text);
        for (name, topic) in ["7", "alice", "owner"].iter().flat_map(|it| topics.map(|t| (it, t))) {
            let request = Request { action: Action::Receive, topic, qos: 0, retain: false };
            let decision = policy.decide(&Client::named("c", name), &request, None);
            let found = readable(&policy, &format!("c\0{name}"), "");
            let has = |filter: &String| filters::covers(filter, topic);
            let is_open =
                found.openings.iter().any(|it| has(&it.filter) && !it.except.iter().any(has));
            if matches!(decision, Decision::Decided(Permission::Allow, _)) {
                assert!(is_open || found.wide.iter().any(has), "{name} {topic} {text}");
            } else {
                assert!(!is_open || topic == "alerts/a", "{name} {topic} {text}");
            }
        }
    }
}

#[test]
fn built_in_rules_count_and_a_back_end_opens_everything() {
    let mut policy = Policy { sources: vec![Source::Builtin], ..Policy::default() };
    for (subject, topic) in
        [("all", "car/${username}"), ("roles/ops", "car/+"), ("users/u", "a"), ("users/uu", "b")]
    {
        let rules = format!(r#"[{{"permission": "allow", "action": "all", "topic": "{topic}"}}]"#);
        policy.directory.apply(&format!("acl/{subject}"), Some(rules.as_bytes())).unwrap();
    }
    policy.directory.apply("user/o", Some(br#"{"roles": ["ops"]}"#)).unwrap();
    assert_eq!(open(&readable(&policy, "c\0u", "")), ["a", "car/u"]);
    assert_eq!(readable(&policy, "c\0o", "").wide, ["car/+"]);
    let remote = Remote { id: 1, name: "db".into(), per_request: true, checks_deliveries: true };
    policy.sources.push(Source::Remote(remote));
    assert_eq!(open(&readable(&policy, "", "")), ["#"]);
}

#[test]
fn a_rule_that_vehicles_may_have_makes_no_back_office_and_closes_nothing() {
    let more = r#"{ permission = "allow", action = "subscribe", username = "7", topic = "car/+/hazard" },
        { permission = "allow", action = "subscribe", topic = "car/${client_attrs.vin}/#" },
    ]"#;
    let car =
        readable(&policy(&(ACL.trim_end().trim_end_matches(']').to_owned() + more)), "c\x007", "");
    assert_eq!((car.wide, car.back_office), (vec!["car/+/hazard".into()], vec![]));
    assert_eq!(car.vague, ["car/+/#"]);
    assert!(car.openings.iter().any(|it| it.filter == "car/+/#"));
}

#[test]
fn two_filters_have_the_intersection_of_their_topics() {
    for (one, other, both) in [
        ("#", "a/+", Some("a/+")),
        ("a/+/c", "+/b/#", Some("a/b/c")),
        ("a/#", "+/#", Some("a/#")),
        ("a/#", "a", Some("a")),
        ("a/+", "a", None),
        ("a/b", "a/c", None),
    ] {
        assert_eq!(filters::intersection(one, other).as_deref(), both);
        assert_eq!(filters::intersection(other, one).as_deref(), both);
    }
}

#[test]
fn the_digest_follows_only_the_rules_for_reading() {
    let of = |path: &str, rules: &str| {
        let set = crate::file::parse(&format!("rules = [{rules}]")).unwrap();
        digest(&Policy { sources: vec![Source::File(path.into(), set.into())], ..<_>::default() })
    };
    let reads = r#"{ permission = "allow", action = "subscribe", topic = "a/#" }"#;
    let writes = r#"{ permission = "allow", action = "publish", topic = "b" }"#;
    assert_eq!(of("one", reads), of("other", &format!("{writes},\n{reads}")));
    assert_ne!(of("one", reads), of("one", &reads.replace("a/#", "a/+")));
    assert_ne!(of("one", reads), digest(&Policy::default()));
}
