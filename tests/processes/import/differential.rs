//! Generated configurations, served by a real Mosquitto and then by their import.
//!
//! Both must admit the same logins and deliver the same messages. `VERGE_IMPORT_SEEDS=100..200`
//! selects other seeds.

use std::collections::BTreeSet;
use std::fs;
use std::net::{SocketAddr, TcpStream};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use verge_mqtt_proto::QoS;

use crate::client::Client;
use crate::ports;
use crate::programs::{Running, installed, output_of, run};
use crate::site::Site;
use crate::time::{SOON, millis, now, pause, until};

/// Each listener has two users of its own, because Mosquitto has one namespace of ClientIds.
const USERS: [[&str; 2]; 3] = [["ann", "bob"], ["cat", "dan"], ["eve", "fay"]];
const TOPICS: [&str; 7] = ["a", "a/b", "a/b/c", "b/a", "m/a", "u/ann", "u/cat/x"];
const FILTERS: [&str; 10] = ["#", "#", "a", "a/#", "a/+", "+/a", "a/b/c", "m/#", "m/a/#", "u/#"];
const PATTERNS: [&str; 5] = ["u/%u/#", "c/%c", "m/c/%c", "+/%u", "a/#"];
const PAYLOAD_BYTES_MAX: usize = 2_000;

