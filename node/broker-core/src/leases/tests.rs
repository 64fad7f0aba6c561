use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use verge_access::policy::Source;
use verge_mesh_proto::grants::confinement::{
    CONFINEMENT_KEY, Confinement, LogRow, Passage, Tenure,
};
use verge_mesh_proto::grants::{GRANT_PREFIX, Grant};
use verge_mesh_proto::settings::Setting;
use verge_model::{
    Class, Hlc, LatLon, MessageId, Millis, NodeId, Now, Principal, Role, UnixMillis,
};
use verge_storage::record::MessageRecord;

use self::Passage::{Send, Wait, Withhold};
use super::frame::{Ask, Cause, Change, LeaseFrame};
use super::*;
use crate::record::ForwardRecord;
use crate::router::ForwardTargets;

const ACL: &str = r#"
roles = { dispatch = ["alice"] }
rules = [
    { permission = "allow", action = "all", topic = "car/${username}/#" },
    { permission = "allow", action = "subscribe", subscription = "plain", topic = "news/#" },
    { permission = "allow", action = "subscribe", role = "dispatch", topic = "car/#" },
]
"#;

/// `a` and `near` are a kilometre apart, and `far` a hundred.
const UNITS: [(&str, f64); 3] = [("a", 48.0), ("near", 48.01), ("far", 49.0)];

fn key(name: &str) -> NodeKey {
    name.parse::<NodeId>().unwrap().key()
}

fn client(name: &str) -> ClientKey {
    ClientKey { principal: name.into(), client_id: name.into() }
}

#[derive(Default)]
struct Known {
    /// The last row of every log.
    end: Cell<u64>,
    sessions: BTreeMap<ClientKey, Elsewhere>,
}

impl Facts for Known {
    fn ends(&self, _: NodeKey) -> Ends {
        [self.end.get(); 4]
    }

    fn are_neighbours(&self, _: NodeKey, _: NodeKey) -> bool {
        false
    }

    fn may_be_abroad(&self, _: &ClientKey, _: NodeKey) -> bool {
        false
    }

    fn session(&self, client: &ClientKey, _: NodeKey) -> Option<Elsewhere> {
        self.sessions.get(client).cloned()
    }
}

struct Server {
    shared: NodeShared,
    table: Table,
    known: Known,
}

impl Server {
    /// With three units that have named no client.
    fn new(change: impl FnOnce(&mut Confinement)) -> Self {
        let shared = NodeShared::new(key("desk"), 1, <_>::default());
        shared.grants.configure(&["desk".parse().unwrap()], true);
        let mut this = Self { shared, table: Table::default(), known: Known::default() };
        let mut terms = Confinement { is_enforced: true, ..<_>::default() };
        change(&mut terms);
        this.set(CONFINEMENT_KEY.into(), terms.encode());
        let source = Source::File("acl".into(), verge_access::file::parse(ACL).unwrap().into());
        this.table.rights.set_policy(Arc::new(Policy { sources: vec![source], ..<_>::default() }));
        this.wait(Duration::from_secs(1_000));
        UNITS.iter().for_each(|(name, _)| this.grant(name, &[]));
        UNITS.iter().for_each(|(name, _)| this.link(name, &[]));
        this.wait(Duration::from_secs(2));
        this
    }

    fn set(&mut self, key: String, value: Bytes) {
        let (issuer, certificates, signature) =
            ("desk".parse().unwrap(), <_>::default(), <_>::default());
        let setting =
            Setting { key, stamp: 1, issuer, value: Some(value), certificates, signature };
        self.shared.grants.apply(&setting);
        self.table.follow_rights(&self.shared);
    }

    fn grant(&mut self, unit: &str, subscribe: &[&str]) {
        let mut grant = Grant::new(Role::Rsu, "r".into());
        let (_, latitude) = UNITS.into_iter().find(|(name, _)| *name == unit).unwrap();
        grant.area = Some((LatLon::new(latitude, 11.0).unwrap(), 500));
        grant.subscribe = subscribe.iter().map(|it| (*it).to_owned()).collect();
        self.set(format!("{GRANT_PREFIX}{unit}"), grant.encode());
    }

    fn say(&mut self, unit: &str, frame: LeaseFrame) {
        self.table.handle_frame(key(unit), frame, &self.known, &self.shared);
    }

    /// A new link, on which the unit names clients that are not connected.
    fn link(&mut self, unit: &str, names: &[&str]) {
        self.table.handle_link(key(unit), true);
        let ask = |it: &&str| {
            Change::Ask(Ask {
                client: client(it),
                mountpoint: "".into(),
                is_connected: false,
                has_own_rights: false,
            })
        };
        self.say(unit, LeaseFrame::Presenting);
        self.say(unit, LeaseFrame::Changes(names.iter().map(ask).collect()));
        self.say(unit, LeaseFrame::Presented);
    }

