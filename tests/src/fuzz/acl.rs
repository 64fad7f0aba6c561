//! ACL files of Verge, Mosquitto and EMQX: parsing, and decisions by what was parsed.

use verge_access::{Action, Client, Login, Request, file};

/// The text of a file.
pub(super) fn run(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else { return };
    let rules = match file::parse(text) {
        Ok(rules) => rules,
        Err(error) => return assert!(error.line <= text.split(['\n', '\r']).count(), "{error:?}"),
    };
    for (client_id, user) in [("car", "ann"), ("#", "a/+"), ("", "$SYS")] {
        let (peer, login) = (([192, 0, 2, 1], 1).into(), Login::none());
        let client = Client { client_id, username: Some(user), peer, listener: "api", login };
        for action in Action::ALL {
            for topic in ["a", "a/car", "/", "$SYS/x"] {
                let request = Request { action, topic, qos: 1, retain: false };
                let verdict = rules.decide(&client, &["ops".to_owned()], &request);
                assert!(
                    verdict.and_then(|it| it.rule).is_none_or(|rule| rule <= text.len()),
                    "{verdict:?}"
                );
            }
        }
    }
}
