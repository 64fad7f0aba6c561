//! The certificates and permissions of a run.

use std::collections::BTreeMap;
use std::path::Path;

use verge_client::net::ConnectOptions;
use verge_client::tls::TlsOptions;
use verge_mesh::pki;
use verge_model::wire::{API_LISTENER, RADIO_LISTENER};

use crate::demo::detector::ROOT as ETSI;
use crate::demo::rollout::FILE;
use crate::demo::scenario::{TOPIC_ROOT, command_topic};
use crate::demo::trace::{Site, Track};
use crate::demo::windows::TOPIC as WINDOWS;

/// The fleet operator's name.
pub(crate) const OPERATOR: &str = "fleet-operator";
/// The name of the vehicle that tries to read and command the others.
pub(crate) const INTRUDER: &str = "intruding-vehicle";

/// How each client connects, by its name.
pub(crate) type Credentials = BTreeMap<String, ConnectOptions>;

/// The name of a roadside unit's application.
pub(crate) fn application(site: &str) -> String {
    format!("v2x-app-{site}")
}

/// Issues a certificate for every client, from the authority whose certificate is `ca`. Each passes
/// through a file in `dir`.
pub(crate) fn issue(
    (ca, dir): (&Path, &Path),
    tracks: &[Track],
    sites: &[Site],
    base: &ConnectOptions,
) -> Result<Credentials, String> {
    let vehicles = tracks.iter().map(|track| track.vehicle.clone());
    let applications = sites.iter().map(|site| application(site.id.as_str()));
    let names = vehicles.chain(applications).chain([OPERATOR, INTRUDER].map(str::to_owned));
    let (authority, file) = (ca.with_file_name(""), dir.join("client.pem"));
    let one = |name: String| {
        let pem = pki::unlisted_client(&authority, &name).map_err(|error| error.to_string())?;
        std::fs::write(&file, pem).map_err(|error| format!("{}: {error}", file.display()))?;
        let identity = Some((file.clone(), file.clone()));
        let tls = TlsOptions { ca: Some(ca.to_owned()), identity, insecure: false };
        Ok((name, ConnectOptions { tls: Some(tls.client_config()?), ..base.clone() }))
    };
    names.map(one).collect()
}

/// The ACL file of every node. What it does not allow is denied.
pub(crate) fn permissions(sites: &[Site]) -> String {
    let applications: Vec<String> = sites.iter().map(|it| application(it.id.as_str())).collect();
    let heard = crate::demo::radio::filter();
    let (own_commands, all_commands) = (command_topic("${username}"), command_topic("+"));
    format!(
        r#"[roles]
operator = ["{OPERATOR}"]
application = {applications:?}

[[rules]]
permission = "allow"
action = "subscribe"
topics = ["{own_commands}", "{TOPIC_ROOT}/denm/#", "{ETSI}/denm/#"]

[[rules]]
permission = "allow"
action = "publish"
topics = ["{TOPIC_ROOT}/cam/${{username}}/#", "{ETSI}/cam/${{username}}"]

# The node itself keeps each vehicle to its own shadow and jobs.
[[rules]]
permission = "allow"
action = "all"
topics = ["$aws/#"]

[[rules]]
permission = "allow"
action = "subscribe"
topics = ["$files/{FILE}"]

[[rules]]
role = "application"
permission = "allow"
action = "all"
topics = ["{TOPIC_ROOT}/#", "{WINDOWS}", "{heard}"]

[[rules]]
listener = "{RADIO_LISTENER}"
permission = "allow"
action = "publish"
topics = ["{heard}"]

[[rules]]
role = "operator"
permission = "allow"
action = "publish"
topics = ["{all_commands}"]

# The dashboard's client.
[[rules]]
listener = "{API_LISTENER}"
permission = "allow"
action = "all"
topics = ['#']
"#
    )
}
