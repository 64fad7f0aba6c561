//! Where the nodes of a mesh stand: each in a network namespace of its own, joined to the test's by
//! a pair of virtual interfaces and to no other node. Where the system allows no namespaces they
//! stand on loopback, which is said.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr as Name, UnixListener};
use std::process::Command;

use crate::ports;
use crate::programs::{installed, run};
use crate::skip::skip;

/// Networks for tests: 198.18.0.0/16 is for measurements between networks (RFC 2544).
const LANDS: u8 = 255;

/// Places of one network: each takes four addresses.
pub(super) const PLACES_MAX: usize = 63;

/// Ports in a namespace.
const MESH_PORT: u16 = 7_883;
const MQTT_PORT: u16 = 1_883;
const ADMIN_PORT: u16 = 18_083;

/// Where a node stands.
pub(crate) struct Place {
    /// Where it listens for other nodes.
    pub(crate) mesh: SocketAddr,
    /// Where clients connect.
    pub(crate) mqtt: SocketAddr,
    /// Its admin API.
    pub(crate) admin: SocketAddr,
    /// The test's address on its network.
    pub(crate) host: IpAddr,
    namespace: Option<Namespace>,
}

/// All places of a test.
pub(crate) struct Land {
    pub(crate) places: Vec<Place>,
    /// The network's number is this test's until then.
    _held: Option<UnixListener>,
}

struct Namespace {
    name: String,
    /// The test's end of the pair of interfaces.
    interface: String,
}

impl Land {
    /// So many places.
    pub(crate) fn of(count: usize) -> Self {
        assert!(count <= PLACES_MAX, "{count} places");
        let (number, held) = hold_a_network();
        let mut places = Vec::with_capacity(count);
        for index in 0..count {
            match Place::apart(number, index) {
                Ok(place) => places.push(place),
                Err(said) => {
                    skip(&format!("no network namespaces here, only loopback: {said}"));
                    let places = (0..count).map(|_| Place::on_loopback()).collect();
                    return Self { places, _held: None };
                }
            }
        }
        Self { places, _held: Some(held) }
    }
}

impl Place {
    fn on_loopback() -> Self {
        Self {
            mesh: ports::free(),
            mqtt: ports::free(),
            admin: ports::free(),
            host: Ipv4Addr::LOCALHOST.into(),
            namespace: None,
        }
    }

    fn apart(number: u8, index: usize) -> Result<Self, String> {
        let base = u8::try_from(index * 4).expect("places are bounded");
        let (host, node) = (base + 1, base + 2);
        let namespace = Namespace {
            name: format!("verge-{number}-{index}"),
            interface: format!("verge{number}-{index}"),
        };
        let Namespace { name, interface } = &namespace;
        // Left by a test that was killed: the number is ours now.
        namespace.remove();
        ip(&format!("netns add {name}"))?;
        let address = |last: u8| Ipv4Addr::new(198, 18, number, last);
        let made = [
            format!("link add {interface} type veth peer name eth0 netns {name}"),
            format!("addr add {}/30 dev {interface}", address(host)),
            format!("link set {interface} up"),
            format!("-n {name} addr add {}/30 dev eth0", address(node)),
            format!("-n {name} link set eth0 up"),
            format!("-n {name} link set lo up"),
            format!("-n {name} route add default via {}", address(host)),
        ]
        .iter()
        .try_for_each(|line| ip(line));
        made?;
        let at = |port| SocketAddr::from((address(node), port));
        Ok(Self {
            mesh: at(MESH_PORT),
            mqtt: at(MQTT_PORT),
            admin: at(ADMIN_PORT),
            host: address(host).into(),
            namespace: Some(namespace),
        })
    }

    /// What a command must begin with to run here.
    pub(super) fn within(&self) -> Vec<String> {
        let Some(Namespace { name, .. }) = &self.namespace else { return Vec::new() };
        ["ip", "netns", "exec", name].map(str::to_owned).into()
    }

    /// Takes the interface up or down; false where there is none.
    pub(super) fn set_link(&self, is_up: bool) -> bool {
        let Some(Namespace { interface, .. }) = &self.namespace else { return false };
        let state = if is_up { "up" } else { "down" };
        ip(&format!("link set {interface} {state}")).expect("an interface of ours");
        true
    }

    /// Drops what comes from or goes to other nodes in the kernel, or lets it pass again; false where
    /// that is not possible.
    pub(super) fn set_drop(&self, drops: bool) -> bool {
        let Some(Namespace { name, .. }) = &self.namespace else { return false };
        let rules = match drops {
            true => format!(
                "add table inet verge; \
                 add chain inet verge in {{ type filter hook input priority 0; }}; \
                 add rule inet verge in udp dport {MESH_PORT} drop"
            ),
            false => "delete table inet verge".to_owned(),
        };
        let nft = installed("ip").args(["netns", "exec", name, "nft", &rules]).output();
        let worked = nft.as_ref().is_ok_and(|output| output.status.success());
        if !worked {
            skip(&format!("no nftables here: {nft:?}"));
        }
        worked
    }
}

impl Namespace {
    /// The kernel removes a namespace's interfaces some time after the namespace, and until then
    /// their names are taken. Deleting an interface is immediate.
    fn remove(&self) {
        let _ = ip(&format!("link del {}", self.interface));
        let _ = ip(&format!("netns del {}", self.name));
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        self.remove();
    }
}

fn ip(line: &str) -> Result<(), String> {
    if !std::path::Path::new("/usr/sbin/ip").exists() && !std::path::Path::new("/sbin/ip").exists()
    {
        return Err("there is no program `ip`".to_owned());
    }
    let output = run(Command::new("ip").args(line.split(' ')));
    match output.status.success() {
        true => Ok(()),
        false => Err(format!("ip {line}: {}", String::from_utf8_lossy(&output.stderr).trim())),
    }
}

/// A network that no other test has, of this process or of another.
fn hold_a_network() -> (u8, UnixListener) {
    let held = (0..LANDS).find_map(|number| {
        let name = Name::from_abstract_name(format!("verge-land-{number}")).expect("a short name");
        Some((number, UnixListener::bind_addr(&name).ok()?))
    });
    held.expect("a network that is free")
}
