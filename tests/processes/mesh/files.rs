//! Files for updates, with curl against real nodes.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::FileExt as _;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;

use crate::certificates::Certificates;
use crate::faults::full::Mount;
use crate::node::{Node, linked};
use crate::programs::{installed, output_of, run};
use crate::site::Site;
use crate::time::{millis, pause, until};

const LISTEN: &str = "files.listen=127.0.0.1:0";
const ISSUERS: &str = "settings.issuers=head";
const SIZE: usize = 3_000_001;

#[test]
fn a_file_crosses_the_backhaul_once_resumes_at_the_next_unit_and_outlasts_its_origin() {
    let site = Site::new();
    let [head, mut a, b] = mesh(&site, LISTEN);
    let (hash, content) = add(&site, &head, "update.bin");
    let at_a = url(&a, &hash);
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| assert!(curl(&[&at_a]).1 == content));
        }
    });
    assert_eq!(a.metric("verge_files_fetched_bytes_total", ""), SIZE as u64 + 12 * 36);

    let partial = site.path("partial").display().to_string();
    assert_eq!(curl(&["-r", "0-1999999", "-o", &partial, &at_a]).0, 206);
    assert_eq!(curl(&["-C", "-", "-o", &partial, &url(&b, &hash)]).0, 206);
    assert!(fs::read(&partial).unwrap() == content);
    assert_eq!(a.get(&format!("/api/v1/files/{hash}"))["nodes"]["b"]["percent"], 38);

    let unknown =
        ["--noproxy", "*", "-A", "libcurl-agent/1.0", "-C", "9", &url(&a, &"0".repeat(64))];
    assert_eq!(run(installed("curl").args(unknown)).status.code(), Some(18), "a partial file");

    let (other, _) = add(&site, &head, "other.bin");
    assert!(a.ctl_refuses(["files", "add", &partial]).contains("use head"));
    drop(head);
    a.terminate();
    a.start();
    assert!(curl(&[&url(&a, &hash)]).1 == content);
    let resumed = ["--noproxy", "*", "-A", "libcurl-agent/1.0", "-C", "9", &url(&a, &other)];
    assert_eq!(run(installed("curl").args(resumed)).status.code(), Some(18), "a partial file");
    assert_eq!([other, "0".repeat(64)].map(|it| curl(&[&url(&a, &it)]).0), [503, 503]);
}

#[test]
fn ranges_are_answered_as_rauc_and_swupdate_ask_for_them() {
    let site = Site::new();
    let node = site.node("one").with([LISTEN]).started();
    let (hash, content) = add(&site, &node, "update.bin");
    let at = url(&node, &hash) + "/update.raucb";
    let text =
        |args: &[&str]| String::from_utf8_lossy(&curl(&[args, &[&at]].concat()).1).into_owned();
    assert!(text(&["-I"]).contains(&format!("Content-Length: {SIZE}\r\n")));
    assert!(text(&["-ir", "0-3"]).contains(&format!("Content-Range: bytes 0-3/{SIZE}\r\n")));
    assert_eq!(curl(&["-r", "262140-262149", &at]), (206, content[262_140..262_150].to_vec()));
    let (boundary, mut expected) = (&hash[..32], Vec::new());
    for (first, last) in [(5, 9), (20, 21), (SIZE - 2, SIZE - 1)] {
        let head = format!(
            "Content-Type: application/octet-stream\r\nContent-Range: bytes {first}-{last}/{SIZE}"
        );
        expected.extend(
            [format!("\r\n--{boundary}\r\n{head}\r\n\r\n").as_bytes(), &content[first..=last]]
                .concat(),
        );
    }
    expected.extend(format!("\r\n--{boundary}--\r\n").bytes());
    assert_eq!(curl(&["-r", "5-9,20-21,-2", &at]), (206, expected));
    assert_eq!(curl(&["-r", &format!("{SIZE}-"), &at]).0, 416);
    assert_eq!(curl(&["-r", "0-3", "-H", "If-Range: \"other\"", &at]).0, 200);
    assert_eq!(curl(&["-H", &format!("If-None-Match: \"{hash}\""), &at]).0, 304);
    node.ctl(["files", "delete", &hash]);
    assert_eq!(curl(&[&at]).0, 404);
    assert!(!site.path(&format!("one.data/files/original-{hash}")).exists());
}

