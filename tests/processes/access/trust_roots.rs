//! A realm is bound to the CA of its certificate link.

use std::fs;

use crate::certificates::Certificates;
use crate::ports;
use crate::programs::{output_of, run};
use crate::site::Site;

const TENANTS: [&str; 2] = ["north", "south"];

#[test]
fn security_a_tenants_certificate_opens_only_its_own_listener() {
    let site = Site::new();
    let (server, ports) = (Certificates::of(&site, &["127.0.0.1"]), TENANTS.map(|_| ports::free()));
    for tenant in TENANTS {
        output_of(&mut site.verge(["pki", "init", "--ca", tenant]));
        output_of(&mut site.verge([
            "pki",
            "issue",
            "client",
            "car",
            "--ca",
            tenant,
            "--out",
            &format!("{tenant}-cars"),
        ]));
    }
    let cas =
        TENANTS.map(|tenant| fs::read_to_string(site.path(&format!("{tenant}/ca.pem"))).unwrap());
    fs::write(site.path("both.pem"), cas.concat()).unwrap();
    let toml = |client_ca: &str, bound: &[&str]| {
        let mut toml =
            format!("[tls]\nclient_ca = '{client_ca}'\nclient_certificate = 'required'\n");
        for (tenant, port) in TENANTS.iter().zip(ports) {
            toml += &format!("[[listeners]]\nurl = 'tls://{port}'\nauth = ['{tenant}']\n");
            toml += &format!(
                "[[auth.chain]]\ntype = 'certificate'\nname = '{tenant}'\nrealm = '{tenant}'\n"
            );
            if bound.contains(tenant) {
                toml += &format!("ca_file = '{tenant}/ca.pem'\n");
            }
        }
        toml
    };
    let with = |toml: &str| server.given_to(site.configured("tenants", ports[0], toml));
    let node = |client_ca: &str, bound: &[&str]| with(&toml(client_ca, bound));
    let mounted = toml("both.pem", &TENANTS)
        .replace("auth = ['north']", "auth = ['north']\nmountpoint = 'north/'")
        .replace("auth = ['south']", "mountpoint = 'south/'");
    assert!(with(&mounted).refuses_to_start().contains("also open the mountpoint north/"));
    assert!(node("both.pem", &[]).refuses_to_start().contains("ca_file"));
    assert!(node("both.pem", &["north"]).refuses_to_start().contains("would open both"));
    assert!(node("north/ca.pem", &TENANTS).refuses_to_start().contains("tls.client_ca"));

    let _node = node("both.pem", &TENANTS).started();
    for tenant in TENANTS {
        for (owner, port) in TENANTS.into_iter().zip(ports) {
            let mut car = site.verge([
                "pub",
                "--url",
                &format!("tls://{port}"),
                "--ca",
                &server.authority,
                "-t",
                "t",
                "-m",
                "",
            ]);
            car.args([
                "--cert",
                &format!("{tenant}-cars/car.pem"),
                "--key",
                &format!("{tenant}-cars/car.key"),
            ]);
            assert_eq!(run(&mut car).status.success(), tenant == owner, "{tenant} at {owner}");
        }
    }
}