    /// Returns why it is refused.
    fn connect(&mut self, unit: &str, client: ClientKey) -> Option<Cause> {
        self.claim(
            unit,
            Ask { client, mountpoint: "".into(), is_connected: true, has_own_rights: false },
        )
    }

    fn permit(&mut self, rules: &str) {
        let source = Source::File("acl".into(), verge_access::file::parse(rules).unwrap().into());
        let policy = Policy { sources: vec![source], ..<_>::default() };
        policy.directory.set_login_rights(true);
        self.table.rights.set_policy(Arc::new(policy));
        self.table.follow_rights(&self.shared);
        self.wait(Duration::from_secs(2));
    }

    fn claim(&mut self, unit: &str, ask: Ask) -> Option<Cause> {
        self.table.take_outputs();
        self.say(unit, LeaseFrame::Changes(vec![Change::Ask(ask)]));
        self.table.take_outputs().into_iter().find_map(|output| {
            let Output::Send(_, LeaseFrame::Refused(_, cause)) = output else { return None };
            Some(cause)
        })
    }

    fn leave(&mut self, unit: &str, name: &str) {
        self.say(unit, LeaseFrame::Changes(vec![Change::Left(client(name))]));
    }

    fn wait(&mut self, span: Duration) {
        let end = self.table.now.mono + span;
        loop {
            let mono = self.table.poll_timeout().unwrap_or(end).clamp(self.table.now.mono, end);
            self.table.set_time(Now { mono, wall: UnixMillis(mono.0) });
            if self.table.poll_timeout().is_none_or(|due| due > end) {
                return;
            }
            self.table.handle_timeout(&self.known, &self.shared);
        }
    }

    /// A message that is routed now.
    fn append(&self, topic: &str, group: Option<&str>) -> (LogRow, Bytes) {
        self.known.end.set(self.known.end.get() + 1);
        let message = MessageRecord {
            id: MessageId { node: key("desk"), incarnation: 1, seq: 1 },
            publisher: "app".into(),
            stamp: Hlc::from_wall(self.table.now.wall),
            expires_at: None,
            topic: topic.into(),
            qos: 1,
            retain: false,
            class: Class::Telemetry,
            properties: Bytes::new(),
            payload: Bytes::new(),
        };
        let groups = group.into_iter().map(Into::into).collect();
        let targets = ForwardTargets { plain: group.is_none(), groups, hops: 0 };
        let record = ForwardRecord {
            targets,
            message,
            extent: <_>::default(),
            crosses: false,
            routes: None,
        };
        (LogRow { class: Class::Telemetry, seq: self.known.end.get() }, record.encode())
    }

    fn pass(&mut self, unit: &str, (row, record): &(LogRow, Bytes)) -> Passage {
        self.table.passage(key(unit), Some(*row), record, &self.shared)
    }

    fn send(&mut self, unit: &str, topic: &str) -> Passage {
        self.pass(unit, &self.append(topic, None))
    }

    fn offenders(&self) -> String {
        self.shared.grants.offenders().join("\n")
    }
}