#[test]
fn a_region_prefetches_and_damage_is_repaired_from_other_nodes() {
    let site = Site::new();
    let [head, a, b] = mesh(&site, "node.region=south");
    let (hash, content) = add(&site, &head, "update.bin");
    assert!(head.ctl_refuses(["files", "set", &hash, "--prefetch", "suoth"]).contains("suoth"));
    head.ctl(["files", "set", &hash, "--prefetch", "south"]);
    let last = site.path(&format!("b.data/files/cache/{hash}/11"));
    until("the region has it", || {
        head.list("files")[0]["nodes"]["b"]["percent"] == 100 && last.exists()
    });
    assert_eq!(a.metric("verge_files_cache_bytes", ""), 0);
    assert!(curl(&[&url(&b, &hash)]).1 == content);
    for path in [last, site.path(&format!("head.data/files/original-{hash}"))] {
        fs::File::options().write(true).open(path).unwrap().write_all_at(b"rot", 99).unwrap();
    }
    assert!([&b, &a].iter().all(|node| curl(&[&url(node, &hash)]).1 == content));
    assert_eq!([head, a, b].map(|it| it.metric("verge_files_damaged_chunks_total", "")), [1, 0, 1]);
}

#[test]
fn the_cache_keeps_its_bound_and_stays_above_the_store_s_reserve() {
    let site = Site::new();
    let [head, mut a, b] = mesh(&site, "files.cache_bytes_max=1MiB");
    let (hash, content) = add(&site, &head, "update.bin");
    assert!([&a, &b].iter().all(|node| curl(&[&url(node, &hash)]).1 == content));
    let chunks = |node| {
        fs::read_dir(site.path(&format!("{node}.data/files/cache/{hash}")))
            .map_or(0, Iterator::count)
    };
    assert_eq!([chunks("a"), chunks("b")], [13, 5]);
    a.terminate();
    a.args(["--set", "storage.reserve_bytes=900TB"]);
    a.spawn();
    until("the cache has made room", || chunks("a") == 0);
}

#[test]
fn the_cache_gives_way_to_an_upload() {
    let site = Site::new();
    let Some(_disk) = Mount::tmpfs(&site, "second", 64) else { return };
    let settings = ["settings.issuers=head,second", "storage.reserve_bytes=8MiB"];
    let head = site.mesh_node("head", "regional", &[]).with(settings).started();
    let second = site.mesh_node("second", "regional", &[&head]).with(settings).started();
    linked(&[&head, &second]);
    let [first, fitting, excessive] = [28, 27, 64].map(|megabytes: usize| {
        let path = site.path(&megabytes.to_string()).display().to_string();
        fs::write(&path, vec![7; megabytes << 20]).unwrap();
        path
    });
    head.ctl(["files", "add", &first]);
    until("it is cached", || second.metric("verge_files_cache_bytes", "") >= 28 << 20);
    second.ctl(["files", "add", &fitting]);
    assert!(second.ctl_refuses(["files", "add", &excessive]).contains("too little disk space"));
    assert_eq!(second.status("/readyz"), Some(200));
}

#[test]
fn a_backup_has_copies_of_the_originals() {
    let site = Site::new();
    let mut node = site.node("one").with([LISTEN]).started();
    let (hash, content) = add(&site, &node, "update.bin");
    let [backup, data] = ["backup", "one.data"].map(|it| site.path(it).display().to_string());
    output_of(&mut site.verge(["backup", &backup, "--admin", &node.admin.to_string()]));
    node.kill();
    fs::write(format!("{data}/files/original-{hash}"), "rot").unwrap();
    fs::remove_dir_all(&data).unwrap();
    output_of(&mut site.verge(["restore", &backup, "--data-dir", &data]));
    node.start();
    assert!(curl(&[&url(&node, &hash)]).1 == content);
    for damage in [|it: String| fs::write(it, "rot"), fs::remove_file] {
        damage(format!("{data}/files/original-{hash}")).unwrap();
        let second = run(&mut site.verge([
            "backup",
            &format!("{backup}2"),
            "--admin",
            &node.admin.to_string(),
        ]));
        assert!(
            !second.status.success() && String::from_utf8_lossy(&second.stderr).contains(&hash)
        );
    }
    assert_eq!(curl(&[&url(&node, &hash)]).0, 503);
    assert!(node.list("files")[0]["nodes"]["one"].is_null());
}

