//! `verge init`

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf, absolute};

use clap::Args;
use toml::Value;
use verge_config::endpoint::Endpoint;
use verge_mesh::pki;
use verge_model::NodeId;
use verge_runtime::command::{Failure, print_ignoring_closed_pipe};
use verge_service::fleet::revisions::{Edit, Target};
use verge_service::fleet::{Managed, enrol_first_node};

use super::check::FileOnly;

/// The mesh's first revision, beside its listeners.
const SECURE: [(&str, &str); 6] = [
    ("auth.allow_anonymous", "never"),
    ("auth.chain", r#"[{ type = "builtin" }]"#),
    ("authz.sources", r#"[{ type = "builtin" }]"#),
    ("authz.no_match", "deny"),
    ("fleet.grants", "enforce"),
    ("mesh.verify_relayed", "true"),
];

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
}

pub(super) fn run(args: &InitArgs) -> Result<(), Failure> {
    let dir =
        fs::create_dir_all(&args.dir).and_then(|()| absolute(&args.dir)).map_err(at(&args.dir))?;
    let names =
        ["verge.toml", "admin.secret", "data"].into_iter().chain(args.ca.is_none().then_some("ca"));
    let made: Vec<PathBuf> = names.map(|name| dir.join(name)).collect();
    if let Some(path) = made.iter().find(|it| it.symlink_metadata().is_ok()) {
        return Err(Failure::setup(pki::PkiError::Exists { path: path.clone() }));
    }
    set_up(args, &dir).inspect_err(|_| {
        // So that the command can be repeated. None of these was there before.
        made.iter()
            .for_each(|path| drop(fs::remove_file(path).or_else(|_| fs::remove_dir_all(path))));
    })?;
    let (dir, address) = (dir.display(), &args.advertise);
    print_ignoring_closed_pipe(&format!(
        "start this node:  verge run --config {dir}/verge.toml\n\
         use its API:      export VERGE_API_KEY_FILE={dir}/admin.secret\n\
         make a token:     verge ctl join-token rsu-1 >token\n\
         start that unit:  verge run --join {address} --join-token-file token\n"
    ));
    Ok(())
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
    let values = SECURE.into_iter().chain([("listeners", &*listeners)]);
    let edits = values.map(|(key, value)| Edit::new(Target::All, key, Some(value))).collect();
    enrol_first_node(FileOnly(file.clone()), vec![host], edits).map_err(Failure::setup)?;
    Managed::inspect(FileOnly(file), |_| Vec::new()).map(drop).map_err(Failure::setup)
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

fn write_new(path: &Path, mode: u32, text: &str) -> Result<(), Failure> {
    let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
    file.and_then(|mut it| it.write_all(text.as_bytes()).and_then(|()| it.sync_all()))
        .map_err(at(path))
}

fn at(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::setup(format!("{}: {error}", path.display()))
}