#[test]
fn security_a_leaf_gets_common_topics_and_those_of_its_clients() {
    let mut server = Server::new(|_| {});
    let gathered = server.append("car/7/cmd", None);
    assert_eq!(server.connect("a", client("7")), None);
    assert_eq!(server.connect("a", client("alice")), None);
    let topics = ["news/1", "car/7/cmd", "car/8/cmd", "car/alice/cmd", "other"];
    assert_eq!(topics.map(|it| server.send("a", it)), [Send, Send, Withhold, Send, Withhold]);
    assert_eq!(server.pass("a", &gathered), Withhold, "it was routed before the claim");
    assert!(server.offenders().contains(r#"a: it subscribed to "car/8/cmd""#));
    server.grant("a", &["car/+/cmd"]);
    server.wait(Duration::from_secs(2));
    assert_eq!(topics.map(|it| server.send("a", it)), [Send, Send, Send, Send, Withhold]);
}

#[test]
fn counting_refuses_nothing() {
    let mut server = Server::new(|it| it.is_enforced = false);
    assert_eq!(["a", "far"].map(|it| server.connect(it, client("7"))), [None, None]);
    assert_eq!(server.send("a", "car/8/cmd"), Send);
    let counts = BTreeMap::from_iter(server.shared.grants.counts());
    assert_eq!((counts["read"], counts["claim"]), (1, 1));
}

#[test]
fn security_a_vehicle_that_is_connected_far_away_cannot_be_claimed_under_any_client_id() {
    let mut server = Server::new(|_| {});
    assert_eq!(server.connect("a", client("7")), None);
    let other_id = ClientKey { client_id: "x".into(), ..client("7") };
    for claimed in [client("7"), other_id] {
        assert_eq!(server.connect("far", claimed.clone()), Some(Cause::Present));
        assert_eq!(server.table.tenure(key("far"), &claimed), Tenure::Pending);
    }
    let waiting = server.append("car/7/cmd", None);
    assert_eq!(server.pass("far", &waiting), Wait);
    server.wait(Duration::from_secs(40));
    server.leave("a", "7");
    server.wait(Duration::from_secs(20));
    assert_eq!(server.table.tenure(key("far"), &client("7")), Tenure::Leased);
    assert_eq!(server.pass("far", &waiting), Withhold, "the vehicle was elsewhere then");
}

#[test]
fn a_vehicle_moves_on_with_its_old_connection_open_or_far_without_it() {
    let mut server = Server::new(|it| it.claims_per_minute = 1);
    for unit in ["a", "near"].repeat(20) {
        assert_eq!(server.connect(unit, client("7")), None);
    }
    ["a", "near"].into_iter().for_each(|it| server.leave(it, "7"));
    assert_eq!(server.connect("far", client("7")), None);
}

#[test]
fn the_backlog_of_a_leaf_waits_for_its_leases_also_if_their_clients_have_moved_on() {
    let mut server = Server::new(|_| {});
    // As after a restart of the server while the unit was off.
    server.table.forget(key("a"));
    let backlog = server.append("car/7/cmd", None);
    assert_eq!(server.connect("far", client("7")), None);
    server.wait(Duration::from_secs(3_600));
    assert_eq!(server.pass("a", &backlog), Wait);
    server.link("a", &["7"]);
    assert!(server.table.take_outputs().contains(&Output::Resume(key("a"))));
    assert_eq!(server.pass("a", &backlog), Send);
}

#[test]
fn security_a_new_link_wins_only_clients_that_may_have_passed_during_the_cut() {
    let mut server = Server::new(|_| {});
    assert_eq!(server.connect("far", client("stays")), None);
    server.wait(Duration::from_secs(100));
    server.table.handle_link(key("a"), false);
    server.wait(Duration::from_secs(100));
    assert_eq!(server.connect("far", client("passed")), None);
    server.link("a", &["stays", "passed"]);
    let tenures = ["stays", "passed"].map(|it| server.table.tenure(key("a"), &client(it)));
    assert_eq!(tenures, [Tenure::Pending, Tenure::Leased]);
}

#[test]
fn security_claims_are_held_to_their_rate_and_quota_and_messages_wait_for_them() {
    let mut server = Server::new(|it| (it.claims_per_minute, it.leases_max) = (1, 13));
    let mut claim = |name: u32| server.connect("a", client(&name.to_string()));
    assert!((0..10).all(|name| claim(name).is_none()));
    assert_eq!(claim(10), Some(Cause::Rate));
    let other_id = |id: &str| ClientKey { client_id: id.into(), ..client("1") };
    let more = ["x", "y", "z"].map(|id| server.connect("a", other_id(id)));
    assert_eq!(more, [None, None, Some(Cause::Quota)], "further ClientIds open nothing");
    server.say("a", LeaseFrame::Changes(vec![Change::Release(other_id("z"))]));
    let waiting = server.append("car/10/cmd", None);
    assert_eq!(server.pass("a", &waiting), Wait);
    server.wait(Duration::from_secs(62));
    assert!(
        server
            .table
            .take_outputs()
            .contains(&Output::Send(key("a"), LeaseFrame::Granted(client("10"))))
    );
    assert_eq!(server.pass("a", &waiting), Send);
}

#[test]
fn security_a_lease_is_recalled_and_ends_when_its_client_is_far_away() {
    let mut server = Server::new(|_| {});
    server.connect("a", client("7"));
    server.leave("a", "7");
    server.connect("far", client("7"));
    server.table.handle_link(key("a"), false);
    server.wait(Duration::from_secs(3_600));
    server.link("a", &["7"]);
    let recalled = Output::Send(key("a"), LeaseFrame::Recalled(client("7")));
    server.wait(Duration::from_secs(290));
    assert!(!server.table.take_outputs().contains(&recalled), "it could not hear while it was off");
    server.wait(Duration::from_secs(30));
    assert!(server.table.take_outputs().contains(&recalled));
    let earlier = server.append("car/7/cmd", None);
    server.wait(Duration::from_secs(320));
    assert_eq!([server.pass("a", &earlier), server.send("a", "car/7/cmd")], [Send, Withhold]);
    assert_eq!(server.send("far", "car/7/cmd"), Send);
}

#[test]
fn a_released_lease_covers_what_is_on_its_way_and_then_leaves_nothing() {
    let mut server = Server::new(|_| {});
    server.connect("a", client("7"));
    server.say("a", LeaseFrame::Changes(vec![Change::Release(client("7"))]));
    assert_eq!(server.send("a", "car/7/cmd"), Send);
    server.wait(Duration::from_secs(130));
    assert_eq!(server.send("a", "car/7/cmd"), Withhold);
    assert_eq!(
        (server.table.tenure(key("a"), &client("7")), server.table.poll_timeout()),
        (Tenure::None, None::<Millis>)
    );
    assert_eq!(
        server.table.holders.of(holders::identities(&client("7"), &<_>::default())[0]).count(),
        0
    );
}

#[test]
fn security_no_unit_takes_a_session_whose_subscriptions_it_would_not_be_sent() {
    let mut server = Server::new(|it| it.back_office = vec!["listed".into()]);
    for (name, filter) in
        [("alice", "news/#"), ("listed", "news/#"), ("by-token", "car/#"), ("7", "car/7/#")]
    {
        let session = Elsewhere { owner: key("desk"), filters: vec![filter.into()] };
        server.known.sessions.insert(client(name), session);
        let refusal = (name != "7").then_some(Cause::BackOffice);
        assert_eq!(server.connect("a", client(name)), refusal, "{name}");
        assert_eq!(server.table.tenure(key("a"), &client(name)) == Tenure::Kept, refusal.is_some());
    }
    server.grant("near", &["car/#"]);
    assert_eq!(["alice", "by-token"].map(|it| server.connect("near", client(it))), [None, None]);
}

#[test]
fn security_a_leaf_joins_no_group_beyond_its_leases_and_other_members_get_its_share() {
    let mut server = Server::new(|_| {});
    server.connect("a", client("7"));
    let groups = ["$share/g/car/#", "$share/g/news/#", "$share/g/car/7/cmd", "#"];
    let mut added = Vec::from_iter(groups.map(Arc::<str>::from));
    server.table.screen_routes(key("a"), &mut added, &mut Vec::new(), &server.shared);
    assert_eq!(added, [groups[2].into(), groups[3].into()]);
    let share = server.append("car/7/cmd", Some(groups[0]));
    // The second time is after a lost link.
    assert_eq!([server.pass("a", &share), server.pass("a", &share)], [Withhold; 2]);
    let outputs = server.table.take_outputs();
    assert_eq!(outputs.iter().filter(|it| matches!(it, Output::Reassign { .. })).count(), 1);
    server.grant("a", &["car/#"]);
    server.wait(Duration::from_secs(2));
    let admitted = Output::Route { leaf: key("a"), route: groups[0].into(), is_admitted: true };
    assert!(server.table.take_outputs().contains(&admitted));
}

fn tenant(name: &str, realm: &str, mountpoint: &str) -> Ask {
    let client = ClientKey { principal: Principal::text(name, Some(realm), None), ..client(name) };
    Ask { client, mountpoint: mountpoint.into(), is_connected: true, has_own_rights: false }
}

fn rule(keys: &str) -> String {
    format!(r#"{{ permission = "allow", action = "subscribe", {keys} }},"#)
}

#[test]
fn security_no_realm_or_mountpoint_of_a_units_choice_opens_the_topics_of_another() {
    let mut server = Server::new(|_| {});
    let rules = [
        r#"topic = "${username}/#""#,
        r#"username = "ops", topic = "alerts/all""#,
        r##"role = "all", topic = "#""##,
    ];
    server.permit(&format!("roles = {{ all = ['ops'] }}\nrules = [{}]", rules.map(rule).concat()));
    assert_eq!(server.connect("far", client("7")), None);
    assert_eq!(server.claim("a", tenant("cmd", "7", "7/")), Some(Cause::Present));
    assert_eq!(server.claim("a", tenant("cmd", "north", "north/")), None);
    server.claim("a", tenant("ops", "x", ""));
    assert_eq!(server.send("a", "alerts/all"), Withhold);
}

#[test]
fn a_stored_session_gets_its_messages_whether_its_realm_is_a_mountpoint_or_in_a_rule() {
    let mut server = Server::new(|_| {});
    server.permit(&format!("rules = [{}]", rule(r#"topic = "${realm}/${username}/#""#)));
    server.claim("a", Ask { is_connected: false, ..tenant("7", "north", "north/") });
    let topics = ["north/7/cmd", "north/north/7/cmd", "north/8/cmd"];
    assert_eq!(topics.map(|it| server.send("a", it)), [Send, Send, Withhold]);
}

#[test]
fn a_change_of_permissions_takes_no_vehicles_own_topics_or_session() {
    let mut server = Server::new(|_| {});
    server.connect("a", client("7"));
    let own = rule(r#"topic = "car/${username}/#""#);
    server.permit(&format!("rules = [{own}{}]", rule(r#"username = "7", topic = "car/#""#)));
    assert_eq!(server.send("a", "car/7/cmd"), Send);
    assert_eq!(server.table.tenure(key("a"), &client("7")), Tenure::Leased);

    let session = Elsewhere { owner: key("desk"), filters: vec!["news/#".into()] };
    server.known.sessions.insert(client("8"), session);
    let ask = Ask {
        client: client("8"),
        mountpoint: "".into(),
        is_connected: true,
        has_own_rights: true,
    };
    assert_eq!(server.claim("near", ask), Some(Cause::BackOffice), "its login may allow the news");
    assert_eq!(server.send("near", "car/8/cmd"), Withhold);
    assert_eq!(server.connect("a", client("8")), None);
}

#[test]
fn a_mosquitto_file_raises_the_alarm_only_where_a_client_is_permitted_more() {
    let mut server = Server::new(|it| it.is_enforced = false);
    server.permit("pattern read car/%u/#\nuser alice\ntopic read car/#\n");
    server.connect("a", client("7"));
    server.send("a", "car/8/cmd");
    assert_eq!(server.offenders(), "");
    server.connect("a", client("alice"));
    server.send("a", "car/8/cmd");
    assert!(server.offenders().contains("car/8/cmd"));
}

#[test]
fn security_far_units_are_no_neighbours_under_enforcement() {
    let may_pair = |is_enforced| {
        let server = Server::new(|it| it.is_enforced = is_enforced);
        ["near", "far"].map(|it| server.shared.grants.may_pair(key("a"), key(it)))
    };
    assert_eq!([may_pair(true), may_pair(false)], [[true, false], [true, true]]);
}

#[test]
fn a_far_claim_raises_the_alarm_only_if_the_connection_outlasts_a_probe() {
    let mut server = Server::new(|_| {});
    let probe =
        |name, is_on| Output::Send(key("a"), LeaseFrame::Probe { client: client(name), is_on });
    for name in ["7", "8"] {
        assert_eq!(server.connect("a", client(name)), None);
        let ask = Ask {
            client: client(name),
            mountpoint: "".into(),
            is_connected: true,
            has_own_rights: false,
        };
        server.say("far", LeaseFrame::Changes(vec![Change::Ask(ask); 2]));
        assert_eq!(
            server.table.take_outputs().iter().filter(|it| **it == probe(name, true)).count(),
            1
        );
    }
    server.leave("a", "7");
    server.wait(doubts::PROBE_TIME - Duration::from_secs(5));
    assert_eq!(server.offenders(), "");
    server.wait(Duration::from_secs(10));
    assert_eq!(server.offenders(), r#"far: it claimed "8", which is connected at a"#);
    assert!(server.table.take_outputs().contains(&probe("8", false)));
}

#[test]
fn a_server_tells_its_permissions_when_they_change_and_answers_by_them() {
    let mut server = Server::new(|_| {});
    let told = |server: &mut Server| {
        let frames = server.table.take_outputs().into_iter().filter_map(|output| {
            let Output::Send(leaf, frame) = output else { return None };
            (leaf == key("a")).then_some(frame)
        });
        Vec::from_iter(frames)
    };
    assert!(matches!(told(&mut server)[..], [LeaseFrame::Permissions(Some(_))]));
    server.permit(ACL);
    assert_eq!(told(&mut server), []);
    let subscriptions = [&["car/7/a", "news/+"][..], &["car/7/a", "car/8/a"], &["$share/g/news/#"]];
    let subscriptions =
        subscriptions.map(|it| it.iter().map(|it| (*it).to_owned()).collect()).into();
    let question =
        frame::Question { ticket: 1, client: client("7"), mountpoint: "".into(), subscriptions };
    server.say("a", LeaseFrame::Question(question));
    let answer =
        frame::Answer { ticket: 1, client: client("7"), are_served: vec![true, false, false] };
    assert_eq!(told(&mut server), [LeaseFrame::Answer(answer)]);
    server.permit(r#"rules = [{ permission = "allow", action = "all", topics = "all" }]"#);
    assert_eq!(told(&mut server), [LeaseFrame::Permissions(None)]);
}