#[test]
#[ignore = "slow: make soak"]
fn a_reader_that_pauses_keeps_its_connection_until_the_place_is_needed() {
    let site = Site::new();
    let nodes = [("roomy", 16), ("full", 1)].map(|(name, places)| {
        site.node(name).with([LISTEN, &format!("files.connections_max={places}")]).started()
    });
    let paused = nodes.each_ref().map(|node| {
        let (hash, content) = add(&site, node, "update.bin");
        let at = url(node, &hash);
        let mut socket = TcpStream::connect(at.split('/').nth(2).unwrap()).unwrap();
        write!(socket, "GET /files/{hash} HTTP/1.0\r\n\r\n").unwrap();
        (socket, at, content)
    });
    pause(millis(45_000));
    let are_whole = paused.map(|(mut socket, at, content)| {
        assert!(curl(&["--max-time", "5", &at]).1 == content);
        let mut answer = Vec::new();
        socket.read_to_end(&mut answer).is_ok() && answer.ends_with(&content)
    });
    assert_eq!(are_whole, [true, false]);
}

#[test]
fn a_lost_original_is_fetched_again() {
    let site = Site::new();
    let [mut head, a, _b] = mesh(&site, LISTEN);
    let (hash, content) = add(&site, &head, "update.bin");
    assert!(curl(&[&url(&a, &hash)]).1 == content);
    head.terminate();
    fs::remove_dir_all(site.path("head.data/files")).unwrap();
    head.start();
    let original = site.path(&format!("head.data/files/original-{hash}"));
    until("it is whole", || fs::read(&original).is_ok_and(|it| it.starts_with(&content)));
}

#[test]
fn security_a_vehicle_downloads_by_https_what_its_password_or_certificate_permits() {
    let site = Site::new();
    let (server, truck) =
        (Certificates::of(&site, &["127.0.0.1"]), Certificates::of_client(&site, "truck"));
    let [ca, cert, key, acl] =
        [truck.authority, truck.cert, truck.key, site.path("acl").display().to_string()];
    fs::write(&acl, "pattern read $files/%u/#\n").unwrap();
    let toml = format!(
        "[auth]\nallow_anonymous = false\nchain = [{{type = 'certificate'}}, {{type = 'builtin'}}]\n\
         [authz]\nacl_file = '{acl}'\n[tls]\nclient_ca = '{ca}'\nclient_certificate = 'optional'\n"
    );
    let mut node = server.given_to(site.node("one").with([LISTEN, "files.tls=true"]));
    node.args(["--config", &site.configure("one", &toml)]);
    node.start();
    node.post("/api/v1/users", &json!({"user_id": "car", "password": "right"}));
    let urls = ["car/1.bin", "truck/1.bin"].map(|name| url(&node, &add(&site, &node, name).0));
    let statuses =
        |args: &[&str]| urls.each_ref().map(|it| curl(&[args, &["--cacert", &ca, it]].concat()).0);
    assert_eq!(statuses(&["-u", "car:right"]), [200, 403]);
    assert_eq!(statuses(&["--cert", &cert, "--key", &key]), [403, 200]);
    assert_eq!([statuses(&[]), statuses(&["-u", "car:wrong"])], [[401; 2]; 2]);
    site.configure("one", &toml.replace("optional", "required"));
    node.ctl(["reload"]);
    assert!(
        !run(installed("curl").args(["--noproxy", "*", "--cacert", &ca, &urls[0]]))
            .status
            .success()
    );
    site.configure("one", &toml);
    node.ctl(["reload"]);
    node.post("/api/v1/bans", &json!({"as": "clientid", "who": "truck"}));
    assert_eq!(statuses(&["--cert", &cert, "--key", &key]), [403; 2]);
    node.post("/api/v1/bans", &json!({"as": "username", "who": "car"}));
    assert_eq!(statuses(&["-u", "car:right"]), [403; 2]);
}

