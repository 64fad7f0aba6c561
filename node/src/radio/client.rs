//! A radio's sockets, and its MQTT connection to the node.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UdpSocket, UnixStream};
use tokio::time::{Instant, sleep, sleep_until};
use verge_config::Config;
use verge_model::wire::{POSITION, PUBLISHER_PROPERTY, RADIO_PROPERTY};
use verge_model::{ClientKey, LatLon, Millis, Now};
use verge_mqtt_proto::{
    Connect, ConnectProperties, DecodeLimits, Packet, PacketId, ProtocolVersion, Publish,
    PublishProperties, QoS, ReasonCode, RetainHandling, Subscribe, SubscribeFilters,
    SubscriptionOptions, SubscriptionRequest, UserProperties, decode,
};

use super::counts::{Counts, Received, Sent, Trouble};
use super::receive::{DATAGRAM_BYTES_MAX, Receiver};
use super::send::Sender;
use crate::listener::inner::InnerListener;

const RECONNECT_AFTER: Duration = Duration::from_secs(1);

/// How soon a refused subscription is made again, since permissions may have changed.
const RESUBSCRIBE_AFTER: Duration = Duration::from_secs(10);

/// Most bytes that wait for the shard, beyond its socket. Further datagrams are dropped.
const OUTPUT_BYTES_MAX: usize = 256 << 10;

/// Most datagrams that are read before the connection has its turn.
const READS_MAX: usize = 128;

/// Datagrams that come closer together are gathered for this long, so that they wake the shard once.
const GATHER: Duration = Duration::from_millis(1);

/// After so many datagrams in a row are dropped for their sender or framing, the alarm says so.
const UNUSABLE_MAX: u32 = 20;

/// The shard has applied the node's limits to what it sends.
const LIMITS: DecodeLimits =
    DecodeLimits { packet_bytes_max: usize::MAX, topic_levels_max: usize::MAX };

#[derive(Debug, thiserror::Error)]
enum Ended {
    #[error("the node refuses it as a client: {}", .0.name())]
    Refused(ReasonCode),
    #[error("its connection to the node has failed: {0}")]
    Io(#[from] io::Error),
}

pub(super) struct Client {
    name: String,
    /// Its principal names the node, so that the radios of two nodes share no session.
    key: ClientKey,
    position: Option<LatLon>,
    socket: Option<UdpSocket>,
    receiver: Receiver,
    senders: Vec<Sender>,
    counts: Arc<[Counts]>,
    index: usize,
    output: BytesMut,
    is_connected: bool,
    /// The identifiers of the subscriptions that were refused.
    refused: BTreeSet<u16>,
    /// The node's largest packet.
    packet_bytes_max: usize,
    ping_period: Option<Duration>,
    unusable: u32,
    read_at: Millis,
    /// Set while datagrams are gathered.
    next_read: Option<Instant>,
}

impl Client {
    pub(super) fn new(
        config: &Config,
        index: usize,
        socket: Option<std::net::UdpSocket>,
        counts: Arc<[Counts]>,
    ) -> io::Result<Self> {
        let (section, position) = (&config.radios[index], config.node.position.map(|it| it.0));
        let client_id = section.client_id();
        let principal = format!("{client_id}@{}", config.node.id).into();
        Ok(Self {
            name: section.name.clone(),
            key: ClientKey { principal, client_id: client_id.into() },
            position,
            socket: socket.map(UdpSocket::from_std).transpose()?,
            receiver: Receiver::new(section.clone(), position),
            senders: section.send.iter().cloned().map(Sender::new).collect::<io::Result<_>>()?,
            counts,
            index,
            output: BytesMut::new(),
            is_connected: false,
            refused: BTreeSet::new(),
            packet_bytes_max: usize::MAX,
            ping_period: None,
            unusable: 0,
            read_at: Millis(0),
            next_read: None,
        })
    }

    fn counts(&self) -> &Counts {
        &self.counts[self.index]
    }

    pub(super) async fn run(mut self, listener: Arc<InnerListener>) {
        loop {
            let Err(ended) = self.serve(&listener).await;
            // What came meanwhile is dropped, and not published late.
            self.is_connected = false;
            let mut pause = std::pin::pin!(sleep(RECONNECT_AFTER));
            loop {
                tokio::select! {
                    () = &mut pause => break,
                    () = readable(self.socket.as_ref(), self.next_read) => self.receive(listener.now()),
                }
            }
            // Not at once, because a node that stops closes it too.
            self.counts().set(Trouble::Connection, Some(ended.to_string()));
        }
    }

