//! Client certificates of an OpenSSL authority: lists from a file and a URL, OCSP, and expiry.

use std::fs;
use std::process::Command;

use super::write;
use crate::certificates::Certificates;
use crate::node::Node;
use crate::ports;
use crate::programs::{Running, installed, output_of, run};
use crate::site::Site;
use crate::time::until;
use crate::web;

const SCHEMES: [&str; 3] = ["tls", "wss", "quic"];

/// An authority as `openssl ca` keeps one, and a node's listeners. Its lists are of version 1.
struct Authority<'a> {
    site: &'a Site,
    server: Certificates,
    urls: [String; 3],
}

impl<'a> Authority<'a> {
    fn new(site: &'a Site) -> Self {
        let server = Certificates::of(site, &["127.0.0.1"]);
        let urls = SCHEMES.map(|scheme| format!("{scheme}://{}", ports::free()));
        let this = Self { site, server, urls };
        let config = "[ca]\ndefault_ca = fleet\n[fleet]\ndatabase = index.txt\nnew_certs_dir = .\n\
            certificate = fleet.pem\nprivate_key = fleet.key\nrand_serial = yes\n\
            default_md = sha256\ndefault_days = 9\ndefault_crl_days = 9\npolicy = any\n\
            copy_extensions = copy\n[any]\ncommonName = supplied\n";
        write(site, "openssl.cnf", config);
        write(site, "index.txt", "");
        output_of(&mut this.request("fleet", "-x509"));
        this.publish();
        this
    }

    fn openssl(&self, words: &str) -> Command {
        let mut command = installed("openssl");
        command.args(words.split_whitespace()).current_dir(self.site.path(""));
        command
    }

    fn request(&self, name: &str, more: &str) -> Command {
        self.openssl(&format!(
            "req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} \
             -keyout {name}.key -out {name}.pem {more}"
        ))
    }

    fn ca(&self, words: &str) {
        output_of(&mut self.openssl(&format!("ca -config openssl.cnf -batch -notext {words}")));
    }

    /// Without extensions in `request`, OpenSSL before 3.2 issues a version 1 certificate.
    fn issue(&self, name: &str, request: &str, issuing: &str) {
        output_of(&mut self.request(name, request));
        self.ca(&format!("-in {name}.pem -out {name}.crt {issuing}"));
    }

    fn revoke(&self, name: &str) {
        self.ca(&format!("-revoke {name}.crt"));
        self.publish();
    }

    fn publish(&self) {
        self.ca("-gencrl -out new.crl");
        fs::rename(self.site.path("new.crl"), self.site.path("fleet.crl")).unwrap();
    }

    fn node(&self) -> Node {
        let mut node = self.server.given_to(self.site.node("revoking"));
        for url in &self.urls {
            node.args(["--listen", url]);
        }
        node.with(["tls.client_ca=fleet.pem", "tls.client_certificate=required"])
    }

    fn client(&self, verb: &str, name: &str, url: &str) -> Command {
        let mut command = self.site.verge([verb, "--url", url, "--ca", &self.server.authority]);
        command.args(["--cert", &format!("{name}.crt"), "--key", &format!("{name}.key")]);
        command.args(["-t", "t", "-q", "1"]);
        command
    }

    /// Whether the client is admitted, which must be the same over every transport.
    fn is_admitted(&self, name: &str) -> bool {
        let over =
            |url: &String| run(self.client("pub", name, url).args(["-m", ""])).status.success();
        let [tls, wss, quic] = self.urls.each_ref().map(over);
        assert!(tls == wss && wss == quic, "{name}: {tls} {wss} {quic}");
        tls
    }

    /// Connects `car` over every transport and `van` once. `then` must end only the first three.
    fn only_the_car_is_cut_off(&self, node: &Node, then: impl FnOnce()) {
        let _cars =
            self.urls.each_ref().map(|url| Running::spawn(&mut self.client("sub", "car", url)));
        let _van = Running::spawn(&mut self.client("sub", "van", &self.urls[0]));
        until("all are connected", || node.list("clients").len() == 4);
        then();
        until("the car is disconnected", || node.list("clients").len() == 1);
        assert!(!self.is_admitted("car") && self.is_admitted("van"));
    }
}

