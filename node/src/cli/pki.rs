//! `verge pki`: certificates for trials. In production they come from your own PKI.

use std::path::{Path, PathBuf};

use clap::{Subcommand, ValueEnum};
use verge_mesh::pki::{self, CaFolder, Validity};
use verge_model::NodeId;
use verge_runtime::command::Failure;

/// In the directory of the vehicles' CA that `verge init` makes, the CA of the nodes' listeners.
pub(super) const SERVER_CA: &str = "server-ca.pem";

/// The commands of `verge pki`.
#[derive(Debug, Subcommand)]
pub(super) enum PkiCommand {
    /// Create a certificate authority (CA)
    Init {
        /// Directory of the CA
        #[arg(long, value_name = "DIR", default_value = "verge-ca")]
        ca: PathBuf,
    },
    /// Issue a certificate
    Issue {
        /// Type of certificate: for a mesh node, a TLS listener or a client
        kind: Kind,
        /// The node id; the listener's DNS names and addresses; the client's name
        #[arg(required = true)]
        names: Vec<String>,
        /// Directory of the CA
        #[arg(long, value_name = "DIR", default_value = "verge-ca")]
        ca: PathBuf,
        /// Directory for the certificate and key
        #[arg(long, value_name = "DIR", default_value = ".")]
        out: PathBuf,
        /// Validity in days
        #[arg(long, value_name = "N")]
        days: Option<u32>,
        /// File whose first line is the passphrase of the CA's key, if it is encrypted
        #[arg(long, value_name = "FILE")]
        key_passphrase_file: Option<PathBuf>,
    },
    /// Revoke a certificate and rewrite the revocation list
    Revoke {
        /// The certificate
        cert: PathBuf,
        /// Directory of the CA
        #[arg(long, value_name = "DIR", default_value = "verge-ca")]
        ca: PathBuf,
        /// File whose first line is the passphrase of the CA's key, if it is encrypted
        #[arg(long, value_name = "FILE")]
        key_passphrase_file: Option<PathBuf>,
    },
    Crl(CrlArgs),
    Sign(SignArgs),
}

/// The type of a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Kind {
    /// A mesh node.
    Node,
    /// A TLS listener.
    Server,
    /// An MQTT client.
    Client,
}

/// Does what is asked and says where the files are.
///
/// # Errors
/// What cannot be done, in one line.
pub(super) fn run(command: &PkiCommand) -> Result<(), Failure> {
    match command {
        PkiCommand::Init { ca } => {
            pki::init_ca(ca).map_err(Failure::setup)?;
            println!("certificate authority in {}", ca.display());
            println!("next: verge pki issue node NAME --ca {}", ca.display());
        }
        PkiCommand::Issue { kind, names, ca, out, days, key_passphrase_file } => {
            let ca = CaFolder { dir: ca, key_passphrase_file: key_passphrase_file.as_deref() };
            let validity = days.map_or_else(Validity::default, Validity::days);
            let issued = match kind {
                Kind::Node => {
                    let node: NodeId = only(names)?.parse().map_err(Failure::setup)?;
                    ca.issue_node(&node, validity, out)
                }
                Kind::Server => ca.issue_server(names, validity, out),
                Kind::Client => ca.issue_client(only(names)?, validity, out),
            }
            .map_err(Failure::setup)?;
            println!("certificate  {}", issued.cert.display());
            println!("private key  {}", issued.key.display());
            println!("authority    {}", issued.ca.display());
            if *kind == Kind::Client {
                name_server_ca(ca.dir);
            }
        }
        PkiCommand::Revoke { cert, ca, key_passphrase_file } => {
            let ca = CaFolder { dir: ca, key_passphrase_file: key_passphrase_file.as_deref() };
            let list = ca.revoke(cert).map_err(Failure::setup)?;
            println!("revoked; give nodes the list {}", list.display());
        }
        PkiCommand::Crl(args) => renew_crl(args)?,
        PkiCommand::Sign(args) => sign(args)?,
    }
    Ok(())
}

/// Sign the revocation list again, for at least two years
#[derive(Debug, clap::Args)]
pub(super) struct CrlArgs {
    /// Directory of the CA
    #[arg(long, value_name = "DIR", default_value = "verge-ca")]
    ca: PathBuf,
    /// File whose first line is the passphrase of the CA's key, if it is encrypted
    #[arg(long, value_name = "FILE")]
    key_passphrase_file: Option<PathBuf>,
}

fn renew_crl(args: &CrlArgs) -> Result<(), Failure> {
    let ca = CaFolder { dir: &args.ca, key_passphrase_file: args.key_passphrase_file.as_deref() };
    println!("give nodes the list {}", ca.renew_crl().map_err(Failure::setup)?.display());
    Ok(())
}

/// Issue a client's certificate for its own request, so that its key never leaves it
#[derive(Debug, clap::Args)]
pub(super) struct SignArgs {
    /// The certificate request (PKCS #10), in PEM or DER
    request: PathBuf,
    /// The client's name, in place of the request's common name
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Directory of the CA
    #[arg(long, value_name = "DIR", default_value = "verge-ca")]
    ca: PathBuf,
    /// Directory for the certificate
    #[arg(long, value_name = "DIR", default_value = ".")]
    out: PathBuf,
    /// Validity in days
    #[arg(long, value_name = "N")]
    days: Option<u32>,
    /// File whose first line is the passphrase of the CA's key, if it is encrypted
    #[arg(long, value_name = "FILE")]
    key_passphrase_file: Option<PathBuf>,
}

fn sign(args: &SignArgs) -> Result<(), Failure> {
    let ca = CaFolder { dir: &args.ca, key_passphrase_file: args.key_passphrase_file.as_deref() };
    let validity = args.days.map_or_else(Validity::default, Validity::days);
    let signed = ca.sign_request(&args.request, args.name.as_deref(), validity, &args.out);
    let (name, path) = signed.map_err(Failure::setup)?;
    println!("name         {name}");
    println!("certificate  {}", path.display());
    name_server_ca(&args.ca);
    Ok(())
}

/// Says which CA a client needs to verify the nodes, since that is seldom the one of its own certificate.
fn name_server_ca(ca_dir: &Path) {
    match Some(ca_dir.join(SERVER_CA)).filter(|it| it.exists()) {
        Some(path) => println!("its --ca     {}", path.display()),
        None => println!(
            "its --ca is the CA of the nodes' listeners; after `verge init DIR` that is DIR/ca/ca.pem"
        ),
    }
}

fn only(names: &[String]) -> Result<&str, Failure> {
    match names {
        [name] => Ok(name),
        _ => Err(Failure::setup("one name is wanted: only a server has several")),
    }
}