    async fn serve(&mut self, listener: &InnerListener) -> Result<std::convert::Infallible, Ended> {
        let mut stream = self.connect(listener).await?;
        let ((mut reader, mut writer), mut input) = (stream.split(), BytesMut::new());
        let (mut pinged, mut subscribed) = (Instant::now(), Instant::now());
        loop {
            let ping_at = pinged + self.ping_period.unwrap_or_default();
            tokio::select! {
                read = reader.read_buf(&mut input) => {
                    if read? == 0 {
                        return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
                    }
                    while let Some((packet, used)) =
                        decode(&input, ProtocolVersion::V5, &LIMITS).map_err(io::Error::other)?
                    {
                        self.take(packet, listener.now())?;
                        input.advance(used);
                    }
                    input.reserve(DATAGRAM_BYTES_MAX);
                }
                // After a failed write the node's DISCONNECT is still to be read.
                written = writer.write_buf(&mut self.output), if !self.output.is_empty() => {
                    written.is_err().then(|| self.output.clear());
                }
                () = readable(self.socket.as_ref(), self.next_read), if self.is_connected => self.receive(listener.now()),
                () = async { sleep_until(subscribed + RESUBSCRIBE_AFTER).await }, if !self.refused.is_empty() => {
                    subscribed = Instant::now();
                    let refused = self.refused.clone();
                    self.subscribe(|id| refused.contains(&id));
                }
                () = async { sleep_until(ping_at).await }, if self.ping_period.is_some() => {
                    pinged = Instant::now();
                    queue(&Packet::Pingreq, &mut self.output);
                }
            }
        }
    }

    async fn connect(&mut self, listener: &InnerListener) -> io::Result<UnixStream> {
        // Only `$near` needs it. Its messages are at the node unless they say otherwise.
        let position = self.position.filter(|_| !self.senders.is_empty());
        let position = position.map(|at| format!("{},{}", at.lat, at.lon));
        let pairs = Vec::from_iter(position.iter().map(|it| (POSITION, it.as_str())));
        let connect = Connect {
            version: ProtocolVersion::V5,
            is_bridge: false,
            clean_start: true,
            keep_alive_secs: 0,
            client_id: &self.key.client_id,
            will: None,
            username: None,
            password: None,
            properties: ConnectProperties {
                user_properties: UserProperties::from_pairs(&pairs),
                ..<_>::default()
            },
        };
        self.output.clear();
        queue(&Packet::Connect(connect), &mut self.output);
        // Not loopback, which permissions may trust: anybody with a transmitter speaks through it.
        let peer = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        listener.open_radio(&self.key, peer, self.output.split().into()).await
    }

    /// Subscribes to each filter once, with the place of its first entry as the identifier.
    fn subscribe(&mut self, is_due: impl Fn(u16) -> bool) {
        for (id, sender) in (1..).zip(&self.senders).filter(|(id, _)| is_due(*id)) {
            let filter = sender.section.filter.as_str();
            let same = || self.senders.iter().filter(|it| it.section.filter == filter);
            if same().next().is_some_and(|first| !std::ptr::eq(first, sender)) {
                continue;
            }
            let options = SubscriptionOptions {
                retain_handling: RetainHandling::DoNotSend,
                ..SubscriptionOptions::at(QoS::AtMostOnce)
            };
            let requests = [SubscriptionRequest { filter, options }];
            let subscribe = Subscribe {
                packet_id: PacketId::new(id).expect("they are counted from 1"),
                subscription_id: Some(id.into()),
                user_properties: UserProperties::NONE,
                filters: SubscribeFilters::from_slice(&requests),
            };
            queue(&Packet::Subscribe(subscribe), &mut self.output);
        }
    }

    fn filter_of(&self, id: u32) -> Option<&str> {
        Some(&self.senders.get((id as usize).checked_sub(1)?)?.section.filter)
    }

    fn take(&mut self, packet: Packet<'_>, now: Now) -> Result<(), Ended> {
        if let Packet::Publish(publish) = &packet {
            self.send(publish, now);
        } else if let Packet::Connack(connack) = &packet {
            if connack.reason.is_error() {
                return Err(Ended::Refused(connack.reason));
            }
            let granted = &connack.properties;
            self.packet_bytes_max =
                granted.maximum_packet_size.map_or(usize::MAX, |it| it as usize);
            let keep_alive = granted.server_keep_alive.filter(|it| *it > 0);
            self.ping_period = keep_alive.map(|it| Duration::from_secs(it.into()) / 2);
            self.is_connected = true;
            self.counts().set(Trouble::Connection, None);
            self.counts().set(Trouble::Subscription, None);
            self.refused.clear();
            self.subscribe(|_| true);
        } else if let Packet::Suback(suback) = &packet {
            let id = suback.packet_id.get();
            if let Some(reason) = suback.reasons.iter().find(|it| it.is_error()) {
                let filter = self.filter_of(id.into()).unwrap_or_default();
                let cause = format!("its subscription to {filter:?} is refused: {}", reason.name());
                self.counts().set(Trouble::Subscription, Some(cause));
                self.refused.insert(id);
            } else if self.refused.remove(&id) && self.refused.is_empty() {
                self.counts().set(Trouble::Subscription, None);
            }
        } else if let Packet::Disconnect(disconnect) = &packet {
            return Err(Ended::Refused(disconnect.reason));
        }
        Ok(())
    }