struct Listener {
    addr: SocketAddr,
    has_tls: bool,
    is_mounted: bool,
    users: [&'static str; 2],
}

/// What the clients saw, a line for each login and each delivery.
type Seen = BTreeSet<String>;

#[test]
fn security_an_import_admits_and_delivers_what_mosquitto_does() {
    let seeds = std::env::var("VERGE_IMPORT_SEEDS").unwrap_or("0..12".to_owned());
    let (from, to) = seeds.split_once("..").expect("FROM..TO");
    let site = Site::new();
    issue_certificates(&site);
    let mut everything = Seen::new();
    for seed in from.parse().unwrap()..to.parse::<u64>().unwrap() {
        let (conf, listeners) = generate(&site, &mut StdRng::seed_from_u64(seed));
        fs::write(site.path("m.conf"), &conf).unwrap();
        let mosquitto = Running::spawn(
            installed("mosquitto").args(["-c", "m.conf"]).current_dir(site.path("")),
        );
        until("Mosquitto listens", || {
            listeners.iter().all(|it| TcpStream::connect(it.addr).is_ok())
        });
        let wanted = unmounted(probe(&site, &listeners, &Seen::new()), &listeners);
        drop(mosquitto);

        let toml = output_of(&mut site.verge(["import", "mosquitto", "m.conf"]));
        let node = site.configured(&format!("n{seed}"), listeners[0].addr, &toml);
        let _node = node.with(["auth.failure_delay_max=0s"]).started();
        let seen = probe(&site, &listeners, &wanted);
        let (lost, extra): (Vec<_>, Vec<_>) =
            (wanted.difference(&seen).collect(), seen.difference(&wanted).collect());
        let files = ["acl0", "acl1"].map(|name| fs::read_to_string(site.path(name)).unwrap());
        assert!(
            lost.is_empty() && extra.is_empty(),
            "seed {seed}: only Mosquitto {lost:#?}, only Verge {extra:#?}\n{conf}\n{files:#?}\n{toml}"
        );
        everything.extend(seen);
    }
    for kind in ["admitted", "refused", "got", "retained"] {
        assert!(everything.iter().any(|line| line.contains(kind)), "nothing was {kind}");
    }
}

/// Debian 12's Mosquitto leaves the mountpoint on the topics that it sends (its issue 2244).
fn unmounted(seen: Seen, listeners: &[Listener]) -> Seen {
    let has_bug =
        run(installed("mosquitto").arg("-h")).stdout.starts_with(b"mosquitto version 2.0.11");
    let mend = |line: String| {
        let is_of = |(place, it): (usize, &Listener)| {
            it.is_mounted && line.starts_with(&format!("c{place}"))
        };
        if has_bug && listeners.iter().enumerate().any(is_of) {
            line.replacen(" m/", " ", 1)
        } else {
            line
        }
    };
    seen.into_iter().map(mend).collect()
}

/// A root, and below an intermediate the server and `ann`. Clients trust the root only.
fn issue_certificates(site: &Site) {
    let new = "req -x509 -days 9 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    let leaf = "-addext basicConstraints=CA:FALSE -CA middle.pem -CAkey middle.key";
    for (name, more) in [
        ("root", String::new()),
        ("middle", "-CA root.pem -CAkey root.key".to_owned()),
        ("server", format!("{leaf} -addext subjectAltName=IP:127.0.0.1")),
        ("ann", leaf.to_owned()),
    ] {
        let words = format!("{new} -subj /CN={name} -keyout {name}.key -out {name}.pem {more}");
        output_of(installed("openssl").args(words.split_whitespace()).current_dir(site.path("")));
    }
    let both = ["middle.pem", "root.pem"].map(|name| fs::read(site.path(name)).unwrap());
    fs::write(site.path("ca.pem"), both.concat()).unwrap();
}

fn generate(site: &Site, dice: &mut StdRng) -> (String, Vec<Listener>) {
    for number in 0..2 {
        let passwords = site.path(&format!("passwd{number}"));
        fs::write(&passwords, "").unwrap();
        for user in USERS.as_flattened().iter().filter(|_| dice.random_bool(0.8)) {
            output_of(
                installed("mosquitto_passwd").arg("-b").arg(&passwords).args([user, "right"]),
            );
        }
        fs::write(site.path(&format!("acl{number}")), acl(dice)).unwrap();
    }
    let is_per_listener = dice.random_bool(0.6);
    let mut lines =
        vec![format!("per_listener_settings {is_per_listener}"), "user root".to_owned()];
    if !is_per_listener {
        lines.extend(security(dice));
    }
    if dice.random_bool(0.5) {
        lines.push(format!("message_size_limit {PAYLOAD_BYTES_MAX}"));
    }
    let mut listeners = Vec::new();
    for (place, users) in USERS.into_iter().enumerate().take(dice.random_range(1..=3)) {
        let listener = Listener {
            addr: ports::free(),
            has_tls: place > 0 && dice.random_bool(0.5),
            is_mounted: dice.random_bool(0.3),
            users,
        };
        lines.push(format!("listener {} 127.0.0.1", listener.addr.port()));
        if listener.has_tls {
            lines.push("certfile server.pem\nkeyfile server.key\ncafile ca.pem".to_owned());
            let options = ["require_certificate true", "use_identity_as_username true"];
            lines.extend(options[..dice.random_range(0..=2)].iter().map(|it| (*it).to_owned()));
        }
        lines.extend(listener.is_mounted.then(|| "mount_point m/".to_owned()));
        lines.extend(dice.random_bool(0.25).then(|| "use_username_as_clientid true".to_owned()));
        if is_per_listener {
            lines.extend(security(dice));
        }
        listeners.push(listener);
    }
    let acl_files = lines.iter().filter(|line| line.starts_with("acl_file")).count();
    if is_per_listener && (1..listeners.len()).contains(&acl_files) {
        // The import refuses the default.
        lines.insert(1, "check_retain_source false".to_owned());
    }
    (lines.join("\n") + "\n", listeners)
}

fn security(dice: &mut StdRng) -> Vec<String> {
    let all = [
        format!("allow_anonymous {}", dice.random_bool(0.7)),
        format!("password_file passwd{}", dice.random_range(0..2)),
        format!("acl_file acl{}", dice.random_range(0..2)),
    ];
    all.into_iter().filter(|_| dice.random_bool(0.7)).collect()
}

fn acl(dice: &mut StdRng) -> String {
    let mut text = String::new();
    let rules = |dice: &mut StdRng, word: &str, filters: &[&str]| {
        let count = dice.random_range(0..4);
        let rule = |_| {
            let access = ["read ", "write ", "readwrite ", "", "", "deny "].choose(dice).unwrap();
            format!("{word} {access}{}\n", filters.choose(dice).unwrap())
        };
        (0..count).map(rule).collect::<String>()
    };
    text += &rules(dice, "topic", &FILTERS);
    for user in USERS.as_flattened() {
        text += &format!("user {user}\n{}", rules(dice, "topic", &FILTERS));
    }
    text + &rules(dice, "pattern", &PATTERNS)
}

/// Logs in, publishes and subscribes at every listener. It waits for what is `wanted`.
fn probe(site: &Site, listeners: &[Listener], wanted: &Seen) -> Seen {
    let (mut seen, mut clients) = (Seen::new(), Vec::new());
    let mut note = |place, login: &dyn std::fmt::Debug, is_admitted| {
        seen.insert(format!(
            "{place}: {login:?} {}",
            if is_admitted { "admitted" } else { "refused" }
        ));
    };
    let logins = |[first, second]: [&'static str; 2]| {
        [
            Some((first, "wrong")),
            Some(("nobody", "right")),
            None,
            Some((first, "right")),
            Some((second, "right")),
        ]
    };
    // These come first: with `use_username_as_clientid` they would displace the others.
    for (place, listener) in listeners.iter().enumerate().filter(|(_, it)| it.has_tls) {
        for (number, login) in logins(listener.users).into_iter().enumerate() {
            for has_certificate in [false, true] {
                let id = format!("t{place}{number}{has_certificate}");
                let topic = format!("{}/{id}", TOPICS[number]);
                let mut command = installed("mosquitto_pub");
                command.args([
                    "-h",
                    "127.0.0.1",
                    "-p",
                    &listener.addr.port().to_string(),
                    "--cafile",
                    "root.pem",
                ]);
                command.args(["-i", &id, "-t", &topic, "-m", "tls", "-q", "1", "-r"]);
                command
                    .args(login.iter().flat_map(|(user, password)| ["-u", user, "-P", password]));
                command.args(
                    ["--cert", "ann.pem", "--key", "ann.key"].iter().filter(|_| has_certificate),
                );
                note(
                    place,
                    &(login, has_certificate),
                    run(command.current_dir(site.path(""))).status.success(),
                );
            }
        }
    }
    for (place, listener) in listeners.iter().enumerate().filter(|(_, it)| !it.has_tls) {
        for (number, login) in logins(listener.users).into_iter().enumerate() {
            let mut client = Client::v5(&format!("c{place}{number}")).with_clean_start();
            if let Some((user, password)) = login {
                client = client.with_user(user, password);
            }
            let is_admitted = client.try_connect(listener.addr).is_ok();
            note(place, &login, is_admitted);
            if is_admitted && number >= 2 {
                client.refused = Some(Vec::new());
                client.subscribe(["#", "+/#", "#"][number - 2], QoS::AtLeastOnce);
                clients.push(client);
            }
        }
    }
    for client in &mut clients {
        let id = client.id().to_owned();
        for topic in TOPICS.into_iter().chain([&*format!("c/{id}"), "c/ann"]) {
            client.publish(topic, &id, QoS::AtLeastOnce);
        }
        client.publish("a/b", &"x".repeat(PAYLOAD_BYTES_MAX), QoS::AtLeastOnce);
        client.settle();
    }
    collect(&mut clients, wanted, &mut seen);
    // Mosquitto's refusal of this payload has a reason code that PUBACK cannot have, so nobody reads it.
    let mut last = clients.pop();
    if let Some(last) = &mut last {
        last.publish("a/b", &"x".repeat(PAYLOAD_BYTES_MAX + 1), QoS::AtLeastOnce);
        pause(millis(200));
    }
    let deadline = now() + SOON;
    while collect(&mut clients, wanted, &mut seen) && now() < deadline {}
    seen
}

/// Takes what arrives until all is quiet. True if something that is `wanted` is missing.
fn collect(clients: &mut [Client], wanted: &Seen, seen: &mut Seen) -> bool {
    for client in clients {
        // Its answer follows whatever the server has sent before.
        client.subscribe("barrier", QoS::AtMostOnce);
        client.work(millis(30));
        while let Some(message) = client.take() {
            let verb = if message.text() == "tls" { "retained" } else { "got" };
            let payload = format!("{:.8} ({} B)", message.text(), message.text().len());
            seen.insert(format!("{} {verb} {}: {payload}", client.id(), message.topic));
        }
    }
    !wanted.is_subset(seen)
}
