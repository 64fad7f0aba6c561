//! Backups and tables in a bucket, of a server that speaks S3's protocol: moto, from PyPI.

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::thread;

use rand::SeedableRng as _;
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::SmallRng;
use serde_json::{Value, json};
use verge_mqtt_proto::QoS;

use crate::client::Client;
use crate::node::agent;
use crate::ports;
use crate::programs::{Running, output_of, refusal_of};
use crate::python::python_with;
use crate::site::Site;
use crate::time::until;

const MOTO: &str = "moto[server]==5.2.7";

/// Above this, a file goes to a bucket in parts.
const PART_BYTES: u64 = 8 << 20;

/// A server with one bucket, `s3://vehicles`; it ends with the test.
struct Bucket {
    _server: Running,
    settings: [(&'static str, String); 6],
}

impl Bucket {
    fn new() -> Self {
        let addr = ports::free();
        let mut server = Command::new(python_with(MOTO));
        server.args(["-m", "moto.server", "-H", "127.0.0.1", "-p", &addr.port().to_string()]);
        // It prints a line for each request, more than a pipe holds.
        server.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let server = Running(server.spawn().expect("Python was just installed"));
        let endpoint = format!("http://{addr}");
        until("there is a bucket", || {
            let made = agent().put(format!("{endpoint}/vehicles")).send_empty();
            made.is_ok_and(|answer| answer.status().as_u16() == 200)
        });
        Self { _server: server, settings: settings_for(&endpoint) }
    }

    /// A command that reaches it.
    fn reached_by(&self, mut command: Command) -> Command {
        command.envs(self.settings.iter().map(|(name, value)| (name, value)));
        command
    }
}

/// The environment that points `verge-cloud` at a store on loopback, and at nothing else.
pub(crate) fn settings_for(endpoint: &str) -> [(&'static str, String); 6] {
    [
        ("AWS_ENDPOINT_URL", endpoint.to_owned()),
        ("AWS_ENDPOINT_URL_S3", endpoint.to_owned()),
        ("NO_PROXY", "127.0.0.1".to_owned()),
        ("AWS_REGION", "us-east-1".to_owned()),
        ("AWS_ACCESS_KEY_ID", "key".to_owned()),
        ("AWS_SECRET_ACCESS_KEY", "secret".to_owned()),
    ]
}

#[test]
fn a_backup_goes_to_a_bucket_and_back() {
    let site = Site::new();
    let bucket = Bucket::new();
    let mut node = site.node("kept").started();
    let mut subscriber = Client::v5("subscriber");
    subscriber.connect(node.mqtt);
    subscriber.subscribe("kept", QoS::AtLeastOnce);
    subscriber.disconnect();
    let mut publisher = Client::v5("publisher");
    publisher.connect(node.mqtt);
    let mut rng = SmallRng::seed_from_u64(4);
    let texts: Vec<String> =
        (0..60).map(|_| Alphanumeric.sample_string(&mut rng, 250_000)).collect();
    for text in &texts {
        publisher.publish("kept", text, QoS::AtLeastOnce);
        publisher.settle();
    }
    let text = |name: &str| site.path(name).display().to_string();
    node.ctl(["backup", &text("backup")]);
    let manifest =
        fs::read(site.path("backup/verge-backup.json")).expect("a backup has a manifest");
    let manifest: Value = serde_json::from_slice(&manifest).expect("JSON");
    let mut sizes =
        manifest["files"].as_array().expect("files").iter().map(|f| f["bytes"].as_u64());
    assert!(sizes.any(|bytes| bytes > Some(PART_BYTES)), "one goes in parts: {manifest}");

    let cloud = |args: [&str; 4]| bucket.reached_by(site.verge_cloud(args));
    let url = "s3://vehicles/backups/nightly";
    let said = output_of(&mut cloud(["backup", "put", &text("backup"), url]));
    assert!(said.contains("node 'kept'"), "{said}");
    let again = refusal_of(&mut cloud(["backup", "put", &text("backup"), url]), 2);
    assert!(again.contains("a backup is there already"), "{again}");
    let nowhere = refusal_of(&mut cloud(["backup", "put", &text("backup"), "s3://none/x"]), 2);
    assert!(nowhere.contains("s3://none/x") && nowhere.contains("NoSuchBucket"), "{nowhere}");
    let missing = refusal_of(&mut cloud(["backup", "get", "s3://vehicles/x", &text("y")]), 2);
    assert!(missing.contains("there is no backup there"), "{missing}");
    output_of(&mut cloud(["backup", "get", url, &text("fetched")]));

    node.kill();
    fs::rename(site.path("kept.data"), site.path("lost")).expect("a directory can be renamed");
    output_of(&mut site.verge(["restore", &text("fetched"), "--data-dir", &text("kept.data")]));
    let restored = site.node("kept").started();
    assert!(subscriber.connect(restored.mqtt), "the session is there");
    for text in &texts {
        assert!(subscriber.next().payload == text.as_bytes(), "every message, whole, in order");
    }
    restored.balances();
}

#[test]
fn the_tables_of_a_cloud_tier_may_be_in_a_bucket() {
    let site = Site::new();
    let bucket = Bucket::new();
    let lake = "s3://vehicles/lake";
    let node = site.mesh_node("origin", "rsu", &[]).with(["uplink.select=v2x/#"]).started();
    let mut cloud = site.cloud_with("cloud", lake, &[&node]).with(["lake.commit_interval=100ms"]);
    for (name, value) in &bucket.settings {
        cloud = cloud.env(name, value);
    }
    cloud.start();
    let mut vehicle = Client::v5("vehicle");
    vehicle.connect(node.mqtt);
    let mut number = 0;
    // Killed with commits under way, it goes on where the table says.
    for _ in 0..3 {
        for _ in 0..200 {
            number += 1;
            vehicle.publish("v2x/cam", &json!({ "n": number }).to_string(), QoS::AtLeastOnce);
        }
        vehicle.settle();
        cloud.kill();
        cloud.start();
    }
    until("the outbox is empty", || node.get("/api/v1/ledger")["uplink"]["pending"] == 0);
    let query = |lake: &str, sql: &str| {
        bucket.reached_by(site.verge_cloud(["query", sql, "--lake", lake, "--format", "csv"]))
    };
    let sql = "SELECT count(*), count(DISTINCT seq), count(DISTINCT json) FROM messages";
    let said = output_of(&mut query(lake, sql));
    assert_eq!(said.lines().nth(1), Some("600,600,600"), "{said}");
    let nowhere = refusal_of(&mut query("s3://none/lake", "SELECT 1"), 2);
    assert!(nowhere.contains("lake 's3://none/lake'"), "{nowhere}");
}

#[test]
fn a_store_that_ignores_conditional_puts_is_refused() {
    let site = Site::new();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let endpoint = format!("http://{}", listener.local_addr().expect("it listens"));
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let _ = accept_anything(&stream);
        }
    });
    let mut cloud = site.cloud_with("cloud", "s3://vehicles/lake", &[]);
    for (name, value) in settings_for(&endpoint) {
        cloud = cloud.env(name, value);
    }
    let said = cloud.refuses_to_start();
    assert!(said.contains("s3://vehicles/lake") && said.contains("ignores conditional"), "{said}");
}

#[test]
fn a_backup_is_not_put_where_nothing_is_kept() {
    let site = Site::new();
    let node = site.node("kept").started();
    let backup = site.path("backup").display().to_string();
    node.ctl(["backup", &backup]);
    let said = refusal_of(&mut site.verge_cloud(["backup", "put", &backup, "memory:///a"]), 2);
    assert!(said.contains("'memory:///a' is not a backup location"), "{said}");
}

/// An imitation of a store without conditional puts: it answers one request with success.
fn accept_anything(mut stream: &TcpStream) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let mut length = 0_usize;
    loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        let line = line.trim().to_ascii_lowercase();
        if line.is_empty() {
            break;
        }
        if let Some(value) = line.strip_prefix("content-length:") {
            length = value.trim().parse().map_err(io::Error::other)?;
        }
    }
    reader.read_exact(&mut vec![0; length])?;
    stream.write_all(
        b"HTTP/1.1 200 OK\r\nETag: \"1\"\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
    )
}
