//! Resolves the host names of a node's addresses. Shared with `verge-cloud`.
//!
//! | key | resolved | by |
//! |---|---|---|
//! | `mesh.listen`, `admin.listen` | once, before the socket is bound | [`resolve_own`] |
//! | `mesh.advertise` | at startup, then repeatedly | both |
//! | `mesh.join` | repeatedly | [`NameWatch`] |
//!
//! The system resolver blocks, for many seconds if a DNS server is unreachable. Each watched name
//! therefore has its own thread, and nothing waits for that thread, not even shutdown.

mod watch;

use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::sync::mpsc::sync_channel;
use std::thread::Builder;
use std::time::Duration;

use verge_config::endpoint::HostName;
use verge_config::{Config, ConfigError};

pub use self::watch::NameWatch;
use super::links::listen_addr;

/// Addresses of one name that are used: as many as can be dialled at once.
const RECORDS_MAX: usize = verge_mesh::DIALS_MAX;

/// Further lookups of a name to listen on, before the node refuses to start.
const LISTEN_RETRIES: u32 = 6;

/// Pause before a failed lookup is first repeated.
const RETRY_MIN: Duration = Duration::from_millis(500);

/// How long startup waits for the address of `mesh.advertise`. Clients are served without it.
const ADVERTISE_WAIT: Duration = Duration::from_secs(1);

/// The configuration with the addresses of `mesh.listen`, `mesh.advertise` and `admin.listen`
/// filled in where they are names. This blocks: call it once, at startup.
///
/// # Errors
/// A name to listen on does not resolve.
pub fn resolve_own(mut config: Config) -> Result<Config, ConfigError> {
    if let Some(name) = &config.admin.listen.name {
        config.admin.listen.addr = to_listen_on("admin.listen", name)?;
    }
    let mesh = &mut config.mesh;
    if let Some(name) = &mesh.listen.name {
        mesh.listen.addr = Some(to_listen_on("mesh.listen", name)?);
    }
    if let Some(name) = mesh.advertise.name.clone().filter(|_| mesh.is_on()) {
        let socket = Socket { bound: listen_addr(mesh), dev: mesh.dev };
        let (found, result) = sync_channel(1);
        // On any failure the watch finds the address later, and logs why it cannot yet.
        let _ = Builder::new().name("resolve".into()).spawn(move || {
            let _ = found.send(lookup(&name));
        });
        let records = result.recv_timeout(ADVERTISE_WAIT).ok().and_then(Result::ok);
        mesh.advertise.addr = records.and_then(|records| socket.advertised(&records, None));
    }
    Ok(config)
}

fn to_listen_on(key: &str, name: &HostName) -> Result<SocketAddr, ConfigError> {
    let mut records = lookup(name);
    for _ in 0..LISTEN_RETRIES {
        if records.is_ok() {
            break;
        }
        pause(RETRY_MIN);
        records = lookup(name);
    }
    let best = records.and_then(|records| {
        let best = records.into_iter().min_by_key(|addr| preference(*addr));
        best.ok_or_else(|| io::Error::other("it has no address"))
    });
    best.map_err(|error| {
        ConfigError::Conflict(format!("{key} = \"{name}\": the name does not resolve: {error}"))
    })
}

/// Asks the system resolver. Blocks.
fn lookup(name: &HostName) -> io::Result<Vec<SocketAddr>> {
    Ok((name.host.as_str(), name.port).to_socket_addrs()?.collect())
}

#[expect(clippy::disallowed_methods, reason = "resolver threads and startup have no runtime")]
fn pause(span: Duration) {
    std::thread::sleep(span);
}

/// Orders the records of one of this node's names: addresses of this machine first, then those
/// that other machines can reach, then IPv4.
fn preference(addr: SocketAddr) -> (bool, bool, bool) {
    let mut any_port = addr;
    any_port.set_port(0);
    (UdpSocket::bind(any_port).is_err(), addr.ip().is_loopback(), addr.is_ipv6())
}

/// The mesh socket, which decides what addresses are of use.
#[derive(Debug, Clone, Copy)]
struct Socket {
    bound: SocketAddr,
    /// `mesh.dev`: only loopback addresses are allowed.
    dev: bool,
}

impl Socket {
    fn allows(self, addr: SocketAddr) -> bool {
        !addr.ip().is_unspecified() && (!self.dev || addr.ip().is_loopback())
    }

    /// A socket on `[::]` reaches both families; any other reaches its own.
    fn reaches(self, addr: SocketAddr) -> bool {
        let is_dual_stack = self.bound.is_ipv6() && self.bound.ip().is_unspecified();
        is_dual_stack || self.bound.is_ipv6() == addr.is_ipv6()
    }

    /// The records of a seed's name that can be dialled, in a stable order.
    fn seeds(self, mut records: Vec<SocketAddr>) -> Vec<SocketAddr> {
        records.retain(|addr| self.allows(*addr) && self.reaches(*addr));
        records.sort_unstable();
        records.dedup();
        records.truncate(RECORDS_MAX);
        records
    }

    /// The record to advertise. `current` stays while it is among the records, unless another fits
    /// better: DNS may list this machine's address, or the socket's family, only later.
    fn advertised(self, records: &[SocketAddr], current: Option<SocketAddr>) -> Option<SocketAddr> {
        let allowed = records.iter().copied().filter(|addr| self.allows(*addr));
        allowed.min_by_key(|addr| {
            let is_other = (Some(*addr) != current, addr.ip() != self.bound.ip());
            let (is_foreign, is_loopback, is_ipv6) = preference(*addr);
            (!self.reaches(*addr), is_foreign, is_other, is_loopback, is_ipv6, *addr)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addrs(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn only_records_that_the_socket_can_dial_are_seeds() {
        let records = addrs(&["[::1]:1", "192.0.2.1:1", "127.0.0.1:1", "127.0.0.1:1", "0.0.0.0:1"]);
        let seeds = |bound: &str, dev: bool| {
            Socket { bound: bound.parse().unwrap(), dev }.seeds(records.clone())
        };
        assert_eq!(seeds("0.0.0.0:7", false), addrs(&["127.0.0.1:1", "192.0.2.1:1"]));
        assert_eq!(seeds("[::]:7", false), addrs(&["127.0.0.1:1", "192.0.2.1:1", "[::1]:1"]));
        assert_eq!(seeds("127.0.0.1:7", true), addrs(&["127.0.0.1:1"]));
    }

    #[test]
    fn the_advertised_record_is_the_current_one_or_else_the_bound_one() {
        let socket = Socket { bound: "127.0.0.2:7".parse().unwrap(), dev: true };
        let records = addrs(&["[::1]:7", "127.0.0.1:7", "127.0.0.2:7"]);
        assert_eq!(socket.advertised(&records, None), Some(records[2]));
        assert_eq!(socket.advertised(&records, Some(records[1])), Some(records[1]));
        assert_eq!(socket.advertised(&records[..2], Some(records[2])), Some(records[1]));
        assert_eq!(socket.advertised(&records[..2], Some(records[0])), Some(records[1]));
    }
}
