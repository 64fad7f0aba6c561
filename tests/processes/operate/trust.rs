//! Slips of an operator that would change whom the mesh trusts.

use super::desk::{applied, blank, shell, unit_with};
use crate::node::{Node, linked};
use crate::ports;
use crate::programs::{installed, output_of, refusal_of, run};
use crate::site::Site;
use crate::time::until;

/// A mesh of `verge init --vehicles` with one unit, and the vehicles `car-7` and `car-8`.
struct City {
    desk: Node,
    unit: Node,
    site: Site,
}

impl City {
    fn new() -> Self {
        let site = Site::new();
        let (mut desk, mesh) = (blank(&site, "desk"), ports::free());
        let init = ["init", "first", "--node-id", "desk", "--vehicles", "--advertise"];
        output_of(site.verge(init).arg(mesh.to_string()));
        desk.mesh = Some(mesh);
        desk.args(["--config", "first/verge.toml", "--set", "admin.api_keys="]);
        desk.replace_option("--listen", &format!("tls://{}", desk.mqtt));
        desk.start();
        let token = desk.ctl(["join-token", "rsu-1", "--host", "127.0.0.1"]);
        let mut unit = unit_with(&site, &desk, "rsu-1", &token);
        unit.replace_option("--listen", &format!("tls://{}", unit.mqtt));
        unit.start();
        linked(&[&desk, &unit]);
        for name in ["car-7", "car-8"] {
            shell(
                &site,
                &format!(
                    "openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
                     -subj /CN={name} -keyout {name}.key -out {name}.csr"
                ),
            );
            let request = format!("{name}.csr");
            output_of(&mut site.verge(["pki", "sign", &request, "--ca", "first/vehicle-ca"]));
        }
        Self { desk, unit, site }
    }

    fn serves(&self, name: &str) -> bool {
        let mut command = installed("mosquitto_pub");
        command.current_dir(self.site.path(""));
        command.args(["-h", "127.0.0.1", "-p", &self.unit.mqtt.port().to_string(), "-q", "1"]);
        command.args(["--cafile", "first/vehicle-ca/server-ca.pem", "-m", "1"]);
        command.args(["--cert", &format!("{name}.pem"), "--key", &format!("{name}.key")]);
        run(command.args(["-t", &format!("vehicles/{name}/speed")])).status.success()
    }

    fn file(&self, name: &str) -> String {
        self.site.path(name).display().to_string()
    }
}

#[test]
fn security_no_rollback_older_list_or_unusable_value_readmits_a_revoked_vehicle() {
    let mut city = City::new();
    let (list, older) = (city.file("first/vehicle-ca/crl.pem"), city.file("older/crl.pem"));
    until("the vehicle is served", || city.serves("car-7"));
    shell(
        &city.site,
        "mkdir older; cp first/vehicle-ca/crl.pem older; cp -a first/vehicle-ca restored",
    );
    let before = city.desk.get("/api/v1/config")["revision"].to_string();

    // The unit cannot apply the revision before the revocation.
    city.unit.terminate();
    city.desk.ctl(["config", "set", "authz.acl_file=absent", "--node", "rsu-1"]);
    output_of(&mut city.site.verge(["pki", "revoke", "car-7.pem", "--ca", "first/vehicle-ca"]));
    city.desk.ctl(["config", "set", "--file", &list]);
    city.unit.start();
    until("it is refused", || !city.serves("car-7") && city.serves("car-8"));

    shell(&city.site, "sleep 1");
    output_of(&mut city.site.verge(["pki", "revoke", "car-8.pem", "--ca", "restored"]));
    let line = city.desk.ctl_refuses(["config", "set", "--file", &city.file("restored/crl.pem")]);
    assert!(line.contains("would readmit 1 certificates"), "{line}");

    city.desk.ctl(["config", "rollback", &before]);
    city.desk.ctl(["config", "set", "--file", &older, "--force"]);
    applied(&city.desk, &[&city.unit]);
    city.unit.terminate();
    city.unit.start();
    until("the other one is served", || city.serves("car-8"));
    assert!(!city.serves("car-7"));
}

#[test]
fn security_a_change_that_replaces_another_keys_file_or_revokes_the_issuer_needs_force() {
    let city = City::new();
    shell(&city.site, "cp first/ca/ca.pem vehicle-ca.pem");
    let (file, key) = (city.file("vehicle-ca.pem"), "traces.ca_file=@files/vehicle-ca.pem");
    let line = city.desk.ctl_refuses(["config", "set", "--file", &file, key]);
    assert!(line.contains("is the file of tls.client_ca too"), "{line}");

    let line = city.desk.ctl_refuses(["revoke-node", "desk"]);
    assert!(line.contains("issuer"), "{line}");
    let again = ["init", "second", "--node-id", "desk", "--ca", "first/ca"];
    let line = refusal_of(&mut city.site.verge(again), 2);
    assert!(line.contains("has certified a node named 'desk'"), "{line}");
    until("the vehicle is served", || city.serves("car-7"));
}

#[test]
fn keys_that_need_each_other_and_the_enrolled_certificate_go_through_the_mesh() {
    let site = Site::new();
    let (desk, public) = (super::desk::desk(&site, &[]), ports::free());
    let listen = format!("admin.public_listen={public}");
    desk.ctl(["config", "set", &listen, "admin.public_tls=true", "--node", "desk"]);
    let mut curl = installed("curl");
    curl.args(["--noproxy", "*", "--fail", "--cacert"]).arg(site.path("first/ca/ca.pem"));
    curl.arg(format!("https://{public}/healthz"));
    until("it serves TLS", || run(&mut curl).status.success());
}

#[test]
fn security_an_administrator_cannot_remove_the_own_key_without_force() {
    let site = Site::new();
    let (mut desk, mesh) = (blank(&site, "desk"), ports::free().to_string());
    output_of(&mut site.verge(["init", "first", "--node-id", "desk", "--advertise", &mesh]));
    desk.args(["--config", "first/verge.toml"]);
    desk.start();
    shell(&site, "echo a-secret-for-the-control-room >viewer.secret");
    let viewer =
        "admin.api_keys=[{ name = 'room', role = 'viewer', secret_file = 'viewer.secret' }]";
    let ctl = |words: &[&str]| {
        let mut command = site.verge(["ctl", "--admin", &desk.admin.to_string()]);
        command.env("VERGE_API_KEY_FILE", "first/admin.secret").args(words);
        command
    };
    let line = refusal_of(&mut ctl(&["config", "set", viewer]), 1);
    assert!(line.contains("would stop working"), "{line}");
    output_of(&mut ctl(&["config", "set", "authz.acl_file=absent", "--force"]));
    let line = refusal_of(&mut ctl(&["config", "set", viewer]), 1);
    assert!(line.contains("would stop working"), "also behind a change that waits: {line}");
}
