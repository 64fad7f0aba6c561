//! `verge init`

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf, absolute};
use std::time::Duration;

use clap::Args;
use serde_json::json;
use toml::Value;
use verge_config::endpoint::Endpoint;
use verge_mesh::pki::{self, CaFolder};
use verge_model::{NodeId, Role};
use verge_runtime::command::{Failure, print_ignoring_closed_pipe};
use verge_service::fleet::revisions::{Edit, Target};
use verge_service::fleet::units::Invite;
use verge_service::fleet::{Managed, found_mesh};

use super::check::FileOnly;

/// The mesh's first revision, beside its listeners.
const SECURE: [(&str, &str); 5] = [
    ("auth.allow_anonymous", "never"),
    ("auth.chain", r#"[{ type = "builtin" }]"#),
    ("authz.sources", r#"[{ type = "builtin" }]"#),
    ("authz.no_match", "deny"),
    ("fleet.grants", "enforce"),
];

/// What `--vehicles` adds to it, or replaces.
const VEHICLES: [(&str, &str); 7] = [
    ("auth.chain", r#"[{ type = "certificate" }]"#),
    ("tls.client_certificate", "required"),
    ("tls.client_ca", "@files/vehicle-ca.pem"),
    ("tls.client_crl", "@files/crl.pem"),
    ("authz.sources", r#"[{ type = "builtin" }, { type = "file", path = "@files/acl.toml" }]"#),
    ("files/acl.toml", VEHICLE_ACL),
    ("uplink.select", "vehicles/#"),
];

const VEHICLE_ACL: &str = r#"# A vehicle has the topics below the common name of its certificate.
[[rules]]
permission = "allow"
action = "all"
topics = ["vehicles/${username}/#"]
# As a member of a shared subscription it would take messages from the back office.
subscription = "plain"
"#;

/// How long the tokens that are written here can be used.
const TOKEN_TTL: Duration = Duration::from_secs(7 * 86_400);

const VEHICLE_CA: &str = "vehicle-ca";
const UNITS_TOKEN: &str = "units.token";
const CLOUD_TOKEN: &str = "cloud.token";

/// Set up the first node of a secure mesh: its CA, certificates, admin key and configuration
#[derive(Debug, Args)]
pub(super) struct InitArgs {
    /// Directory for verge.toml, admin.secret, ca/ and data/
    #[arg(default_value = ".")]
    dir: PathBuf,
    /// UDP address at which other nodes reach this one
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7883")]
    advertise: Endpoint,
    /// UDP address to listen on, if not that port on all addresses
    #[arg(long, value_name = "HOST:PORT")]
    mesh_listen: Option<Endpoint>,
    /// Node name in the mesh
    #[arg(long, value_name = "NAME", default_value = "regional-1")]
    node_id: NodeId,
    /// The node's region
    #[arg(long, value_name = "NAME", default_value = "default")]
    region: String,
    /// Whether units link to all nodes, or only to regional nodes and neighbours
    #[arg(long, value_parser = ["auto", "full", "leaves"], default_value = "auto")]
    topology: String,
    /// Client listener of every node; repeatable
    #[arg(long, value_name = "URL", default_value = "tls://0.0.0.0:8883")]
    listen: Vec<String>,
    /// Address of the admin HTTP API
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:18083")]
    admin: Endpoint,
    /// Use the CA in this directory, such as an intermediate of your PKI: ca.pem and ca.key
    #[arg(long, value_name = "DIR")]
    ca: Option<PathBuf>,
    /// File whose first line is the passphrase of that key
    #[arg(long, value_name = "FILE", requires = "ca")]
    key_passphrase_file: Option<PathBuf>,
    /// Go on although that CA has certified a node of this name, as for an issuer that is lost
    #[arg(long, requires = "ca")]
    force: bool,
    /// Write units.token, with which so many units enrol
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=10_000))]
    units: Option<u16>,
    /// Admit vehicles by certificates of a new CA, send vehicles/NAME/# to the cloud tier, and write its cloud.token
    #[arg(long)]
    vehicles: bool,
}

pub(super) fn run(args: &InitArgs) -> Result<(), Failure> {
    let dir =
        fs::create_dir_all(&args.dir).and_then(|()| absolute(&args.dir)).map_err(at(&args.dir))?;
    let optional = [
        ("ca", args.ca.is_none()),
        (UNITS_TOKEN, args.units.is_some()),
        (VEHICLE_CA, args.vehicles),
        (CLOUD_TOKEN, args.vehicles),
    ];
    let optional = optional.into_iter().filter_map(|(name, is_made)| is_made.then_some(name));
    let names = ["verge.toml", "admin.secret", "data"].into_iter().chain(optional);
    let made: Vec<PathBuf> = names.map(|name| dir.join(name)).collect();
    if let Some(path) = made.iter().find(|it| it.symlink_metadata().is_ok()) {
        return Err(Failure::setup(pki::PkiError::Exists { path: path.clone() }));
    }
    if let Some(ca) = args.ca.as_deref().filter(|_| !args.force)
        && CaFolder::new(ca).knows_node(&args.node_id).map_err(Failure::setup)?
    {
        return Err(Failure::setup(format!(
            "{}: this CA has certified a node named '{}' already: enrol a further node with `verge ctl join-token`, give another --node-id, or use --force if that one is lost",
            ca.display(),
            args.node_id
        )));
    }
    set_up(args, &dir).inspect_err(|_| {
        // So that the command can be repeated. None of these was there before.
        made.iter()
            .for_each(|path| drop(fs::remove_file(path).or_else(|_| fs::remove_dir_all(path))));
    })?;
    print_ignoring_closed_pipe(&next_steps(args, &dir));
    Ok(())
}

fn next_steps(args: &InitArgs, dir: &Path) -> String {
    let (dir, join) = (dir.display(), format!("--join {} --join-token-file", args.advertise));
    let mut steps = format!(
        "start this node:  verge run --config {dir}/verge.toml\n\
         use its API:      export VERGE_API_KEY_FILE={dir}/admin.secret\n"
    );
    steps += &match args.units {
        Some(_) => format!("start each unit:  verge run {join} {dir}/{UNITS_TOKEN}\n"),
        None => format!(
            "make a token:     verge ctl join-token rsu-1 >token\n\
             start that unit:  verge run {join} token\n"
        ),
    };
    if args.vehicles {
        steps += &format!(
            "start the lake:   verge-cloud run {join} {dir}/{CLOUD_TOKEN}\n\
             admit a vehicle:  verge pki issue client car-7 --ca {dir}/{VEHICLE_CA} --out certs\n"
        );
    }
    steps
}

fn set_up(args: &InitArgs, dir: &Path) -> Result<(), Failure> {
    let host = match &args.advertise {
        Endpoint::Addr(addr) if addr.ip().is_unspecified() || addr.port() == 0 => {
            return Err(Failure::setup(format!(
                "--advertise {addr}: give an address that other nodes can dial"
            )));
        }
        Endpoint::Addr(addr) => addr.ip().to_string(),
        Endpoint::Name(name) => name.host.clone(),
    };
    if args.ca.is_none() {
        pki::init_ca(&dir.join("ca")).map_err(Failure::setup)?;
    }
    let file = dir.join("verge.toml");
    write_new(&dir.join("admin.secret"), 0o600, &(hex::encode(rand::random::<[u8; 32]>()) + "\n"))?;
    write_new(&file, 0o644, &configuration(args, dir).map_err(at(dir))?)?;
    let listeners = args.listen.join(",");
    let mut values = BTreeMap::from_iter(SECURE.into_iter().chain([("listeners", &*listeners)]));
    let vehicle_files = args.vehicles.then(|| make_vehicle_ca(args, dir)).transpose()?;
    if let Some([ca, crl]) = &vehicle_files {
        values.extend(
            VEHICLES.into_iter().chain([("files/vehicle-ca.pem", &**ca), ("files/crl.pem", crl)]),
        );
    }
    let edits =
        values.into_iter().map(|(key, value)| Edit::new(Target::All, key, Some(value))).collect();
    let invite = |name: &str| {
        name.parse().map(|it| Invite::new(it, TOKEN_TTL, json!({}))).map_err(Failure::setup)
    };
    let (mut invites, mut files) = (Vec::new(), Vec::new());
    if let Some(count) = args.units {
        invites.push((invite("rsu")?.of_batch(count.into(), false), Role::Rsu));
        files.push(UNITS_TOKEN);
    }
    if args.vehicles {
        invites.push((invite("cloud-1")?, Role::Cloud));
        files.push(CLOUD_TOKEN);
    }
    let tokens =
        found_mesh(FileOnly(file.clone()), vec![host], edits, &invites).map_err(Failure::setup)?;
    for (name, token) in files.into_iter().zip(tokens) {
        write_new(&dir.join(name), 0o600, &(token + "\n"))?;
    }
    Managed::examine(FileOnly(file), |_| Vec::new()).map(drop).map_err(Failure::setup)
}

/// Returns its certificate and its revocation list.
fn make_vehicle_ca(args: &InitArgs, dir: &Path) -> Result<[String; 2], Failure> {
    let (own, of_mesh) =
        (dir.join(VEHICLE_CA), args.ca.clone().unwrap_or_else(|| dir.join("ca")).join("ca.pem"));
    pki::init_ca(&own).map_err(Failure::setup)?;
    let read = |path: &Path| fs::read_to_string(path).map_err(at(path));
    let authorities = verge_mesh::pem::read_certs(&of_mesh).map_err(Failure::setup)?;
    let text: String = authorities.iter().map(|it| pki::to_pem_of("CERTIFICATE", it)).collect();
    write_new(&own.join(super::pki::SERVER_CA), 0o644, &text)?;
    Ok([read(&own.join("ca.pem"))?, read(&own.join("crl.pem"))?])
}

fn configuration(args: &InitArgs, dir: &Path) -> io::Result<String> {
    let path = |path: &Path| absolute(path).map(|it| Value::from(it.display().to_string()));
    let ca = args.ca.clone().unwrap_or_else(|| dir.join("ca"));
    let listen = match (&args.mesh_listen, &args.advertise) {
        (Some(given), _) => given.to_string(),
        (None, Endpoint::Addr(addr)) if addr.ip().is_loopback() => addr.to_string(),
        (None, Endpoint::Addr(addr)) => {
            format!("{}:{}", if addr.is_ipv6() { "[::]" } else { "0.0.0.0" }, addr.port())
        }
        (None, Endpoint::Name(name)) => format!("0.0.0.0:{}", name.port),
    };
    let passphrase = args.key_passphrase_file.as_deref().map(path).transpose()?;
    let InitArgs { node_id, advertise, admin, topology, .. } = args;
    Ok(format!(
        r#"# The values of `verge ctl config`, among them listeners, auth and authz, override this file.

[node]
id = "{node_id}"
role = "regional"
region = {region}
data_dir = {data}

[mesh]
listen = "{listen}"
advertise = "{advertise}"
topology = "{topology}"
ca = {authorities}

[settings]
issuers = ["{node_id}"]

[fleet]
ca_dir = {ca}
{passphrase}
[admin]
listen = "{admin}"
peers = ["{node_id}"]

[[admin.api_keys]]
name = "admin"
role = "administrator"
secret_file = {secret}
"#,
        region = Value::from(&*args.region),
        data = path(&dir.join("data"))?,
        authorities = path(&ca.join("ca.pem"))?,
        ca = path(&ca)?,
        passphrase =
            passphrase.map(|it| format!("ca_key_passphrase_file = {it}\n")).unwrap_or_default(),
        secret = path(&dir.join("admin.secret"))?,
    ))
}

pub(super) fn write_new(path: &Path, mode: u32, text: &str) -> Result<(), Failure> {
    let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
    file.and_then(|mut it| it.write_all(text.as_bytes()).and_then(|()| it.sync_all()))
        .map_err(at(path))
}

fn at(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::setup(format!("{}: {error}", path.display()))
}
