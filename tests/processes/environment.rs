//! Commands work in environments that differ from a developer's.

use std::ffi::OsStr;
use std::io::ErrorKind;
use std::net::TcpListener;
use std::os::unix::ffi::OsStrExt;

use crate::programs::{output_of, refusal_of};
use crate::site::Site;

#[test]
fn requests_to_loopback_bypass_the_proxy_of_the_environment() {
    let site = Site::new();
    let node = site.node("local").started();
    // Stands in for a proxy, and never answers.
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    proxy.set_nonblocking(true).unwrap();
    let url = format!("http://{}", proxy.local_addr().unwrap());
    for name in ["http_proxy", "HTTPS_PROXY", "ALL_PROXY"] {
        let mut ctl = site.verge(["ctl", "--admin", &node.admin.to_string(), "clients"]);
        ctl.env(name, &url).env_remove("no_proxy").env_remove("NO_PROXY");
        assert!(output_of(&mut ctl).starts_with("CLIENT"), "{name}");
    }
    assert_eq!(proxy.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}

#[test]
fn a_backup_path_that_is_not_utf_8_is_refused_in_one_line() {
    let site = Site::new();
    let node = site.node("local").started();
    let mut backup = site.verge(["backup", "--admin", &node.admin.to_string()]);
    let said = refusal_of(backup.arg(OsStr::from_bytes(b"M\xfcller")), 2);
    assert!(said.contains("must be valid UTF-8"), "{said}");
}
