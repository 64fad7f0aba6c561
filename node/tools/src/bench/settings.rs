//! Configures each broker for a workload: raised limits, no logging, and memory or disk storage.

use std::net::SocketAddr;
use std::path::Path;
use std::{fs, io};

use verge_client::address::Scheme;
use verge_storage::Promise;

use super::peers::{Link, Peer, ServerFiles};
use super::workloads::held::PATH;

/// Most connections of any workload, with room.
const CONNECTIONS_MAX: usize = 100_000;

/// Where a broker is to listen, and how it is to keep what it keeps.
pub(super) struct Wanted<'a> {
    /// Its files.
    pub(super) dir: &'a Path,
    /// MQTT over TCP.
    pub(super) addr: SocketAddr,
    /// MQTT over TLS, with these files.
    pub(super) secure: SocketAddr,
    pub(super) tls: Option<&'a ServerFiles>,
    /// One more listener: of Verge any, of others WebSocket.
    pub(super) held: Option<(Scheme, SocketAddr)>,
    /// What it promises; none for its usual way in this benchmark.
    pub(super) promise: Option<Promise>,
    /// As many messages under way to a client as it allows by default, instead of 1,000.
    pub(super) modest: bool,
    /// As many bytes under way to a client as an exchange has.
    pub(super) roomy: bool,
    /// Verge keeps its default queue limits.
    pub(super) default_queues: bool,
    /// What it writes is to spare a roadside unit's disk.
    pub(super) flash: bool,
    /// It speaks to another one.
    pub(super) link: Option<Link>,
}

/// The command line of a broker, whose configuration file is written.
pub(super) fn arguments(peer: Peer, wanted: &Wanted<'_>) -> io::Result<Vec<String>> {
    let Wanted {
        dir,
        addr,
        secure,
        tls,
        held,
        promise,
        modest,
        roomy,
        default_queues,
        flash,
        link,
    } = *wanted;
    // What is not Verge keeps what it has in memory, or on disk in the one way that it knows.
    let kept = promise.is_some_and(|promise| promise > Promise::Memory);
    let file = dir.join("config.toml");
    let path = file.to_string_lossy().into_owned();
    let owned = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>();
    Ok(match peer {
        Peer::Null => owned(&["bench", "null", "--listen", &addr.to_string()]),
        Peer::Floor => {
            let mut args = arguments(Peer::Null, wanted)?;
            args.extend(kept.then(|| "--journal=journal".to_owned()));
            args.extend((promise == Some(Promise::Synced)).then(|| "--sync".to_owned()));
            args
        }
        Peer::Nats => {
            let text = format!(
                "server_name: bench\nlisten: \"{secure}\"\njetstream {{ store_dir: streams }}\n\
                 mqtt {{ listen: \"{addr}\" }}\n"
            );
            fs::write(&file, text)?;
            owned(&["-c", &path])
        }
        Peer::Verge => {
            let (tcp, tls_url) = (format!("tcp://{addr}"), format!("tls://{secure}"));
            let admin = link.and_then(|link| link.backhaul);
            let admin = admin.map_or_else(|| "127.0.0.1:0".to_owned(), |addr| addr.to_string());
            let mut args = owned(&["run", "--listen", &tcp, "--admin", &admin]);
            if let Some(files) = tls {
                let cert = format!("tls.cert={}", files.cert.display());
                let key = format!("tls.key={}", files.key.display());
                args.extend(owned(&["--listen", &tls_url, "--set", &cert, "--set", &key]));
            }
            if let Some((scheme, addr)) = held {
                args.extend(owned(&["--listen", &verge_url(scheme, addr)]));
            }
            let windows = VERGE_WINDOWS.into_iter().filter(|_| !modest);
            let room = VERGE_ROOM.into_iter().filter(|_| roomy);
            let queues = VERGE_QUEUES.into_iter().filter(|_| !default_queues);
            for setting in VERGE_SETTINGS.into_iter().chain(queues).chain(windows).chain(room) {
                args.extend(owned(&["--set", setting]));
            }
            // The disk of the machine that measures is no eMMC.
            let profile = if flash { "flash" } else { "server" };
            args.extend(owned(&["--set", &format!("storage.profile={profile}")]));
            if let Some(promise) = promise {
                args.extend(owned(&["--set", &format!("storage.promise={promise}")]));
            }
            if let Some(Link { listen, other, backhaul }) = link {
                if backhaul.is_some() && other.is_none() {
                    args.extend(owned(&["--set", "node.role=regional"]));
                }
                let (id, listen) = (format!("node-{}", listen.port()), listen.to_string());
                args.extend(owned(&["--node-id", &id, "--mesh-listen", &listen]));
                args.extend(owned(&["--set", "mesh.dev=true"]));
                let join = other.map(|other| ["--join".to_owned(), other.to_string()]);
                args.extend(join.into_iter().flatten());
            }
            args
        }
        Peer::Mosquitto => {
            let mut text = format!(
                "allow_anonymous true\npersistence {kept}\npersistence_location {}/\n\
                 log_type error\nmax_queued_messages 0\n{}set_tcp_nodelay true\n\
                 listener {} 127.0.0.1\n",
                dir.display(),
                if modest {
                    String::new()
                } else {
                    format!("max_inflight_messages {INFLIGHT_MAX}\n")
                },
                addr.port()
            );
            if let Some(files) = tls {
                text += &format!(
                    "listener {} 127.0.0.1\ncertfile {}\nkeyfile {}\n",
                    secure.port(),
                    files.cert.display(),
                    files.key.display()
                );
            }
            if let Some((_, addr)) = held {
                let port = addr.port();
                text += &format!(
                    "listener {port} 127.0.0.1\nprotocol websockets\nsocket_domain ipv4\n"
                );
            }
            if let Some(Link { other: Some(other), backhaul, .. }) = link {
                text += &format!("connection other\naddress {other}\n");
                text += &match tls.filter(|_| backhaul.is_some()) {
                    Some(tls) => format!("bridge_cafile {}\ntopic # both 1\n", tls.cert.display()),
                    None => "topic # out 2\n".to_owned(),
                };
            }
            fs::write(&file, text)?;
            let mut args = owned(&["-c", &path]);
            if rustix::process::geteuid().is_root() {
                // It would give up root, and with it the files of this run.
                fs::write(&file, format!("user root\n{}", fs::read_to_string(&file)?))?;
            }
            args.shrink_to_fit();
            args
        }
        Peer::Rumqttd => {
            fs::write(&file, rumqttd_config(wanted))?;
            owned(&["-c", &path, "-q"])
        }
        Peer::Rmqttd => {
            fs::write(&file, rmqttd_config(wanted, kept))?;
            if kept {
                let path = dir.join("sessions");
                let text = format!(
                    "storage.type = \"sled\"\nstorage.sled.path = \"{}\"\n\
                     storage.sled.cache_capacity = \"1G\"\n",
                    path.display()
                );
                fs::write(dir.join("rmqtt-session-storage.toml"), text)?;
            }
            owned(&["-f", &path])
        }
    })
}

