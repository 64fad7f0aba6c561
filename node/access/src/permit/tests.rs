use super::*;
use crate::policy::Source;
use crate::{Action, Client, Decision, Permission, Policy, Request, Template, file};

const ACL: &str = r#"
[roles]
dispatch = ["alice"]
crew = ["bob"]

[[rules]]
permission = "deny"
action = "publish"
topics = ["vehicles/+/cmd"]

[[rules]]
permission = "allow"
action = "all"
topics = ["vehicles/${username}/#", "id-${clientid}-x/+"]
subscription = "plain"

[[rules]]
role = "dispatch"
permission = "allow"
action = "all"
topics = ["vehicles/#", "notices"]

[[rules]]
role = "crew"
permission = "allow"
action = "publish"
topics = ["works/#"]
"#;

fn policy() -> Policy {
    let file = Source::File("acl".into(), file::parse(ACL).unwrap().into());
    Policy { sources: vec![Source::Builtin, file], ..Policy::default() }
}

fn allows(permits: &[Permit], author: &str, topic: &str) -> bool {
    permits.iter().any(|permit| permit.allows(Some(Author::parse(author)), topic))
}

#[test]
fn security_a_client_has_its_own_topics_and_the_back_office_none() {
    let permits = Clients::default().permits(&policy());
    for (author, topic, wanted) in [
        ("c\0car-7", "vehicles/car-7/state", true),
        ("c\0car-7", "vehicles/car-7", true),
        ("c\0car-7", "vehicles/car-7/cmd", false),
        ("c\0car-7", "vehicles/car-70/state", false),
        ("c\0car-7", "vehicles/\u{1}/state", false),
        ("c\0car-8/x", "vehicles/car-8/x/y", false),
        ("car-7", "vehicles/car-7/state", false),
        ("c\0car-7", "id-c-x/1", true),
        ("c\0car-7", "id-c-x/1/2", false),
        ("c\0car-7", "works/1", false),
        ("c\0bob", "works/1", true),
        ("c\0alice", "vehicles/car-7/state", false),
        ("c\0alice", "notices", false),
    ] {
        assert_eq!(allows(&permits, author, topic), wanted, "{author:?} {topic:?}");
    }
    assert!(permits.iter().any(|permit| permit.allows(None, "vehicles/any/state")));
    assert!(!permits.iter().any(|permit| permit.allows(None, "vehicles/any/cmd")));
}

#[test]
fn a_role_of_an_authenticator_may_be_anybodys_unless_it_is_of_the_back_office() {
    let mut clients = Clients { login_roles: vec!["crew".into()], ..Clients::default() };
    assert!(allows(&clients.permits(&policy()), "c\0car-7", "works/1"));
    clients.back_office_roles.push("crew".into());
    assert!(!allows(&clients.permits(&policy()), "c\0bob", "works/1"));
}

#[test]
fn a_tenant_has_its_topics_under_its_mountpoint() {
    let mountpoints = vec![Template::parse("tenants/${realm}/", &[]).unwrap()];
    let permits = Clients { mountpoints, ..Clients::default() }.permits(&policy());
    let author = format!("c\0{}", Principal::text("car", Some("north"), Some("tenants/north/")));
    assert!(allows(&permits, &author, "tenants/north/vehicles/car/state"));
    assert!(!allows(&permits, &author, "tenants/south/vehicles/car/state"));
}

#[test]
fn whatever_the_number_of_users_each_keeps_what_the_policy_allows_it() {
    for count in [3, 50, 2_000] {
        let policy = policy();
        for number in 0..count {
            let topics = [format!("own/u{number}/#"), format!("vin/W{number}/up")];
            let rules =
                serde_json::json!([{"permission": "allow", "action": "all", "topics": topics}]);
            policy
                .directory
                .apply(&format!("acl/users/u{number}"), Some(rules.to_string().as_bytes()))
                .unwrap();
        }
        let (permits, is_widened) = fit(Clients::default().permits(&policy));
        assert_eq!(is_widened, count > 128);
        for (name, topic) in
            [("u1", "own/u1/a"), ("u1", "own/u2/a"), ("u2", "vin/W2/up"), ("u2", "vin/W2/cmd")]
        {
            let request = Request { action: Action::Publish, topic, qos: 1, retain: false };
            let decision = policy.decide(&Client::named("c", name), &request, None);
            let is_allowed = matches!(decision, Decision::Decided(Permission::Allow, _));
            assert_eq!(
                allows(&permits, &format!("c\0{name}"), topic),
                is_allowed,
                "{count} {topic}"
            );
        }
    }
}

#[test]
fn open_permissions_give_an_open_permit() {
    assert!(Clients::default().permits(&Policy::default()).iter().all(Permit::is_open));
    assert!(allows(&Clients::default().permits(&Policy::default()), "c", "$any/topic"));
}

#[test]
fn a_service_answers_under_the_mountpoint_of_any_tenant() {
    let clients = Clients {
        mountpoints: vec![crate::Template::parse("t/${realm}/", &[]).unwrap()],
        ..Clients::default()
    };
    let permits = clients.mounted(vec![Permit::new(Holder::Sender("things".into()), "$aws/#")]);
    assert!(permits.iter().any(|permit| permit.filter == "t/+/$aws/#"), "{permits:?}");
}
