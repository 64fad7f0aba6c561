use std::path::Path;

use toml::Table;

use super::{convert, file};

/// The configuration and the notes that name a line; or the first refusal.
fn imported(text: &str) -> Result<(Table, Vec<String>), String> {
    let (config, mut report) = convert::convert(&file::parse(Path::new("m.conf"), text))?;
    report.notes.retain(|note| note.starts_with("m.conf:"));
    report.refusals.into_iter().next().map_or(Ok((config, report.notes)), Err)
}

#[test]
fn security_anonymous_clients_are_admitted_only_where_mosquitto_admits_them() {
    for (text, url, anonymous) in [
        ("", "tcp://127.0.0.1:1883", "always"),
        ("password_file p", "tcp://127.0.0.1:1883", "never"),
        ("listener 1884", "tcp://0.0.0.0:1884", "never"),
        (
            "allow_anonymous true\r\nlistener\t1884 ::1\r\nprotocol websockets",
            "ws://[::1]:1884/*",
            "always",
        ),
        ("port 8883\ncertfile c\nkeyfile k", "tls://0.0.0.0:8883", "never"),
        (
            "allow_anonymous true\nlistener 1\nlistener_allow_anonymous false",
            "tcp://0.0.0.0:1",
            "never",
        ),
        ("listener 1\nprotocol http_api\nlistener 2", "tcp://0.0.0.0:2", "never"),
        ("listener 1\npsk_hint h\nlistener 2", "tcp://0.0.0.0:2", "never"),
    ] {
        let (config, _) = imported(text).unwrap();
        assert_eq!(config["listeners"].as_array().unwrap().len(), 1, "{text}");
        assert_eq!(config["listeners"][0]["url"].as_str(), Some(url), "{text}");
        assert_eq!(config["auth"]["allow_anonymous"].as_str(), Some(anonymous), "{text}");
    }
}

#[test]
fn what_is_left_out_is_named_without_its_value() {
    let text = "log_type all\nacl_file a\npid_file b\nconnection Up.1\naddress h\nremote_password hunter2\ntopic #";
    let (config, notes) = imported(text).unwrap();
    let places: Vec<_> = notes.iter().map(|note| note.split(": ").next().unwrap()).collect();
    assert_eq!(places, ["m.conf:1", "m.conf:3", "m.conf:6"]);
    assert!(!format!("{config} {notes:?}").contains("hunter2"));
    assert_eq!(config["bridges"][0]["url"].as_str(), Some("tcp://h:1883"));
}

#[test]
fn a_malformed_value_names_its_line() {
    for text in
        ["listener many", "listener 70000", "allow_anonymous yes", "persistent_client_expiration 5"]
    {
        assert!(imported(text).unwrap_err().starts_with("m.conf:1: "), "{text}");
    }
}

#[test]
fn a_limit_out_of_range_becomes_the_nearest_allowed_value() {
    let (config, notes) = imported("max_packet_size 100\nmax_inflight_messages 70000").unwrap();
    assert_eq!(config["session"]["packet_bytes_max"].as_integer(), Some(1024));
    assert_eq!(config["session"]["inflight_max"].as_integer(), Some(65535));
    assert_eq!(notes.iter().filter(|note| note.contains("out of range")).count(), 2);
}

#[test]
fn security_a_protection_that_would_be_lost_stops_the_import_with_its_line() {
    let tls = "listener 1\ncertfile c\nkeyfile k";
    let asking = format!("{tls}\nrequire_certificate true\ncafile a");
    for text in [
        "plugin acl.so".to_owned(),
        "an_option_of_the_future 1".to_owned(),
        "include_dir /nowhere".to_owned(),
        "clientid_prefixes secure-".to_owned(),
        "allow_zero_length_clientid false".to_owned(),
        "acl_file a\nacl_file b".to_owned(),
        "acl_file a\nper_listener_settings true".to_owned(),
        "acl_file a\nlistener 1\nmount_point plant".to_owned(),
        "listener 1\nbind_interface lo".to_owned(),
        "listener 1 ::".to_owned(),
        "listener 0 /run/mqtt".to_owned(),
        "listener 1\nlistener 2\nmax_qos 0".to_owned(),
        "per_listener_settings true\nlistener 1\nacl_file a\nlistener 2\ncheck_retain_source true"
            .to_owned(),
        "per_listener_settings true\nlistener 1\nlistener 2\nacl_file a".to_owned(),
        format!("{tls}\ntls_version tlsv1.3"),
        format!("{tls}\nuse_identity_as_username true"),
        format!("{tls}\nrequire_certificate true"),
        format!("{tls}\nlistener 2\nkeyfile k\ncertfile other"),
        format!("{asking}\ncapath p"),
        format!("{asking}\n{asking}2"),
        format!("{asking}\n{asking}\ncrlfile r"),
        "connection up\naddress h\nbridge_psk 00".to_owned(),
        "connection up\naddress h\ntopic $SYS/# in 1".to_owned(),
        "connection up\naddress h\nbridge_capath /etc/ours".to_owned(),
        "connection up\naddress h\nbridge_require_ocsp true".to_owned(),
    ] {
        let (refusal, last) = (imported(&text).unwrap_err(), text.lines().count());
        assert!(refusal.starts_with(&format!("m.conf:{last}: ")), "{text}: {refusal}");
    }
}

#[test]
fn security_a_bridge_that_trusts_the_system_has_tls() {
    for line in ["bridge_tls_use_os_certs true", "bridge_capath /etc/ssl/certs/"] {
        let (config, _) =
            imported(&format!("connection up\naddress h:1\ntopic #\n{line}")).unwrap();
        assert_eq!(config["bridges"][0]["url"].as_str(), Some("tls://h:1"));
    }
}

#[test]
fn security_an_option_belongs_to_a_listener_of_its_own_file() {
    let dir = tempfile::tempdir().unwrap();
    let main = format!(
        "per_listener_settings true\nlistener 1\ninclude_dir {}\nallow_anonymous true",
        dir.path().display()
    );
    for (name, text) in
        [("main", &*main), ("1.conf", "listener 2"), ("2.conf", "allow_anonymous true")]
    {
        std::fs::write(dir.path().join(name), text).unwrap();
    }
    let (config, report) =
        convert::convert(&file::read(&dir.path().join("main")).unwrap()).unwrap();
    let of =
        |place: usize| config["listeners"][place].get("allow_anonymous").and_then(|it| it.as_str());
    assert_eq!(
        (config["auth"]["allow_anonymous"].as_str(), of(0), of(1)),
        (Some("never"), Some("always"), None)
    );
    assert!(report.notes[0].contains("2.conf:1: allow_anonymous: not carried over"));
}