/// One more listener of Verge.
fn verge_url(scheme: Scheme, addr: SocketAddr) -> String {
    match scheme {
        Scheme::Tcp => format!("tcp://{addr}"),
        Scheme::Tls => format!("tls://{addr}"),
        Scheme::Quic => format!("quic://{addr}"),
        Scheme::Ws => format!("ws://{addr}{PATH}"),
        Scheme::Wss => format!("wss://{addr}{PATH}"),
    }
}

/// What the work needs, beyond Verge's defaults.
const VERGE_SETTINGS: [&str; 2] = [
    "topics=[{filter='fleet/warning', class='safety'}, {filter='fleet/command/#', class='control'}]",
    "session.subscriptions_max=1000000",
];

const VERGE_QUEUES: [&str; 2] = ["queue.messages_max=1000000", "queue.bytes_max=1073741824"];

/// Twice what an exchange has under way: other brokers keep it at QoS 0 too.
const VERGE_ROOM: [&str; 1] = ["queue.output_bytes_high=16777216"];

/// Most messages in flight to a client, which is Verge's default; other brokers are told.
const INFLIGHT_MAX: u16 = 4_096;

/// And from a client.
const VERGE_WINDOWS: [&str; 1] = ["session.receive_maximum=4096"];

fn rumqttd_config(wanted: &Wanted<'_>) -> String {
    let Wanted { addr, secure, tls, held, .. } = *wanted;
    let server = |kind: &str, name: &str, addr: SocketAddr, more: &str| {
        format!(
            "[{kind}.{name}]\nname = \"{name}\"\nlisten = \"{addr}\"\nnext_connection_delay_ms = 0\n\
             [{kind}.{name}.connections]\nconnection_timeout_ms = 60000\n\
             max_payload_size = 1048576\nmax_inflight_count = {INFLIGHT_MAX}\ndynamic_filters = true\n{more}"
        )
    };
    let mut text = format!(
        "id = 0\n[router]\nid = 0\nmax_connections = {CONNECTIONS_MAX}\n\
         max_outgoing_packet_count = {INFLIGHT_MAX}\nmax_segment_size = 104857600\nmax_segment_count = 10\n"
    );
    text += &server("v4", "tcp", addr, "");
    if let Some(files) = tls {
        let (cert, key) = (files.cert.display(), files.key.display());
        let more = format!("[v4.tls.tls]\ncertpath = \"{cert}\"\nkeypath = \"{key}\"\n");
        text += &server("v4", "tls", secure, &more);
    }
    if let Some((_, addr)) = held {
        text += &server("ws", "ws", addr, "");
    }
    text
}

fn rmqttd_config(wanted: &Wanted<'_>, kept: bool) -> String {
    let Wanted { dir, addr, secure, tls, modest, .. } = *wanted;
    let inflight = if modest { String::new() } else { format!("max_inflight = {INFLIGHT_MAX}\n") };
    // Without their plugins retained messages are not kept, and a shared subscription is sent nothing.
    let storage = if kept { ", \"rmqtt-session-storage\"" } else { "" };
    let plugins = format!("\"rmqtt-retainer\", \"rmqtt-shared-subscription\"{storage}");
    let limits = format!(
        "max_connections = {CONNECTIONS_MAX}\nmax_handshaking_limit = 10000\nallow_anonymous = true\n\
         {inflight}max_mqueue_len = 1000000\nmqueue_rate_limit = \"10000000,1s\"\n\
         max_packet_size = \"2m\"\nmax_subscriptions = 0\nnodelay = true\n\
         session_expiry_interval = \"2h\"\n"
    );
    let mut text = format!(
        "[node]\nid = 1\n[node.busy]\ncheck_enable = false\n[plugins]\ndir = \"{0}\"\ndefault_startups = [{plugins}]\n\
         [log]\nto = \"off\"\nlevel = \"error\"\ndir = \"{0}\"\nfile = \"rmqtt.log\"\n\
         [rpc]\nserver_addr = \"127.0.0.1:0\"\n\
         [listener.tcp.external]\naddr = \"{addr}\"\n{limits}",
        dir.display()
    );
    if let Some(files) = tls {
        text += &format!(
            "[listener.tls.external]\naddr = \"{secure}\"\ncert = \"{}\"\nkey = \"{}\"\n{limits}",
            files.cert.display(),
            files.key.display()
        );
    }
    text
}
