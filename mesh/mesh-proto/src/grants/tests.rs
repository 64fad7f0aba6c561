use super::*;

fn unit() -> NodeInfo {
    NodeInfo {
        node_id: "rsu-1".parse().unwrap(),
        role: Role::Rsu,
        region: "south".into(),
        position: LatLon::new(48.0, 11.0).ok(),
        mesh_addr: ([127, 0, 0, 1], 1).into(),
        listeners: vec!["wss://RSU-1.example:443/a:b".into(), "tcp://[::1]:1883".into()],
        admin: None,
        incarnation: 1,
        log_id: 1,
        dials_only: true,
    }
}

fn grant() -> Grant {
    Grant {
        area: unit().position.map(|at| (at, 1_000)),
        hosts: vec!["rsu-1.example".into()],
        publish: vec!["car/+/state".into()],
        ..Grant::new(Role::Rsu, "south".into())
    }
}

fn grants(is_enforced: bool) -> Grants {
    let (grants, issuer) = (Grants::default(), "desk".parse::<NodeId>().unwrap());
    grants.configure(std::slice::from_ref(&issuer), is_enforced);
    let (key, value) = (format!("{GRANT_PREFIX}rsu-1"), Some(grant().encode()));
    let (certificates, signature) = <_>::default();
    grants.apply(&Setting { key, stamp: 1, issuer, value, certificates, signature });
    grants
}

#[test]
fn security_a_handshake_beyond_its_grant_is_counted_and_refused_only_under_enforcement() {
    let listening = |url: &str| NodeInfo { listeners: vec![url.into()], ..unit() };
    for (info, excess) in [
        (NodeInfo { role: Role::Cloud, ..unit() }, Excess::Role(Role::Cloud)),
        (NodeInfo { region: "north".into(), ..unit() }, Excess::Region("north".into())),
        (NodeInfo { position: LatLon::new(48.1, 11.0).ok(), ..unit() }, Excess::Position),
        (listening("tls://other.example:8883"), Excess::Listener),
        (listening("tls://rsu-1.example:1@other.example"), Excess::Listener),
        (NodeInfo { node_id: "rsu-2".parse().unwrap(), ..unit() }, Excess::Missing),
    ] {
        assert_eq!(grants(true).admit(&info), Err(excess));
        for (grants, count) in [(grants(false), 1), (Grants::default(), 0)] {
            assert_eq!(grants.admit(&info), Ok(()));
            assert_eq!(grants.counts().next(), Some(("handshake", count)));
        }
    }
    assert_eq!(grants(true).admit(&unit()), Ok(()));
    assert_eq!(
        grants(true).admit(&NodeInfo { node_id: "desk".parse().unwrap(), ..unit() }),
        Ok(())
    );
}

#[test]
fn a_unit_has_its_filters_and_its_own_system_topics() {
    let topics = ["car/7/state", "$SYS/brokers/rsu-1/x", "$SYS/brokers/desk/x", "cmd/7"];
    let granted = topics.map(|topic| grants(true).accepts(unit().key(), None, topic));
    assert_eq!(granted, [true, true, false, false]);
    assert!(!grants(true).is_regional(unit().key()));
}

#[test]
fn listeners_are_advertised_on_the_granted_host() {
    assert_eq!(grant().advertised("wss://[::]:443/mqtt"), "wss://rsu-1.example:443/mqtt");
    assert_eq!(grant().advertised("tcp://127.0.0.1:1883"), "tcp://127.0.0.1:1883");
}

#[test]
fn earlier_topics_and_areas_are_accepted_until_that_grant_is_drained_in_any_order() {
    let setting = |prefix: &str, stamp, value| {
        let (issuer, (certificates, signature)) = ("desk".parse().unwrap(), <_>::default());
        Setting {
            key: format!("{prefix}rsu-1"),
            stamp,
            issuer,
            value: Some(value),
            certificates,
            signature,
        }
    };
    let drained = |stamp: u64| setting(DRAINED_PREFIX, 9, stamp.to_be_bytes().to_vec().into());
    let (area, edge) = (unit().position.map(|at| (at, 100)), LatLon::new(48.005, 11.0).unwrap());
    let mut narrow = Grant { publish: vec!["other".into()], area, ..grant() };
    narrow.drain_from(grant());
    let narrow = setting(GRANT_PREFIX, 5, narrow.encode());
    for (settings, is_accepted) in [
        ([&narrow, &drained(4)], true),
        ([&narrow, &drained(5)], false),
        ([&drained(5), &narrow], false),
    ] {
        let (grants, node) = (grants(true), unit().key());
        settings.into_iter().for_each(|it| grants.apply(it));
        assert_eq!(grants.accepts(node, None, "car/7/state"), is_accepted);
        assert_eq!(grants.covers(node, || Some(edge)), is_accepted);
        assert!(
            !grants.may_warn(node, edge) && !grants.covers(node, || LatLon::new(49.0, 11.0).ok())
        );
        assert_eq!(grants.draining().is_empty(), !is_accepted);
        assert!(
            !grants.may_publish(node, None, "car/7/state") && !grants.accepts(node, None, "cmd/7")
        );
    }
}