fn with_car_and_van(site: &Site) -> Authority<'_> {
    let authority = Authority::new(site);
    authority.issue("car", "", "");
    authority.issue("van", "-addext subjectAltName=URI:urn:vin:1", "");
    authority
}

#[test]
fn a_changed_list_ends_connections_over_every_transport() {
    let site = Site::new();
    let authority = with_car_and_van(&site);
    let node = authority.node().with(["tls.client_crl=fleet.crl"]).started();
    authority.only_the_car_is_cut_off(&node, || authority.revoke("car"));
    assert!(node.log().contains("revoked"), "the log gives the cause");
    write(&site, "fleet.crl", "");
    assert!(node.ctl_refuses(["reload"]).contains("fleet.crl"));
    assert!(!authority.is_admitted("car"));
}

#[test]
fn a_list_is_downloaded_and_kept_for_a_start_without_its_server() {
    let site = Site::new();
    let authority = with_car_and_van(&site);
    let list = site.path("fleet.crl");
    let server = web::serve(move |_, _| fs::read(&list).map_or((404, Vec::new()), |it| (200, it)));
    let url = format!("revocation.client_crl_urls=http://{server}/fleet.crl");
    let mut node = authority.node().with([&url, "revocation.refresh=1s"]).started();
    authority.only_the_car_is_cut_off(&node, || authority.revoke("car"));
    fs::remove_file(site.path("fleet.crl")).unwrap();
    node.kill();
    node.start();
    assert!(!authority.is_admitted("car") && authority.is_admitted("van"));
}

#[test]
fn an_ocsp_responder_is_asked_again_about_open_connections() {
    let site = Site::new();
    let authority = with_car_and_van(&site);
    authority.issue("late", "", "");
    // `openssl ocsp -port` would listen on every address, so each request gets a process.
    let (dir, turn) = (site.path(""), std::sync::Mutex::new(()));
    let responder = web::serve(move |_, request| {
        let _turn = turn.lock();
        let options = "ocsp -index index.txt -CA fleet.pem -rsigner fleet.pem -rkey fleet.key \
                       -ndays 1 -reqin request.der -respout -";
        if fs::write(dir.join("request.der"), request).is_err() || dir.join("down").exists() {
            return (503, Vec::new());
        }
        (200, run(installed("openssl").args(options.split_whitespace()).current_dir(&dir)).stdout)
    });
    let url = format!("revocation.ocsp_url=http://{responder}");
    let node =
        authority.node().with(["revocation.ocsp=hard", &url, "revocation.refresh=1s"]).started();
    authority.only_the_car_is_cut_off(&node, || authority.revoke("car"));
    let index = fs::read_to_string(site.path("index.txt")).unwrap();
    authority.ca("-revoke van.crt -crl_hold holdInstructionReject");
    let is_admitted = || {
        run(authority.client("pub", "van", &authority.urls[0]).args(["-m", ""])).status.success()
    };
    until("the hold applies", || !is_admitted());
    write(&site, "index.txt", &index);
    until("the hold has ended", is_admitted);
    write(&site, "down", "");
    assert!(authority.is_admitted("van"), "its answer is cached");
    assert!(!authority.is_admitted("late") && !authority.is_admitted("car"));
}

#[test]
fn a_certificate_that_expires_ends_its_connections() {
    let site = Site::new();
    let authority = Authority::new(&site);
    authority.issue("van", "", "");
    let node = authority.node().started();
    let end = output_of(installed("date").args(["-u", "-d", "8 seconds", "+%y%m%d%H%M%SZ"]));
    authority.issue("car", "", &format!("-enddate {end}"));
    authority.only_the_car_is_cut_off(&node, || {});
}

#[test]
fn a_subject_alternative_name_identifies_a_client() {
    let site = Site::new();
    let authority = with_car_and_van(&site);
    let mut node = authority.node().with(["auth.allow_anonymous=never"]);
    let chain = "[[auth.chain]]\ntype = 'certificate'\nfield = 'san_uri'\n";
    node.args(["--config", &site.configure("revoking", chain)]);
    node.start();
    assert!(!authority.is_admitted("car"), "it has no such name");
    let _van = Running::spawn(authority.client("sub", "van", &authority.urls[0]).args(["-i", "v"]));
    until("the van is connected", || !node.list("clients").is_empty());
    assert_eq!(node.list("clients")[0]["client"], "urn:vin:1/v");
}
