//! Tables in a real S3-compatible store: SeaweedFS, started on loopback.

use std::fs;
use std::process::Stdio;

use serde_json::json;

use crate::buckets::settings_for;
use crate::lake::{BUSY_UPKEEP, COUNTS, interrupt_upkeep, origin, row_of};
use crate::node::agent;
use crate::ports;
use crate::programs::{Running, installed};
use crate::site::Site;
use crate::time::until;

const LAKE: &str = "s3://vehicles/lake";

#[test]
#[ignore = "needs SeaweedFS: make interop"]
fn rows_stay_exactly_once_in_seaweedfs_through_upkeep_and_kills() {
    let site = Site::new();
    let (_server, endpoint) = start_seaweedfs(&site);
    let settings = settings_for(&endpoint);
    let node = origin(&site).started();
    let mut cloud = site.cloud_with("cloud", LAKE, &[&node]).with(BUSY_UPKEEP);
    for (name, value) in &settings {
        cloud = cloud.env(name, value);
    }
    cloud.start();
    let published = interrupt_upkeep(&node, &mut cloud);
    let mut query = site.verge_cloud(["query", COUNTS, "--lake", LAKE, "--format", "csv"]);
    assert_eq!(row_of(query.envs(settings)), format!("{published},{published},{published}"));

    let said = cloud.env("AWS_SECRET_ACCESS_KEY", "wrong").refuses_to_start();
    assert!(said.contains(LAKE) && said.contains("SignatureDoesNotMatch"), "{said}");
}

#[test]
#[ignore = "needs SeaweedFS: make interop"]
fn a_standby_takes_over_by_leases_in_a_bucket() {
    let site = Site::new();
    let (_server, endpoint) = start_seaweedfs(&site);
    crate::rules::failover::a_standby_takes_over(&site, |name, node| {
        let cloud = site.cloud_with(name, LAKE, &[node]);
        settings_for(&endpoint).iter().fold(cloud, |cloud, (name, value)| cloud.env(name, value))
    });
}

/// A server with the bucket `vehicles` and the keys of [`settings_for`], and its endpoint.
fn start_seaweedfs(site: &Site) -> (Running, String) {
    let dir = site.path("weed");
    fs::create_dir(&dir).expect("a directory can be made");
    let identities = json!({"identities": [{
        "name": "verge",
        "credentials": [{"accessKey": "key", "secretKey": "secret"}],
        "actions": ["Admin", "Read", "Write", "List"],
    }]});
    fs::write(dir.join("s3.json"), identities.to_string()).expect("a file can be written");

    let (filer, s3) = (ports::free(), ports::free());
    let mut weed = installed("weed");
    weed.current_dir(&dir).env("HOME", &dir).env("TMPDIR", &dir);
    weed.args(["server", "-dir=.", "-ip=127.0.0.1", "-master.telemetry=false"]);
    weed.args(["-master.volumeSizeLimitMB=64", "-volume.max=100", "-filer.localSocket=f.sock"]);
    weed.args(["-s3", "-s3.port.iceberg=0", "-s3.localSocket=s.sock", "-s3.config=s3.json"]);
    for (part, addr) in
        [("master", ports::free()), ("volume", ports::free()), ("filer", filer), ("s3", s3)]
    {
        weed.arg(format!("-{part}.port={}", addr.port()));
        weed.arg(format!("-{part}.port.grpc={}", ports::free().port()));
    }
    weed.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let server = Running(weed.spawn().expect("weed can be started"));

    let endpoint = format!("http://{s3}");
    until("S3 answers", || agent().get(&endpoint).call().is_ok());
    // A bucket is a directory of the filer, which takes unsigned requests.
    let bucket = format!("http://{filer}/buckets/vehicles/");
    until("there is a bucket", || {
        agent().post(&bucket).send_empty().is_ok_and(|answer| answer.status().is_success())
    });
    // One of the first writes to a new server can stall for 20 s while it allocates volumes.
    for number in 0..3 {
        until("the bucket stores a file", || {
            let stored = agent().put(format!("{bucket}ready-{number}")).send("ready");
            stored.is_ok_and(|answer| answer.status().is_success())
        });
    }
    (server, endpoint)
}
