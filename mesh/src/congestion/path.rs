//! Simulates a path in virtual time between two ends of a real, saturated QUIC connection.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use quinn_proto::congestion::ControllerFactory;
use quinn_proto::{
    ClientConfig, Connection, DatagramEvent, Dir, Endpoint, ServerConfig, StreamId, TransportConfig,
};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

/// How long a run takes.
const RUN: Duration = Duration::from_secs(20);

/// From when on it is measured.
const MEASURED_FROM: Duration = Duration::from_secs(10);

thread_local! {
    static NOW: Cell<Instant> = Cell::new(tokio::time::Instant::now().into_std());
}

/// The time of this thread's path.
pub(super) fn now() -> Instant {
    NOW.get()
}

/// What happens to packets, each way. Times are milliseconds.
#[derive(Debug, Clone)]
pub(super) struct Path {
    pub(super) kbit_per_second: u64,
    pub(super) delay: u64,
    /// Up to so much longer, without overtaking.
    pub(super) jitter: u64,
    /// The part that is lost by radio.
    pub(super) loss: f64,
    /// How long a packet may wait in front of the narrowest part.
    pub(super) buffer: u64,
    /// How long packets wait for those of others, from the second second on.
    pub(super) others: u64,
    /// When nothing arrives.
    pub(super) cuts: &'static [Range<u64>],
    /// Whether both ends send.
    pub(super) both: bool,
}

/// What came of it, on the worse way.
#[derive(Debug, Default)]
pub(super) struct Carried {
    /// The part of the path's rate that was read.
    pub(super) used: f64,
    /// How long 99 of 100 packets waited at most in front of the narrowest part.
    pub(super) waited: Duration,
    /// The longest time in which nothing could be read.
    pub(super) stood: Duration,
}

struct End {
    endpoint: Endpoint,
    connection: Option<Connection>,
    sends: Option<StreamId>,
    reads: Option<StreamId>,
    /// When the narrowest part of its way is free, and when its last packet arrives.
    free: Duration,
    arrives: Duration,
    read: usize,
    read_at: Duration,
}

impl Path {
    /// Runs a connection with this congestion control.
    pub(super) fn carry(
        &self,
        control: Arc<dyn ControllerFactory + Send + Sync>,
        seed: u8,
    ) -> Carried {
        let (start, mut rng) = (now(), StdRng::seed_from_u64(seed.into()));
        let mut ends = ends(control, seed);
        let mut under_way: BTreeMap<(Duration, u64), (usize, BytesMut)> = BTreeMap::new();
        let (mut time, mut number, mut buffer) = (Duration::ZERO, 0, Vec::new());
        let (mut waits, mut stood, mut woken) = (vec![Duration::ZERO], Duration::ZERO, 0);
        while time < RUN {
            let end = &mut ends[woken];
            let read = end.work(woken == 0 || self.both);
            if read > 0 && time >= MEASURED_FROM {
                stood = stood.max(time - std::mem::replace(&mut end.read_at, time));
                end.read += read;
            }
            while let Some(sent) =
                end.connection.as_mut().and_then(|it| it.poll_transmit(now(), 10, &mut buffer))
            {
                for packet in buffer.chunks(sent.segment_size.unwrap_or(sent.size)) {
                    waits.extend((time >= MEASURED_FROM).then(|| end.free.saturating_sub(time)));
                    if let Some(at) = self.arrival(end, packet.len(), time, &mut rng) {
                        number += 1;
                        under_way.insert((at, number), (1 - woken, packet.into()));
                    }
                }
                buffer.clear();
            }
            // An end does nothing but for a packet or a timer, which is no finer than a millisecond.
            let due = ends.iter_mut().zip(0..).filter_map(|(end, side)| {
                let due = end.connection.as_mut()?.poll_timeout()? - start;
                Some((ms(due.max(time).as_millis() as u64 + 1), side))
            });
            (time, woken) = due.min().unwrap_or((RUN, 0));
            let next = under_way.first_entry().filter(|next| next.key().0 < time);
            let packet = next.map(|next| next.remove_entry()).map(|((at, _), (to, packet))| {
                (time, woken) = (at, to);
                packet
            });
            NOW.set(start + time);
            if let Some(packet) = packet {
                ends[woken].receive(address(1 - woken), packet);
            }
        }
        let readers = &ends[usize::from(!self.both)..];
        let read = readers.iter().map(|end| end.read).min().unwrap();
        let most = self.kbit_per_second * 125 * (RUN - MEASURED_FROM).as_secs();
        let stood = readers.iter().map(|end| RUN - end.read_at).fold(stood, Duration::max);
        waits.sort_unstable();
        Carried { used: read as f64 / most as f64, waited: waits[waits.len() * 99 / 100], stood }
    }

    /// When a packet arrives, unless it is lost.
    fn arrival(
        &self,
        from: &mut End,
        bytes: usize,
        time: Duration,
        rng: &mut StdRng,
    ) -> Option<Duration> {
        let is_cut = self.cuts.iter().any(|cut| (ms(cut.start)..ms(cut.end)).contains(&time));
        if is_cut || from.free > time + ms(self.buffer) {
            return None;
        }
        from.free = from.free.max(time)
            + Duration::from_micros(bytes as u64 * 8_000 / self.kbit_per_second);
        let others = if time > ms(1_000) { self.others } else { 0 };
        let takes = ms(self.delay + others) + ms(self.jitter).mul_f64(rng.random());
        from.arrives = from.arrives.max(from.free + takes);
        (!rng.random_bool(self.loss)).then_some(from.arrives)
    }
}

impl End {
    fn receive(&mut self, from: SocketAddr, packet: BytesMut) {
        match self.endpoint.handle(now(), from, None, None, packet, &mut Vec::new()) {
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

    /// Writes all that is taken if it `sends`, and says how many bytes it could read.
    fn work(&mut self, sends: bool) -> usize {
        let Some(connection) = &mut self.connection else { return 0 };
        connection.handle_timeout(now());
        while connection.poll().is_some() {}
        if sends && !connection.is_handshaking() {
            self.sends = self.sends.or_else(|| connection.streams().open(Dir::Uni));
            while self
                .sends
                .is_some_and(|id| connection.send_stream(id).write(&[0; 65_536]).is_ok())
            {
            }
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

/// The one that dials, and the other.
fn ends(control: Arc<dyn ControllerFactory + Send + Sync>, seed: u8) -> [End; 2] {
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
    let mut ends = [None, Some(Arc::new(server))].map(|server| End {
        endpoint: Endpoint::new(Arc::default(), server, true, Some([seed; 32])),
        connection: None,
        sends: None,
        reads: None,
        free: Duration::ZERO,
        arrives: Duration::ZERO,
        read: 0,
        read_at: MEASURED_FROM,
    });
    ends[0].connection =
        Some(ends[0].endpoint.connect(now(), client, address(1), "node").unwrap().1);
    ends
}

fn address(side: usize) -> SocketAddr {
    ([192, 0, 2, 1 + side as u8], 7_000).into()
}

pub(super) fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}
