use super::parse;
use crate::Action::{self, Publish, Receive, Share, Subscribe};
use crate::{Client, Permission, Request};

/// `allow`, `deny` or `pass`, for a QoS 1 request of `client_id/user`.
fn decides(file: &str, names: &str, action: Action, topic: &str) -> &'static str {
    let (client_id, user) = names.split_once('/').unwrap();
    let request = Request { action, topic, qos: 1, retain: false };
    match parse(file).unwrap().decide(&Client::named(client_id, user), &[], &request) {
        Some(verdict) if verdict.permission == Permission::Allow => "allow",
        Some(_) => "deny",
        None => "pass",
    }
}

#[test]
fn mosquitto_asks_the_user_before_patterns_and_denials_before_grants() {
    let file = "topic read public/#\r\npattern car/%u/#\r\npattern deny car/%u/key\r\n\
                user a\r\ntopic car/a/key\r\ntopic read all/#\r\ntopic deny all/a b\r\n";
    for (names, action, topic, wanted) in [
        ("c/", Receive, "public/x", "allow"),
        ("c/a", Receive, "public/x", "deny"),
        ("c/", Publish, "public/x", "deny"),
        ("c/a", Publish, "car/a/key", "allow"),
        ("c/b", Publish, "car/b/key", "deny"),
        ("c/b", Publish, "car/b/gps", "allow"),
        ("c+/b", Publish, "car/b/gps", "deny"),
        ("c/a", Receive, "all/a b", "deny"),
        ("c/b", Subscribe, "#", "allow"),
        ("c/b", Share, "#", "deny"),
        ("c/a", Share, "all/+", "allow"),
    ] {
        assert_eq!(decides(file, names, action, topic), wanted, "{names} {action:?} {topic}");
    }
}

#[test]
fn emqx_takes_the_first_rule_that_applies() {
    let file = r##"%% comment
        {allow, {clientid, {re, "^tbox-"}}, {publish, [{qos, 1}, {retain, false}]}, ["car/${clientid}/#"]}.
        {allow, {'and', [{user, <<"ops">>}, {ipaddrs, ["192.0.2.0/24"]}]}, subscribe, [{eq, "car/#"}]}.
        {deny, all, subscribe, ["$SYS/#", {eq, "#"}, "car/+/key"]}. % trailing
        {allow, all, {subscribe, {qos, [0, 1]}}, ["#"]}."##;
    for (names, action, topic, wanted) in [
        ("tbox-1/", Publish, "car/tbox-1/gps", "allow"),
        ("other/", Publish, "car/other/gps", "pass"),
        ("c/ops", Receive, "car/7/key", "allow"),
        ("c/ops", Subscribe, "car/7/key", "deny"),
        ("c/u", Subscribe, "#", "deny"),
        ("c/u", Subscribe, "car/#", "allow"),
        ("c/u", Receive, "car/7/gps", "allow"),
        ("c/u", Receive, "car/7/key", "deny"),
    ] {
        assert_eq!(decides(file, names, action, topic), wanted, "{names} {action:?} {topic}");
    }
}

#[test]
fn a_rule_of_verge_is_numbered_by_its_line() {
    let file = "[roles]\nops = ['a']\n\n[[rules]]\npermission = 'allow'\naction = 'all'\n\
                role = 'ops'\ntopics = 'all'\n";
    let rules = parse(file).unwrap();
    let request = Request { action: Publish, topic: "$x", qos: 0, retain: true };
    let client = Client::named("c", "a");
    assert_eq!(rules.decide(&client, &rules.roles["a"], &request).unwrap().rule, Some(4));
    assert_eq!(rules.decide(&client, &[], &request), None);
}

#[test]
fn security_an_invalid_file_names_its_line() {
    let deep = "{".repeat(10_000);
    for (file, wanted) in [
        ("", "line 1: the file has no rules"),
        ("# nothing\n\n", "line 2: the file has no rules"),
        ("user a\ntopic raed x\n", "line 2: unknown access"),
        ("user a\ntopic a/#/b\n", "line 2: \"a/#/b\" is not a topic filter"),
        ("topics a\n", "line 1: expected `user NAME`"),
        ("{allow, all}.\n{deny, all}\n", "line 2: expected '.'"),
        ("\n{allow, {usr, \"a\"}, all, all}.", "line 2: unknown client condition"),
        (&deep, "line 1: terms are nested"),
        ("\n[[rules]]\npermission = 'allow'\n", "line 2: missing key 'action'"),
        ("[[rules]]\npermission = allow\n", "line 2: "),
        ("[[rule]]\n", "line 1: unknown field"),
    ] {
        let said = parse(file).unwrap_err().to_string();
        assert!(said.starts_with(wanted), "{said}");
    }
}

#[test]
fn security_an_emqx_denial_applies_or_is_refused() {
    let file = r#"{deny, all, pubsub, ["cmd/%u", "own/%c/#"]}. {allow, all}."#;
    for (topic, wanted) in
        [("cmd/u", "deny"), ("own/c/x", "deny"), ("cmd/%u", "deny"), ("cmd/v", "allow")]
    {
        assert_eq!(decides(file, "c/u", Publish, topic), wanted, "{topic}");
    }
    for who in [
        r#"{listener, "tcp:default"}"#,
        r#"{listener, {re, "^ssl:"}}"#,
        r#"{'or', [{zone, "outer"}]}"#,
    ] {
        let said = parse(&format!("{{deny, {who}}}.")).unwrap_err().to_string();
        assert!(said.starts_with("line 1: this denial would never apply"), "{said}");
        assert!(parse(&format!("{{allow, {who}}}.")).is_ok());
    }
    assert_eq!(
        decides(r#"{deny, {listener, "tcp://0.0.0.0:1883"}}."#, "c/u", Publish, "a"),
        "deny"
    );
}

#[test]
fn security_a_denial_reaches_as_far_as_in_its_own_broker() {
    for (text, user, action, topic) in [
        ("{deny, all, all, [\"#\"]}. {allow, all}.", "u", crate::Action::Subscribe, "$SYS/#"),
        ("{deny, all, all, [\"car/+\"]}. {allow, all}.", "u", crate::Action::Subscribe, "car/#"),
        // A password file admits the user of the micro sign under the Greek letter.
        ("pattern #\nuser \u{b5}bus\ntopic deny k", "\u{3bc}bus", crate::Action::Publish, "k"),
    ] {
        let request = crate::Request { action, topic, qos: 0, retain: false };
        let verdict =
            super::parse(text).unwrap().decide(&crate::Client::named("c", user), &[], &request);
        assert_eq!(verdict.unwrap().permission, crate::Permission::Deny, "{text}");
    }
}
