//! Certificate and key files as OpenSSL and editors write them, at listeners, mesh and clients.

use std::fs;
use std::path::Path;

use crate::certificates::Certificates;
use crate::node::Node;
use crate::ports;
use crate::programs::{installed, output_of, refusal_of, run};
use crate::site::Site;
use crate::time::until;

const EXPIRY: &str = "verge_certificate_expiry_timestamp_seconds";

#[test]
fn listeners_and_clients_read_windows_files_der_and_encrypted_keys() {
    let site = Site::new();
    let server = Certificates::of(&site, &["localhost", "127.0.0.1"]);
    let car = Certificates::of_client(&site, "car");
    let passphrase = write(&site, "passphrase", b"secret\r\n");
    // The authority comes first, and the key is in the same file.
    let key = encrypted(&site, &server.key, "ec", "server.enc");
    let all = [&server.authority, &server.cert, &key, &server.cert].map(|file| read(file));
    let all = write(&site, "all.pem", &as_powershell_writes(&all.concat()));
    let ca = der(&site, &server.authority, "ca.der");
    let urls = ["tls", "quic", "wss"].map(|scheme| format!("{scheme}://{}", ports::free()));
    let mut node = site.node("files").with([
        &format!("tls.cert={all}"),
        &format!("tls.key={all}"),
        &format!("tls.key_passphrase_file={passphrase}"),
        &format!("tls.client_ca={ca}"),
        "tls.client_certificate=required",
    ]);
    for url in &urls {
        node.args(["--listen", url]);
    }
    node.start();

    let cert = der(&site, &car.cert, "car.der");
    let key = encrypted(&site, &car.key, "pkey", "car.enc");
    let publish = |url: &str| {
        let mut command = site.verge(["pub", "--url", url, "-t", "t", "-m", "x", "-q", "1"]);
        command.args(["--ca", &ca, "--cert", &cert, "--key", &key]);
        command
    };
    for url in &urls {
        output_of(publish(url).args(["--key-passphrase-file", &passphrase]));
    }
    let said = refusal_of(&mut publish(&urls[0]), 2);
    assert!(said.contains("--key: ") && said.contains("set --key-passphrase-file"), "{said}");
}

#[test]
fn a_version_1_server_certificate_serves_mosquitto_and_verge() {
    let site = Site::new();
    let (ca, port) = (fixture("rsa.crt"), ports::free().port().to_string());
    let files = Certificates {
        cert: fixture("version1.crt"),
        key: fixture("sec1.key"),
        authority: ca.clone(),
    };
    let mut node = files.given_to(site.node("old"));
    let url = format!("tls://localhost:{port}");
    node.args(["--listen", &url]);
    node.start();
    let message = ["-t", "t", "-m", "x", "-q", "1"];
    let mut mosquitto = installed("mosquitto_pub");
    output_of(mosquitto.args(["-h", "localhost", "-p", &port, "--cafile", &ca]).args(message));
    output_of(site.verge(["pub", "--url", &url, "--ca", &ca]).args(message));
    output_of(site.verge(["pub", "--url", &url, "--insecure"]).args(message));
    let other = fixture("ec.crt");
    assert!(
        !run(site.verge(["pub", "--url", &url, "--ca", &other]).args(message)).status.success()
    );
}

#[test]
fn a_node_refuses_an_unusable_file_in_one_line() {
    let site = Site::new();
    for (cert, key, setting, file, cause) in [
        ("bundle.p12", "sec1.key", "tls.cert", "bundle.p12", "openssl pkcs12"),
        ("sec1.key", "ec.crt", "tls.cert", "sec1.key", "swapped"),
        ("ec.crt", "pbes2.key", "tls.key", "pbes2.key", "set tls.key_passphrase_file"),
        ("ec.crt", "p521.key", "tls.key", "p521.key", "P-521"),
        ("ec.crt", "pkcs1.key", "tls.key", "pkcs1.key", "does not match"),
    ] {
        let files =
            Certificates { cert: fixture(cert), key: fixture(key), authority: String::new() };
        let mut node = files.given_to(site.node("refusing"));
        node.args(["--listen", &format!("tls://{}", ports::free())]);
        let said = node.refuses_to_start();
        let names = format!("{setting}: {}: ", fixture(file));
        assert!(said.contains(&names) && said.contains(cause), "{said}");
    }
}

