//! Hundreds of QUIC clients on one socket. They run only while they are asked to do something, and are as if out of
//! coverage otherwise.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Connection, Endpoint, RecvStream, SendStream, TransportConfig};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use tokio::runtime::Runtime;

use super::{V5, subscribe};
use crate::client::{bytes_of, connect};
use crate::quic::Road;
use crate::time::{Duration, SOON};

/// Both halves of a stream.
pub(super) type Stream = (SendStream, RecvStream);

/// Their socket.
pub(super) struct Crowd {
    endpoint: Endpoint,
    node: SocketAddr,
    runtime: Runtime,
}

impl Crowd {
    /// Each takes so many bytes of a stream before it reads them.
    pub(super) fn at(road: &Road, stream_window: u32) -> Self {
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_file_iter(&road.ca).expect("it is there") {
            roots.add(certificate.expect("a certificate")).expect("a certificate");
        }
        let provider = verge_mesh::provider();
        let tls = rustls::ClientConfig::builder_with_provider(provider);
        let tls = tls.with_safe_default_protocol_versions().expect("ring has them");
        let mut tls = tls.with_root_certificates(roots).with_no_client_auth();
        tls.alpn_protocols = vec![b"mqtt".to_vec()];
        let tls = QuicClientConfig::try_from(tls).expect("TLS 1.3 is there");
        let mut transport = TransportConfig::default();
        transport.stream_receive_window(stream_window.into()).max_idle_timeout(None);
        let mut config = ClientConfig::new(Arc::new(tls));
        config.transport_config(Arc::new(transport));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a runtime can be made");
        let endpoint =
            runtime.block_on(async { Endpoint::client((Ipv4Addr::LOCALHOST, 0).into()) });
        let mut endpoint = endpoint.expect("a socket can be made");
        endpoint.set_default_client_config(config);
        Self { endpoint, node: road.quic, runtime }
    }

    /// Lets all run until this is done.
    pub(super) fn run<T>(&self, what: impl Future<Output = T>) -> T {
        let in_time = async { tokio::time::timeout(SOON * 4, what).await };
        self.runtime.block_on(in_time).expect("none hangs")
    }

    /// Lets all run for so long.
    pub(super) fn run_for(&self, span: Duration) {
        self.run(async { tokio::time::sleep(span).await });
    }

    /// A client after its handshake, and its control stream.
    pub(super) async fn silent(&self) -> (Connection, Stream) {
        let connecting = self.endpoint.connect(self.node, "localhost").expect("a right address");
        let connection = connecting.await.expect("the node listens");
        let control = connection.open_bi().await.expect("a stream may be opened");
        (connection, control)
    }

    /// The same after a CONNECT that was accepted.
    pub(super) async fn connected(&self, number: usize) -> (Connection, Stream) {
        let (connection, mut control) = self.silent().await;
        let packet = bytes_of(&connect(&format!("quic-{number}"), V5, true), V5);
        assert_eq!(answer(&mut control, &packet).await[1], 0, "CONNACK");
        (connection, control)
    }
}

/// Subscribes to `all` at QoS 0.
pub(super) async fn subscribe_on(stream: &mut Stream) {
    subscribe_to("all", stream).await;
}

/// The same to any filter.
pub(super) async fn subscribe_to(filter: &str, stream: &mut Stream) {
    let packet = subscribe(1, std::iter::once(filter.to_owned()), 0);
    assert_eq!(answer(stream, &packet).await, [0, 1, 0, 0], "SUBACK");
}

/// What is behind the fixed header of a packet's answer, which is short.
async fn answer((send, receive): &mut Stream, packet: &[u8]) -> Vec<u8> {
    send.write_all(packet).await.expect("the node reads");
    let mut header = [0; 2];
    receive.read_exact(&mut header).await.expect("the node answers");
    let mut body = vec![0; usize::from(header[1])];
    receive.read_exact(&mut body).await.expect("the node answers");
    body
}
