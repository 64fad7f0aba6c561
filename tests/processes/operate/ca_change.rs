//! The issuer changes its CA while units run, are off, or are revoked.

use std::fs;

use super::desk::{applied, desk, dialled, shell, unit, unit_with};
use crate::node::{Node, linked};
use crate::site::Site;
use crate::time::until;

/// The issuer uses `ca`. Its successor `next` has the same subject and another key.
fn desk_with_intermediates(site: &Site) -> Node {
    let script =
        "new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 200'
        $new -subj /CN=Root -keyout root.key -out root.pem
        for it in ca next; do
            mkdir $it
            $new -subj /CN=Mesh -keyout $it/ca.key -out $it/ca.pem -CA root.pem -CAkey root.key \
                -addext keyUsage=keyCertSign,cRLSign
        done";
    shell(site, script);
    desk(site, &["--ca", "ca"])
}

/// Returns when a linked unit has learnt of the new CA.
fn change_ca(site: &Site, unit: &Node) {
    shell(site, "cat next/ca.pem >>ca/ca.pem; cp next/ca.key ca");
    has_authorities(site, unit, 2);
}

fn has_authorities(site: &Site, unit: &Node, count: usize) {
    until("the unit has the issuer's CAs", || {
        let file = site.path(&format!("{}.data/fleet/ca.pem", unit.name));
        fs::read_to_string(file).unwrap_or_default().matches("BEGIN").count() == count
    });
}

#[test]
fn units_follow_a_new_ca_although_the_issuer_renews_first_and_one_is_off() {
    let site = Site::new();
    let desk = desk_with_intermediates(&site);
    let [on, mut off] = ["rsu-1", "rsu-2"].map(|name| unit(&site, &desk, name));
    off.terminate();
    change_ca(&site, &on);
    desk.ctl(["grants", "set", "desk", "--host", "localhost"]);
    until("the issuer has renewed and restarted", || desk.ready_lines().len() == 2);
    shell(&site, "openssl verify -partial_chain -CAfile next/ca.pem first/data/fleet/mesh.pem");
    desk.ctl(["config", "set", "queue.messages_max=777"]);
    off.start();
    [&on, &off].into_iter().for_each(|unit| linked(&[&desk, unit]));
    applied(&desk, &[&on, &off]);

    // A new host renews a certificate at once.
    for it in [&on, &off] {
        let starts = it.ready_lines().len();
        desk.ctl(["grants", "set", &it.name, "--host", "localhost"]);
        until("it has renewed and restarted", || it.ready_lines().len() > starts);
    }
    off.terminate();
    desk.ctl(["config", "set", "queue.messages_max=778"]);
    desk.ctl(["reissue-settings"]);
    shell(&site, "cp next/ca.pem ca");
    has_authorities(&site, &on, 1);
    off.start();
    has_authorities(&site, &off, 1);
    let new = unit(&site, &desk, "rsu-3");
    [&on, &off, &new].into_iter().for_each(|unit| linked(&[&desk, unit]));
    applied(&desk, &[&on, &off, &new]);
}

#[test]
fn an_enrolled_issuer_follows_the_changes_of_its_own_ca() {
    let site = Site::new();
    let desk = desk_with_intermediates(&site);
    let mut second = dialled(&site, &desk, "second", ["regional", "default"]);
    linked(&[&desk, &second]);
    desk.ctl(["config", "set", "settings.issuers=desk,second", "admin.peers=desk,second"]);
    until("both have restarted", || desk.ready_lines().len() == 2);
    applied(&desk, &[&desk, &second]);
    shell(&site, "cp -a ca other");
    second.terminate();
    let second = second.with(["fleet.ca_dir=other"]).started();
    until("it has seen its CA", || site.path("second.data/fleet/issuer-ca.pem").exists());

    shell(&site, "for it in ca other; do cat next/ca.pem >>$it/ca.pem; done");
    has_authorities(&site, &second, 2);
    shell(&site, "cp next/ca.key ca; cp next/ca.key other");
    desk.ctl(["ca", "renew"]);
    until("both have renewed", || desk.ctl(["ca"]).contains(" 0 left"));
    desk.ctl(["reissue-settings"]);
    shell(&site, "cp next/ca.pem ca; cp next/ca.pem other");
    has_authorities(&site, &second, 1);
    desk.ctl(["config", "set", "queue.messages_max=777"]);
    applied(&desk, &[&second]);
}

#[test]
fn security_a_replaced_key_stays_refused_under_a_new_ca_and_after_the_loss_of_its_index() {
    let site = Site::new();
    let mut desk = desk_with_intermediates(&site);
    let mut old = unit(&site, &desk, "rsu-1");
    change_ca(&site, &old);
    old.terminate();
    let mut spare = unit_with(&site, &desk, "spare", &desk.ctl(["join-token", "rsu-1"])).started();
    until("the spare has joined", || spare.list("members").iter().any(|it| it["linked"] == true));
    spare.terminate();
    for _ in 0..2 {
        let refusals = |it: &Node| it.log().matches("this key is revoked or replaced").count();
        old.start();
        let before = refusals(&old);
        until("the old key is refused", || refusals(&old) > before);
        assert!(old.list("members").iter().all(|it| it["linked"] == false));
        old.terminate();
        desk.terminate();
        shell(&site, "rm ca/index.tsv ca/crl.pem");
        desk.start();
    }
}

#[test]
fn security_a_replaced_key_that_the_index_does_not_list_is_refused() {
    let site = Site::new();
    let desk = desk_with_intermediates(&site);
    let mut old = unit(&site, &desk, "rsu-1");
    old.terminate();
    shell(&site, "sed -i /rsu-1/d ca/index.tsv");
    unit_with(&site, &desk, "spare", &desk.ctl(["join-token", "rsu-1"])).started().terminate();
    old.start();
    until("the old key is refused", || old.log().contains("invalid peer certificate: Revoked"));
    assert!(old.list("members").iter().all(|it| it["linked"] == false));
}

#[test]
fn an_issuer_replaces_a_certificate_from_a_time_when_its_clock_was_ahead() {
    let site = Site::new();
    let mut desk = desk_with_intermediates(&site);
    let unit = unit(&site, &desk, "rsu-1");
    desk.terminate();
    shell(
        &site,
        "own=first/data/fleet; touch index
        printf '%s\\n' [own] database=index rand_serial=yes copy_extensions=copy policy=any [any] \
            CN=supplied OU=supplied >own.cnf
        openssl x509 -x509toreq -in $own/mesh.pem -key $own/node.key -copy_extensions copy -out own.csr
        openssl ca -batch -notext -config own.cnf -name own -md sha256 -outdir . -cert ca/ca.pem \
            -keyfile ca/ca.key -in own.csr -out $own/mesh.pem \
            -startdate $(date -d +40days +%Y%m%d000000Z) -days 130",
    );
    desk.start();
    linked(&[&desk, &unit]);
    until("it has renewed", || desk.log().contains("certificates renewed"));
}
