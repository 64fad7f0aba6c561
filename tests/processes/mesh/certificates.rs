//! Who nodes are to each other: certificates that are replaced and revoked, and two nodes that claim
//! to be one.

use std::fs;
use std::path::Path;

use super::country::Country;
use super::traffic::{Plan, run};
use crate::node::{Node, linked};
use crate::programs::output_of;
use crate::site::Site;
use crate::time::{Duration, millis, now, pause, until};

/// Light traffic whose clients move now and then.
const LIGHT: Plan = Plan {
    publishers: 3,
    roaming_publishers: 1,
    rate: 40,
    settled: 2,
    steady: 3,
    restless: 0,
    movers_once: true,
    moves_every: Duration::from_millis(1_000),
    seed: 11,
};

/// Puts a new certificate of an authority in the place of a node's.
fn issue_again(site: &Site, country: &Country<'_>, ca: &Path, name: &str) {
    let certs = country.certificates(name);
    let fresh = site.path(&format!("{name}.fresh"));
    let (ca, out) = (ca.display().to_string(), fresh.display().to_string());
    output_of(&mut site.verge(["pki", "issue", "node", name, "--ca", &ca, "--out", &out]));
    for file in [format!("{name}.pem"), format!("{name}.key")] {
        fs::rename(fresh.join(&file), certs.join(&file)).expect("a file can be renamed");
    }
    fs::remove_dir_all(&fresh).expect("a directory can be removed");
}

/// Reads everything again, on each node in turn.
fn reload_all(country: &Country<'_>) {
    for node in &country.nodes {
        let said = node.ctl(["reload"]);
        assert!(said.contains("mesh certificates were read again"), "{said}");
    }
}

#[test]
fn certificates_and_then_the_authority_are_replaced_without_a_lost_message() {
    let site = Site::new();
    let mut country = Country::new(&site, 3, []).started();
    let old = country.authority();
    let new = site.path("new-ca");
    output_of(&mut site.verge(["pki", "init", "--ca", &new.display().to_string()]));
    let names: Vec<String> = country.nodes.iter().map(|node| node.name.clone()).collect();
    let read = |ca: &Path| fs::read_to_string(ca.join("ca.pem")).expect("an authority");
    let outcome = run(&mut country, LIGHT, |country, _| {
        // New certificates of the same authority: links stay.
        let ups = |country: &Country<'_>| {
            country.nodes.iter().map(|node| node.metric("verge_link_ups_total", "")).sum::<u64>()
        };
        let before = ups(country);
        for name in &names {
            issue_again(&site, country, &old, name);
        }
        reload_all(country);
        pause(millis(500));
        assert_eq!(ups(country), before, "no link is made anew for it");

        // Another authority: believed beside the old one, shown, then believed alone.
        let trust = |country: &Country<'_>, text: &str| {
            for name in &names {
                let file = country.certificates(name).join("ca.pem");
                fs::write(file, text).expect("a file can be written");
            }
            reload_all(country);
        };
        trust(country, &[read(&old), read(&new)].concat());
        for name in &names {
            issue_again(&site, country, &new, name);
        }
        reload_all(country);
        // A node that starts now shows the new one to nodes whose links are of the old one.
        country.nodes[2].kill();
        country.nodes[2].start();
        country.linked();
        trust(country, &read(&new));
        country.linked();
        pause(millis(500));
        let serials = |node: &Node| node.log().matches("peer's certificate is no longer").count();
        assert!(country.nodes.iter().any(|node| serials(node) > 0), "old links are made anew");
    });
    println!("{outcome:?}");
    country.balances();
}

#[test]
fn security_a_revoked_node_is_out_as_soon_as_the_list_is_read() {
    let site = Site::new();
    let mut country = Country::new(&site, 3, []);
    let crl = site.path("crl.pem");
    fs::copy(country.authority().join("crl.pem"), &crl).expect("there is a list from the start");
    for node in &mut country.nodes {
        node.args(["--set", &format!("mesh.crl={}", crl.display())]);
    }
    let mut country = country.started();
    let [a, b, stolen] = &mut country.nodes[..] else { panic!("three nodes") };
    let cert = site.path("rsu-2.certs").join("rsu-2.pem").display().to_string();
    let ca = site.path("mesh-ca");
    let args = ["pki", "revoke", &cert, "--ca", &ca.display().to_string()];
    output_of(&mut site.verge(args));
    fs::copy(ca.join("crl.pem"), &crl).expect("a file can be copied");
    for node in [&*a, &*b] {
        let said = node.ctl(["reload"]);
        // The node may have noticed the file first.
        let closed = node.log().matches("the peer's certificate is no longer trusted").count();
        assert!(said.contains("2 links closed for it") || closed == 2, "{said}");
    }
    let end = now() + millis(4_000);
    while now() < end {
        for node in [&*a, &*b] {
            let members = node.list("members");
            let out = |member: &serde_json::Value| {
                member["node_id"] != "rsu-2" || member["linked"] != true
            };
            assert!(members.iter().all(out), "{}: {members:?}", node.name);
        }
        pause(millis(200));
    }
    linked(&[a, b]);
    until("it is told why", || stolen.log().contains("this certificate is no longer trusted"));
    // It does not even start again.
    stolen.terminate();
    stolen.spawn();
    until("it ends", || !stolen.is_running());
    assert!(stolen.log().contains("it is revoked"), "{}", stolen.log());
}

#[test]
fn security_two_nodes_of_one_identity_are_told_of_each_other_and_the_later_is_refused() {
    let site = Site::new();
    let mut country = Country::new(&site, 4, []);
    // The last place is for a twin of the node before it: its certificate, another directory.
    country.nodes.pop();
    let mut country = country.started();
    let mut twin = country.node_named(3, "rsu-2", "-twin");
    twin.start();
    until("the twin is told", || twin.log().contains("two nodes call themselves 'rsu-2'"));
    until("the node is told", || {
        let log = country.nodes[2].log();
        log.contains("presents this node's identity") || log.contains("presents this node's cert")
    });
    twin.terminate();
    country.linked();
    let members = country.nodes[0].list("members");
    let of = members.iter().find(|member| member["node_id"] == "rsu-2").expect("a member");
    assert_eq!(of["mesh_addr"], country.relay.front(2).to_string(), "{of}");
}