#[test]
fn a_listener_certificate_near_its_end_is_logged_and_exported() {
    let site = Site::new();
    let lasting = Certificates::of(&site, &["localhost"]);
    let short = issue(&site, "server", "short.example", "2");
    let mut node = short.given_to(site.node("expiring"));
    node.args(["--listen", &format!("tls://{}", ports::free())]);
    node.start();
    until("the start warns", || warnings(&node) == 1);
    node.ctl(["reload"]);
    until("the reload warns", || warnings(&node) == 2);

    let before = node.metric(EXPIRY, "setting=\"tls.cert\"");
    fs::copy(&lasting.cert, &short.cert).unwrap();
    fs::copy(&lasting.key, &short.key).unwrap();
    node.ctl(["reload"]);
    let gained = node.metric(EXPIRY, "setting=\"tls.cert\"") - before;
    assert_eq!((gained + 43_200) / 86_400, 397 - 2, "days between the two expiries");
    assert_eq!(warnings(&node), 2);
}

#[test]
fn node_and_cloud_link_with_encrypted_keys_and_report_their_expiry() {
    let site = Site::new();
    // This makes the authority.
    Certificates::of(&site, &["localhost"]);
    let passphrase = write(&site, "passphrase", b"secret");
    let certified = |node: Node| {
        let files = issue(&site, "node", &node.name, "2");
        let key = encrypted(&site, &files.key, "pkey", &format!("{}.enc", node.name));
        let cert = der(&site, &files.cert, &format!("{}.der", node.name));
        let settings = [
            "mesh.dev=false",
            &format!("mesh.cert={cert}"),
            &format!("mesh.key={key}"),
            &format!("mesh.key_passphrase_file={passphrase}"),
            &format!("mesh.ca={}", files.authority),
        ];
        node.with(settings).started()
    };
    let rsu = certified(site.mesh_node("rsu-1", "rsu", &[]));
    let cloud = certified(site.cloud("cloud", &[&rsu]));
    until("they are linked", || {
        let members = rsu.list("members");
        members.iter().any(|member| member["node_id"] == "cloud" && member["linked"] == true)
    });
    for node in [&rsu, &cloud] {
        until("the start warns", || warnings(node) == 1);
        let own = node.metric(EXPIRY, "setting=\"mesh.cert\"");
        assert!(0 < own && own < node.metric(EXPIRY, "setting=\"mesh.ca\""), "{}", node.name);
    }
}

fn warnings(node: &Node) -> usize {
    node.log().matches("certificate expires soon").count()
}

/// A certificate of the site's authority that is valid for some days.
fn issue(site: &Site, kind: &str, name: &str, days: &str) -> Certificates {
    let (ca, out) = (path(site, "ca"), path(site, "short"));
    output_of(
        &mut site.verge(["pki", "issue", kind, name, "--days", days, "--ca", &ca, "--out", &out]),
    );
    Certificates {
        cert: format!("{out}/{name}.pem"),
        key: format!("{out}/{name}.key"),
        authority: format!("{out}/ca.pem"),
    }
}

/// Encrypts a key: `openssl pkey` writes PKCS #8, and `openssl ec` the legacy form.
fn encrypted(site: &Site, key: &str, command: &str, name: &str) -> String {
    let out = path(site, name);
    let args = [command, "-in", key, "-aes256", "-passout", "pass:secret", "-out", &out];
    output_of(installed("openssl").args(args));
    out
}

fn der(site: &Site, cert: &str, name: &str) -> String {
    let out = path(site, name);
    output_of(installed("openssl").args(["x509", "-in", cert, "-outform", "DER", "-out", &out]));
    out
}

/// UTF-16 with a byte order mark and CRLF.
fn as_powershell_writes(text: &str) -> Vec<u8> {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn fixture(name: &str) -> String {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../mesh/src/pem/testdata");
    let file = dir.join(name).canonicalize().expect("a fixture exists");
    file.display().to_string()
}

fn path(site: &Site, name: &str) -> String {
    site.path(name).display().to_string()
}

fn read(file: &str) -> String {
    fs::read_to_string(file).expect("a file can be read")
}

fn write(site: &Site, name: &str, content: &[u8]) -> String {
    fs::write(site.path(name), content).expect("a file can be written");
    path(site, name)
}