#[test]
fn security_a_download_bypasses_no_listener_s_rule_and_no_proxy() {
    let site = Site::new();
    let (second, acl) = (format!("tcp://{}", crate::ports::free()), site.path("acl.toml"));
    fs::write(&acl, format!("[[rules]]\npermission = 'deny'\naction = 'all'\nlistener = '{second}'\ntopic = '$files/secret'")).unwrap();
    let mut node = site.node("one").with([
        LISTEN,
        "authz.no_match=allow",
        &format!("authz.acl_file={}", acl.display()),
    ]);
    node.args(["--listen", &second]);
    node.start();
    let [open, secret] = ["open", "secret"].map(|name| url(&node, &add(&site, &node, name).0));
    assert_eq!([curl(&[&open]).0, curl(&[&secret]).0], [200, 401]);
    assert_eq!(curl(&["-H", "X-Forwarded-For: 192.0.2.1", &open]).0, 401);
    let toml = format!(
        "files.listen = '127.0.0.1:0'\nlisteners = [{{url = '{second}', proxy_protocol = true}}]"
    );
    let checked = run(&mut site.verge(["check", "--config", &site.configure("proxied", &toml)]));
    assert!(String::from_utf8_lossy(&checked.stderr).contains("bypass the proxy"));
}

#[test]
fn security_two_tenants_have_one_file_each_by_its_own_name() {
    let (site, mqtt) = (Site::new(), crate::ports::free());
    let toml = format!(
        "things.enabled = true\nfiles.listen = '127.0.0.1:0'\nauth.chain = [{{type = 'builtin'}}]\n\
         listeners = [{{url = 'tcp://{mqtt}', mountpoint = '${{username}}/'}}]"
    );
    let node = site.configured("one", mqtt, &toml).started();
    let tenants = ["north", "south", "west"];
    for user in tenants {
        node.post("/api/v1/users", &json!({"user_id": user, "password": "right"}));
    }
    let [hash, again] = ["north/modem.bin", "south/modem.bin"].map(|it| add(&site, &node, it).0);
    assert_eq!(hash, again);
    let get = |user| curl(&["-u", &format!("{user}:right"), &url(&node, &hash)]).0;
    assert_eq!(tenants.map(get), [200, 200, 403]);
    let job = |id: &str| json!({"id": id, "things": [format!("{id}/car")], "file": hash});
    assert_eq!(tenants.map(|it| node.send("POST", "/api/v1/jobs", &job(it))), [200, 200, 400]);
    assert_eq!(node.get("/api/v1/jobs/south/document")["file"]["name"], "south/modem.bin");
    add(&site, &node, "west/falcon.bin");
    for (other, name) in [("south", "modem.bin"), ("west", &hash)] {
        let (id, things) = (format!("with-{other}"), ["north/car".into(), format!("{other}/car")]);
        node.post("/api/v1/jobs", &json!({"id": id, "things": things, "file": hash}));
        assert_eq!(node.get(&format!("/api/v1/jobs/{id}/document"))["file"]["name"], name);
    }
    node.ctl(["files", "set", &hash, "--other-name", ""]);
    until("its name is gone", || tenants.map(get) == [200, 403, 403]);
}

/// The regional node has no listener for files. `of_b` is a setting of the second unit.
fn mesh(site: &Site, of_b: &str) -> [Node; 3] {
    let head = site.mesh_node("head", "regional", &[]).with([ISSUERS]).started();
    let [a, b] = [("a", LISTEN), ("b", of_b)].map(|(name, more)| {
        site.mesh_node(name, "rsu", &[&head]).with([ISSUERS, LISTEN, more]).started()
    });
    linked(&[&head, &a, &b]);
    [head, a, b]
}

/// Returns its hash and content.
fn add(site: &Site, node: &Node, name: &str) -> (String, Vec<u8>) {
    let (mut content, path) = (vec![0; SIZE], site.path("added").display().to_string());
    StdRng::seed_from_u64(name.len() as u64).fill(&mut content[..]);
    fs::write(&path, &content).expect("a file can be written");
    let hash = node.ctl(["files", "add", &path, "--name", name]).trim().to_owned();
    assert_eq!(output_of(installed("sha256sum").arg(&path))[..64], hash);
    (hash, content)
}

fn url(node: &Node, hash: &str) -> String {
    let line = node.ready_lines().pop().expect("the node is ready");
    let base = line.split(' ').find_map(|it| it.strip_prefix("files=")).expect("it serves files");
    format!("{base}/files/{hash}")
}

/// The status and the output.
fn curl(args: &[&str]) -> (u16, Vec<u8>) {
    let output = run(installed("curl")
        .args(["-sS", "--noproxy", "*", "-w", "%{stderr}%{http_code}"])
        .args(args));
    let said = String::from_utf8_lossy(&output.stderr);
    (said.parse().unwrap_or_else(|_| panic!("{said}")), output.stdout)
}
