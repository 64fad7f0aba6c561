use std::path::Path;

use toml::Table;

use super::{convert, file};

fn imported(text: &str) -> Result<(Table, Vec<String>), String> {
    let (toml, notes) = convert::convert(&file::parse(Path::new("m.conf"), text))?;
    Ok((toml.parse().unwrap(), notes))
}

#[test]
fn security_anonymous_clients_are_admitted_only_where_mosquitto_admits_them() {
    for (text, url, anonymous) in [
        ("", "tcp://127.0.0.1:1883", "always"),
        ("password_file p", "tcp://127.0.0.1:1883", "never"),
        ("listener 1884", "tcp://0.0.0.0:1884", "never"),
        (
            "allow_anonymous true\r\nlistener\t1884 ::1\r\nprotocol websockets",
            "ws://[::1]:1884",
            "always",
        ),
        ("port 8883\ncertfile c\nkeyfile k", "tls://0.0.0.0:8883", "never"),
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
    let text = "plugin x.so\nacl_file a\nacl_file b\nconnection Up.1\naddress h\nremote_password hunter2\ntopic #";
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
