use serde_json::{Value, json};
use verge_model::Role;

use crate::keys::{self, KEYS, Key, Kind};
use crate::{Loader, tables};

fn from_file(text: &str) -> Result<Value, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();
    let mut loader = Loader::new();
    loader.file(file.path()).map_err(|error| error.to_string())?;
    finish(loader)
}

fn finish(loader: Loader) -> Result<Value, String> {
    loader.resolve(Role::Rsu).map(|config| config.tree()).map_err(|error| error.to_string())
}

/// The configuration with one key set, in a sample entry if the key belongs to a list of tables.
fn with(key: &str, value: Value) -> Result<Value, String> {
    let mut loader = Loader::new();
    match key.rsplit_once('.').filter(|(list, _)| keys::kind(list) == Some(Kind::Tables)) {
        Some((list, field)) => {
            let defaults = tables::complete(list, tables::sample(list)).unwrap();
            let required = keys::fields(list).filter(|key| key.is_required).map(Key::short_name);
            let mut entry = Value::from_iter(required.map(|name| (name, defaults[name].clone())));
            entry[field] = value;
            loader.flag("test", list, vec![entry]);
        }
        None => loader.flag("test", key, value),
    }
    finish(loader)
}

#[test]
fn a_typed_value_means_what_its_plain_form_means() {
    for (key, typed, plain) in [
        ("queue.bytes_max", r#""16MiB""#, "16777216"),
        ("queue.bytes_max", r#""1.5 kb""#, "1500"),
        ("session.publish_bytes_rate_max", r#""1MB/s""#, "1000000"),
        ("queue.messages_max", r#""10_000""#, "10000"),
        ("queue.messages_max", "1e6", "1000000"),
        ("session.expiry_max", r#""1h30m""#, r#""90m""#),
        ("session.expiry_max", r#""Never""#, r#""never""#),
        ("sys.interval", "0", r#""0s""#),
        ("node.role", r#""Regional""#, r#""regional""#),
        ("shared.strategy", r#""ROUND_ROBIN""#, r#""round-robin""#),
        ("handover.unreachable", r#""new-session""#, r#""new_session""#),
        ("log.level", r#""WARNING""#, r#""warn""#),
        ("auth.allow_anonymous", "true", r#""always""#),
        ("auth.allow_anonymous", r#""No""#, r#""never""#),
        ("steering.enabled", r#""on""#, "true"),
        ("node.id", "7", r#""7""#),
        ("node.position", "[48.1, 11.5]", r#""48.1,11.5""#),
        ("node.position", "{ lat = -48, lon = 11.5 }", r#""-48,11.5""#),
        ("uplink.select", r#""v2x/A,b/#""#, r#"["v2x/A,b/#"]"#),
        ("mesh.join", r#""a:1, 127.0.0.1:2""#, r#"["a:1", "127.0.0.1:2"]"#),
        ("events.on", r#""Connected""#, r#"["connected"]"#),
        ("listeners", r#""MQTTS://0.0.0.0""#, r#"[{ url = "tls://0.0.0.0:8883" }]"#),
        (
            "listeners",
            r#"{ url = "mqtt://h:1", connections_max = "7", proxy_trusted = "::1" }"#,
            r#"[{ url = "tcp://h:1", connections_max = 7, proxy_trusted = ["::1"] }]"#,
        ),
        (
            "topics",
            r#"[{ filter = "A/#", class = "Safety", scope = "RADIUS:30" }]"#,
            r#"[{ filter = "A/#", class = "safety", scope = "radius:30" }]"#,
        ),
    ] {
        let wanted = from_file(&format!("{key} = {plain}")).unwrap();
        assert_eq!(from_file(&format!("{key} = {typed}")), Ok(wanted), "{key} = {typed}");
    }
}

#[test]
fn the_environment_and_set_take_the_same_spellings() {
    let mut loader = Loader::new();
    let env = [("VERGE__QUEUE__BYTES_MAX", "1Ki"), ("VERGE__HANDOVER__HOLD", "\"1 minute\"")];
    loader.env(env.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())));
    for setting in ["mesh.dev=Yes", "mesh.advertise=", "topics={filter='a', class='BULK'}"] {
        loader.set(setting).unwrap();
    }
    loader.set("mesh.join=\"a:1,[::1]:2\"").unwrap();
    let plain = "queue.bytes_max = 1024\nhandover.hold = '60s'\nmesh.dev = true\n\
                 mesh.join = ['a:1', '[::1]:2']\n\
                 [[topics]]\nfilter = 'a'\nclass = 'bulk'";
    assert_eq!(finish(loader).unwrap(), from_file(plain).unwrap());
}

#[test]
fn every_choice_of_every_key_loads_in_upper_case() {
    for Key { name: key, kind, .. } in KEYS.iter() {
        let Kind::Choice(choices) = *kind else { continue };
        for choice in choices {
            let wanted = with(key, json!(choice)).unwrap();
            assert_eq!(with(key, json!(choice.to_uppercase())), Ok(wanted), "{key} = {choice}");
        }
    }
}

#[test]
fn an_ambiguous_value_is_refused_with_what_to_write() {
    for (key, value, wanted) in [
        ("handover.hold", json!(30), "'30' is not a duration: it needs a unit, as in 30s or 30ms"),
        ("handover.hold", json!("5M"), "'5M' is not a duration"),
        ("queue.bytes_max", json!(1.5), "expected a size, such as"),
        ("queue.bytes_max", json!("99999999EiB"), "expected a size, such as"),
        ("queue.messages_max", json!("1,000"), "expected a whole number, 0 or more"),
        ("session.receive_maximum", json!(70_000), "expected a whole number from 0 to 65535"),
        ("storage.promise", json!(true), "expected one of memory, buffered, synced"),
        ("admin.listen", json!(18_083), "write HOST:PORT"),
        ("listeners.connect_rate_max", json!(-1), "listeners[0].connect_rate_max = -1: expected"),
    ] {
        let said = with(key, value).unwrap_err();
        assert!(said.contains(wanted), "{said}");
    }
    let said = from_file("[[topics]]\nclass = 'bulk'").unwrap_err();
    assert!(said.ends_with("missing key 'filter'"), "{said}");
}

#[test]
fn no_message_names_a_rust_type() {
    let values =
        [json!(-1), json!(0.5), json!(true), json!("?\n?"), json!([[1]]), json!({"a": {}})];
    let rust = ["invalid type", "invalid value", "variant", "struct", "sequence", "usize", "u16"];
    let mut refused = 0;
    for Key { name: key, .. } in KEYS.iter() {
        for value in &values {
            let Err(said) = with(key, value.clone()) else { continue };
            refused += 1;
            assert!(!rust.iter().any(|word| said.contains(word)), "{said}");
            assert!(!said.contains('\n'), "{said}");
        }
    }
    assert!(refused > 3 * KEYS.len());
}