#[test]
fn a_grant_that_ends_before_its_last_field_is_read() {
    let released = Grant { permits_after: None, ..grant() };
    let whole = released.encode();
    for missing in 1..=2 {
        assert_eq!(Grant::decode(&whole[..whole.len() - missing]), Some(released.clone()));
    }
}

#[test]
fn a_node_may_link_in_its_earlier_region_until_the_draining_ends() {
    let mut moved = Grant { region: "elsewhere".into(), ..grant() };
    moved.drain_from(grant());
    let mut moved = Grant::decode(&moved.encode()).unwrap();
    assert!(moved.is_draining() && !moved.drains_messages());
    assert_eq!(moved.check_info(&unit()), Ok(()));
    let promoted = NodeInfo { role: Role::Regional, ..unit() };
    assert_eq!(moved.check_info(&promoted), Err(Excess::Role(Role::Regional)));
    let mut back = grant();
    back.drain_from(moved.clone());
    assert_eq!(back.draining_regions, ["elsewhere"]);
    moved.end_draining();
    assert_eq!(moved.check_info(&unit()), Err(Excess::Region(unit().region)));
}

#[test]
fn the_same_or_a_wider_area_does_not_drain() {
    for (metres, drains) in [(Some(999), true), (Some(1_000), false), (None, false)] {
        let mut next = Grant { area: unit().position.zip(metres), ..grant() };
        next.drain_from(grant());
        assert_eq!(next.is_draining(), drains);
    }
}

#[test]
fn the_filters_to_read_follow_all_that_an_earlier_release_decodes() {
    let reading = Grant { subscribe: vec!["map/#".into()], ..grant() };
    // An earlier release reads `#` in place of permits, and stops before the filters to read.
    let earlier = Grant { permits_after: None, publish: vec!["#".into()], ..grant() }.encode();
    assert!(reading.encode().starts_with(&earlier[..earlier.len() - 2]));
    assert_eq!(Grant::decode(&reading.encode()), Some(reading));
    assert!(grants(false).confines(unit().key()) && !grants(true).enforces_leases());
}

#[test]
fn security_a_withdrawn_permit_is_accepted_only_for_the_backlog() {
    use verge_access::permit::{Holder, NAME};
    let (grants, node, author) = (grants(true), unit().key(), Some("c\0car"));
    let apply = |key: &str, stamp, value| {
        let (issuer, (certificates, signature)) = ("desk".parse().unwrap(), <_>::default());
        grants.apply(&Setting {
            key: key.into(),
            stamp,
            issuer,
            value: Some(value),
            certificates,
            signature,
        });
    };
    let judge =
        |topic| (grants.may_publish(node, author, topic), grants.accepts(node, author, topic));
    let mut permits = Permits::default();
    permits.replace(vec![Permit::new(Holder::Anyone, format!("old/{NAME}"))], 2, 0);
    apply("permits/desk", 2, permits.encode());
    assert_eq!(
        [judge("old/car"), judge("old/van"), judge("car/1/state")],
        [(true, true), (false, false), (true, true)]
    );
    assert!(grants.draining().is_empty());

    permits.replace(vec![Permit::new(Holder::Anyone, "new")], 3, 0);
    apply("permits/desk", 3, permits.encode());
    assert_eq!([judge("old/car"), judge("new")], [(false, true), (true, true)]);
    assert!(grants.draining().into_values().eq([3]));
    apply("node-drained/rsu-1", 4, 3_u64.to_be_bytes().to_vec().into());
    assert_eq!(judge("old/car"), (false, false));
    assert!(grants.draining().is_empty());

    // Open permissions leave a grant's filters as its limit.
    permits.replace(vec![Permit::new(Holder::Anyone, "#")], 5, 3);
    apply("permits/desk", 5, permits.encode());
    assert_eq!(judge("any"), (false, false));
    apply("node-grant/rsu-1", 6, Grant::new(Role::Rsu, "south".into()).encode());
    assert!(grants.has_all_topics(node));
}

#[test]
fn a_node_without_permits_reads_all_topics_in_a_grant_that_has_them() {
    assert_eq!(Grant::decode(&grant().encode()), Some(grant()));
    assert_eq!(postcard::from_bytes::<Grant>(&grant().encode()).unwrap().publish, ["#"]);
    let earlier = Grant { publish: vec!["#".into()], permits_after: None, ..grant() };
    assert!(Grant::decode(&postcard::to_stdvec(&earlier).unwrap()).unwrap().is_unconfirmed());
}