    fn send(&mut self, publish: &Publish<'_>, now: Now) {
        let PublishProperties { user_properties, subscription_ids, .. } = &publish.properties;
        // It only removes a retained message.
        if publish.payload.is_empty() {
            return;
        }
        let is_from_radio = user_properties.get(RADIO_PROPERTY).is_some();
        let publisher = user_properties.get(PUBLISHER_PROPERTY).unwrap_or_default();
        for place in 0..self.senders.len() {
            let filter = Some(self.senders[place].section.filter.as_str());
            if !subscription_ids.iter().any(|id| self.filter_of(*id) == filter) {
                continue;
            }
            let sent =
                self.senders[place].send(publish.payload, publisher, is_from_radio, now.mono);
            let to = self.senders[place].section.to;
            if matches!(sent, Ok(Sent::Done) | Err(_)) {
                let cause = sent.as_ref().err().map(|it| format!("cannot send to {to}: {it}"));
                self.counts().set(Trouble::Transmission, cause);
            }
            self.counts().note_sent(sent.unwrap_or(Sent::Failed));
        }
    }

    /// Reads the datagrams that wait.
    fn receive(&mut self, now: Now) {
        let mut buffer = [0; DATAGRAM_BYTES_MAX + 1];
        let is_busy = now.mono.since(std::mem::replace(&mut self.read_at, now.mono)) < GATHER;
        self.next_read = None;
        for count in 0..READS_MAX {
            let Some(Ok((length, from))) =
                self.socket.as_ref().map(|it| it.try_recv_from(&mut buffer))
            else {
                self.next_read = (count > 1 || is_busy).then(|| Instant::now() + GATHER);
                return;
            };
            let result = self.publish(from, &buffer[..length], now).err();
            self.note(result.unwrap_or(Received::Published), from);
        }
    }

    fn publish(&mut self, from: SocketAddr, datagram: &[u8], now: Now) -> Result<(), Received> {
        let (topic, payload) = self.receiver.take(from.ip(), datagram, now)?;
        let before = self.output.len();
        if !self.is_connected || before >= OUTPUT_BYTES_MAX {
            return Err(Received::Unavailable);
        }
        let pairs = [(RADIO_PROPERTY, self.name.as_str())];
        let user_properties = UserProperties::from_pairs(&pairs);
        let publish = Publish {
            dup: false,
            qos: QoS::AtMostOnce,
            retain: false,
            topic,
            packet_id: None,
            properties: PublishProperties { user_properties, ..<_>::default() },
            payload,
        };
        queue(&Packet::Publish(publish), &mut self.output);
        // It would end the connection.
        if self.output.len() - before > self.packet_bytes_max {
            self.output.truncate(before);
            return Err(Received::TooLarge);
        }
        Ok(())
    }

    fn note(&mut self, result: Received, from: SocketAddr) {
        self.counts().note_received(result);
        let advice = match result {
            Received::OtherSender => "is not in radios.from",
            Received::UnknownFraming => "sends no known V2X message; see radios.skip_bytes",
            Received::Published => {
                if std::mem::take(&mut self.unusable) >= UNUSABLE_MAX {
                    self.counts().set(Trouble::Reception, None);
                }
                return;
            }
            Received::TooLarge | Received::OverRate | Received::Unavailable => return,
        };
        self.unusable = self.unusable.saturating_add(1);
        if self.unusable == UNUSABLE_MAX {
            let cause = format!("its datagrams are dropped: {} {advice}", from.ip());
            self.counts().set(Trouble::Reception, Some(cause));
        }
    }
}

/// Never ends for a radio that only sends. It yields now and then, so that a flood starves no other radio.
async fn readable(socket: Option<&UdpSocket>, not_before: Option<Instant>) {
    let Some(socket) = socket else { return std::future::pending().await };
    if let Some(at) = not_before {
        sleep_until(at).await;
    }
    tokio::task::consume_budget().await;
    drop(socket.readable().await);
}

fn queue(packet: &Packet<'_>, output: &mut BytesMut) {
    if let Err(error) = packet.encode(ProtocolVersion::V5, output) {
        tracing::debug!(%error, "a packet of a radio cannot be encoded");
    }
}
