//! One end of a real QUIC connection on a simulated path.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use quinn_proto::{
    ClientConfig, Connection, DatagramEvent, Dir, Endpoint, ServerConfig, StreamId, TransportConfig,
};

use super::{Control, ms, now};

static ZEROS: [u8; 65_536] = [0; 65_536];

pub(super) struct End {
    endpoint: Endpoint,
    pub(super) connection: Option<Connection>,
    /// When it has data to send. It dials no earlier.
    pub(super) busy: Range<Duration>,
    pub(super) has_begun: bool,
    /// Unacknowledged bytes at most.
    ahead_max: u64,
    sends: Option<StreamId>,
    reads: Option<StreamId>,
    /// What it has read while the run was measured, and when last.
    pub(super) read: usize,
    pub(super) read_at: Duration,
}

impl End {
    /// The end that dials, and the other.
    pub(super) fn pair(
        control: Control,
        busy: [Range<Duration>; 2],
        ahead_max: u64,
        seed: u8,
    ) -> [Self; 2] {
        // Its signatures are of one length, so that runs are alike.
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        let mut params = rcgen::CertificateParams::new(["node".to_owned()]).unwrap();
        params.serial_number = Some(1.into());
        let certificate = params.self_signed(&key).unwrap().der().clone();
        let mut roots = rustls::RootCertStore::empty();
        roots.add(certificate.clone()).unwrap();
        let mut transport = TransportConfig::default();
        transport.congestion_controller_factory(control).initial_rtt(ms(100));
        transport.stream_receive_window((4_u32 << 20).into()).keep_alive_interval(Some(ms(3_000)));
        let transport = Arc::new(transport);
        let mut server = ServerConfig::with_single_cert(vec![certificate], key.into()).unwrap();
        server.transport_config(Arc::clone(&transport));
        let mut client = ClientConfig::with_root_certificates(Arc::new(roots)).unwrap();
        client.transport_config(transport);
        let [dials, accepts] = busy;
        let mut ends =
            [(None, dials), (Some(Arc::new(server)), accepts)].map(|(server, busy)| Self {
                endpoint: Endpoint::new(Arc::default(), server, true, Some([seed; 32])),
                connection: None,
                busy,
                has_begun: false,
                ahead_max,
                sends: None,
                reads: None,
                read: 0,
                read_at: Duration::ZERO,
            });
        ends[0].connection =
            Some(ends[0].endpoint.connect(now(), client, address(1), "node").unwrap().1);
        ends
    }

    pub(super) fn receive(&mut self, from_side: usize, packet: BytesMut) {
        match self.endpoint.handle(now(), address(from_side), None, None, packet, &mut Vec::new()) {
            Some(DatagramEvent::NewConnection(incoming)) => {
                let accepted = self.endpoint.accept(incoming, now(), &mut Vec::new(), None);
                self.connection = Some(accepted.unwrap().1);
            }
            Some(DatagramEvent::ConnectionEvent(_, event)) => {
                self.connection.as_mut().unwrap().handle_event(event)
            }
            Some(DatagramEvent::Response(_)) | None => {}
        }
    }

    /// Writes some windows ahead while it is busy, and says how many bytes it could read.
    pub(super) fn work(&mut self, time: Duration, is_idle: bool) -> usize {
        let Some(connection) = &mut self.connection else { return 0 };
        connection.handle_timeout(now());
        while connection.poll().is_some() {}
        if self.busy.contains(&time) && !is_idle && !connection.is_handshaking() {
            let ahead = 4 * connection.congestion_state().window();
            connection.set_send_window(ahead.clamp(32 << 10, self.ahead_max));
            self.sends = self.sends.or_else(|| connection.streams().open(Dir::Uni));
            while self.sends.is_some_and(|id| connection.send_stream(id).write(&ZEROS).is_ok()) {}
        }
        self.reads = self.reads.or_else(|| connection.streams().accept(Dir::Uni));
        let Some(mut stream) = self.reads.map(|id| connection.recv_stream(id)) else { return 0 };
        let mut chunks = stream.read(true).unwrap();
        let read =
            std::iter::from_fn(|| chunks.next(usize::MAX).ok()?).map(|it| it.bytes.len()).sum();
        // Packets are asked for next in any case.
        let _ = chunks.finalize();
        read
    }
}

fn address(side: usize) -> SocketAddr {
    ([192, 0, 2, 1 + side as u8], 7_000).into()
}
