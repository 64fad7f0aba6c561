//! Tests of scoped filters.

use verge_model::Point;
use verge_mqtt_proto::QoS;

use super::*;

const NEAR: &str = "48.001,11.5";
const FAR: &str = "48.1,11.5";
const ROUND: &str = "$geo/48,11.5,500/a/+";

#[test]
fn a_circle_gets_what_is_published_in_it_here_or_elsewhere() {
    let router = Router::new();
    subscribe(&router, ROUND, 1);
    subscribe(&router, "a/+", 2);
    for (position, wanted) in [(Some(NEAR), &[1, 2][..]), (Some(FAR), &[2]), (None, &[2])] {
        for origin in [Origin::Here, Origin::Node, Origin::Forwarded(&plain())] {
            let found = matches(&router, origin, false, position);
            assert_eq!(sessions(&found), wanted, "{position:?} {origin:?}");
            assert!(found.varies && found.positioned);
        }
    }
    subscribe(&router, "$geo/48,11.5,500/a/b", 2);
    let found = matches(&router, Origin::Here, false, Some(NEAR));
    assert_eq!(sessions(&found), [1, 2], "a session gets it once");
}

#[test]
fn a_region_gets_what_its_nodes_publish() {
    let router = Router::new();
    subscribe(&router, "$region/a/#", 1);
    for (origin, in_region, wanted) in [
        (Origin::Here, false, true),
        (Origin::Node, false, true),
        (Origin::Forwarded(&plain()), true, true),
        (Origin::Forwarded(&plain()), false, false),
    ] {
        let found = matches(&router, origin, in_region, None);
        assert_eq!(!found.locals.is_empty(), wanted, "{origin:?} {in_region}");
        assert!(!found.varies, "a plan of it may be kept");
    }
}

#[test]
fn other_nodes_hear_of_narrow_filters_and_are_sent_what_lies_in_them() {
    let router = Router::new();
    for (text, first) in [(ROUND, true), (ROUND, false), ("$region/a/b", true)] {
        let session = if first { 1 } else { 2 };
        let outcome = router.subscribe(&filter(text), subscriber(session));
        assert_eq!(outcome.advertise.is_some(), first, "{text}");
        assert!(router.advertises(&filter(text)));
    }
    let routes: Vec<_> = router.routes().iter().map(ToString::to_string).collect();
    assert_eq!(routes, [ROUND, "$region/a/b"]);
    for session in [1, 2] {
        let outcome = router.unsubscribe(&filter(ROUND), SessionNo(session), StreamTag::CONTROL);
        assert_eq!(outcome.withdraw, (session == 2).then(|| filter(ROUND)));
    }
    router.unsubscribe(&filter("$region/a/b"), SessionNo(1), StreamTag::CONTROL);
    assert_eq!((router.routes().len(), router.filter_count()), (0, 0));

    let outcome = router.set_remote(NodeKey(7), &[ROUND, "$region/a/b"], &[]);
    assert_eq!(outcome.taken, 2);
    router.set_remote(NodeKey(8), &[ROUND], &[]);
    let nodes = |origin, position| {
        let found = matches(&router, origin, false, position);
        found.remotes.iter().map(|remote| remote.node.0).collect::<Vec<_>>()
    };
    assert_eq!(nodes(Origin::Here, Some(NEAR)), [7, 8]);
    assert_eq!(nodes(Origin::Here, Some(FAR)), [7]);
    assert_eq!(nodes(Origin::Forwarded(&plain()), Some(NEAR)), [0; 0]);
    router.set_remote(NodeKey(7), &[], &["$region/a/b"]);
    assert_eq!(super::tests::remote_routes(&router), [7, 8].map(|node| format!("{node} {ROUND}")));
    router.set_remote(NodeKey(7), &[], &[ROUND]);
    router.set_remote(NodeKey(8), &[], &[ROUND]);
    assert_eq!(router.filter_count(), 0);
}

#[test]
fn a_group_may_be_narrow() {
    let router = Router::new();
    let group = "$share/g/$geo/48,11.5,500/a/b";
    subscribe(&router, group, 1);
    subscribe(&router, group, 2);
    let served = |position| sessions(&matches(&router, Origin::Here, false, position)).len();
    assert_eq!([served(Some(NEAR)), served(Some(FAR)), served(None)], [1, 0, 0]);
    router.set_remote(NodeKey(7), &["$share/h/$geo/48,11.5,500/a/b"], &[]);
    let sent = |position| matches(&router, Origin::Here, false, position).remotes.len();
    assert_eq!([sent(Some(NEAR)), sent(Some(FAR))], [1, 0]);
    // Whoever sent it has looked already.
    let groups = vec![group.into()];
    let targets = ForwardTargets { groups, ..ForwardTargets::default() };
    assert_eq!(sessions(&matches(&router, Origin::Forwarded(&targets), false, None)).len(), 1);
}

fn plain() -> ForwardTargets {
    ForwardTargets { plain: true, ..ForwardTargets::default() }
}

fn matches(
    router: &Router,
    origin: Origin<'_>,
    in_region: bool,
    position: Option<&str>,
) -> Matches {
    let mut found = Matches::default();
    let in_region = || in_region;
    let position = || position.map(|text| text.parse::<Point>().unwrap());
    let whence = narrow::Whence::new(&in_region, &position);
    router.matches_from("a/b", origin, &"p".into(), &whence, &mut found);
    found
}

fn sessions(found: &Matches) -> Vec<u64> {
    let mut sessions: Vec<_> = found.locals.iter().map(|found| found.session.0).collect();
    sessions.sort_unstable();
    sessions
}

fn filter(text: &str) -> TopicFilter {
    TopicFilter::parse(text).unwrap()
}

fn subscribe(router: &Router, text: &str, session: u64) {
    router.subscribe(&filter(text), subscriber(session));
}

fn subscriber(session: u64) -> Subscriber {
    Subscriber {
        shard: ShardIndex(0),
        session: SessionNo(session),
        tag: StreamTag::CONTROL,
        client: Some(Box::new(format!("c{session}").into())),
        options: Subscription::with_qos(QoS::AtMostOnce),
        durable: true,
        online: true,
    }
}
