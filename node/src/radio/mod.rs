//! Roadside radios, which exchange V2X messages with the node in UDP datagrams.
//!
//! Each radio is an MQTT client within the process, so permissions, signatures, rules and scopes apply
//! unchanged. One thread serves all, and a node without radios has none.
//!
//! | file | responsibility |
//! |---|---|
//! | `client` | a radio's sockets and its MQTT connection |
//! | `receive` | from a datagram to a topic and a payload |
//! | `send` | from a message to a datagram |
//! | `counts` | what was passed on, what was dropped, and what is wrong |

mod client;
mod counts;
mod rate;
mod receive;
mod send;

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};

use socket2::SockRef;
use tokio::sync::watch;
use verge_config::Config;

use self::client::Client;
pub(crate) use self::counts::Counts;
use crate::alarm::Alarm;
use crate::listener::inner::InnerListener;

/// Asked of the system for each socket, which gives at most `net.core.rmem_max`.
const RECEIVE_BUFFER_BYTES: usize = 4 << 20;

#[derive(Debug, thiserror::Error)]
#[error("radios[{index}].listen = \"{address}\": {cause}")]
pub(crate) struct BindError {
    index: usize,
    address: SocketAddr,
    cause: io::Error,
}

/// The radios of a node that is starting.
pub(crate) struct Radios {
    sockets: Vec<Option<UdpSocket>>,
    counts: Arc<[Counts]>,
}

impl Radios {
    pub(crate) fn bind(config: &Config) -> Result<Self, BindError> {
        let radios = &config.radios;
        let sockets = radios.iter().enumerate().map(|(index, radio)| {
            let bound =
                |address| bind(address).map_err(|cause| BindError { index, address, cause });
            radio.listen.map(bound).transpose()
        });
        let counts = radios.iter().map(|it| Counts::new(&it.name)).collect();
        Ok(Self { sockets: sockets.collect::<Result<_, _>>()?, counts })
    }

    /// In the order of the configuration.
    pub(crate) fn counts(&self) -> Arc<[Counts]> {
        Arc::clone(&self.counts)
    }

    /// Starts their thread, if there are any.
    pub(crate) fn spawn(
        self,
        config: &Config,
        listener: InnerListener,
        alarm: Alarm,
        mut stop: watch::Receiver<bool>,
    ) -> io::Result<Option<JoinHandle<()>>> {
        if self.sockets.is_empty() {
            return Ok(None);
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let listener = Arc::new(listener);
        for (index, socket) in self.sockets.into_iter().enumerate() {
            let _within = runtime.enter();
            let client = Client::new(config, index, socket, Arc::clone(&self.counts))?;
            runtime.spawn(client.run(Arc::clone(&listener)));
        }
        let serve = move || {
            let _alarm = alarm;
            runtime.block_on(async { drop(stop.wait_for(|stop| *stop).await) });
        };
        Builder::new().name("radios".into()).spawn(serve).map(Some)
    }
}

fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(address)?;
    SockRef::from(&socket).set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
    socket.set_nonblocking(true).map(|()| socket)
}
