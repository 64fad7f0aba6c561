//! The fields of messages and events, under EMQX's names.

use bytes::Bytes;
use verge_access::Client;
use verge_model::principal::RULE_PRINCIPAL;
use verge_model::{ClientId, ClientKey, Principal, UnixMillis};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::{OwnedPublishProperties, QoS};
use verge_rules::{Event, Input, Map, Value};
use verge_v2x::Verdict;

use crate::shared::NodeShared;

const MESSAGE_FIELDS: [&str; 16] = [
    "event",
    "id",
    "clientid",
    "username",
    "realm",
    "topic",
    "qos",
    "payload",
    "flags",
    "pub_props",
    "peerhost",
    "peername",
    "client_attrs",
    "publish_received_at",
    "timestamp",
    "node",
];

/// Who published a message over an open connection.
#[derive(Clone, Copy)]
pub(crate) struct Sender<'a> {
    pub(crate) client: Client<'a>,
    pub(crate) dup: bool,
}

/// A message as the input of a rule.
pub(crate) struct MessageInput<'a> {
    pub(crate) message: &'a Message,
    pub(crate) sender: Option<Sender<'a>>,
    /// On a topic whose signatures are verified.
    pub(crate) verdict: Option<Verdict>,
    pub(crate) node: &'a str,
    pub(crate) now: UnixMillis,
}

impl Input for MessageInput<'_> {
    fn get(&self, name: &[u8]) -> Value {
        let (message, client) = (self.message, self.sender.map(|sender| sender.client));
        let (client_id, principal) = names_of(message);
        match name {
            b"payload" => message.payload.clone().into(),
            b"topic" => message.topic.as_str().into(),
            b"clientid" => client_id.into(),
            b"username" => client.and_then(|client| client.username).or(principal).into(),
            b"realm" => {
                let of_author = || Principal::of_author(&message.publisher).1.realm;
                client.and_then(|it| it.login.context().realm.as_deref()).or_else(of_author).into()
            }
            b"qos" => message.qos.bits().into(),
            b"event" => Event::PUBLISH.into(),
            b"id" => message.id.to_string().into(),
            b"timestamp" | b"publish_received_at" => self.now.0.into(),
            b"node" => self.node.into(),
            b"flags" => {
                let dup = self.sender.is_some_and(|sender| sender.dup);
                Value::object([("retain", message.retain.into()), ("dup", dup.into())])
            }
            b"pub_props" => properties(message, self.now),
            b"peerhost" => client.map(|client| client.peer.ip().to_string()).into(),
            b"peername" => client.map(|client| client.peer.to_string()).into(),
            b"client_attrs" => client.as_ref().map_or(Map::new().into(), attributes),
            b"signature" => self.verdict.map_or(Value::Undefined, signature),
            _ => Value::Undefined,
        }
    }

    fn all(&self) -> Map {
        let names = MESSAGE_FIELDS.into_iter().chain(self.verdict.map(|_| "signature"));
        names.map(|name| (name.into(), self.get(name.as_bytes()))).collect()
    }
}

/// The events of one turn that rules select.
#[derive(Debug, Default)]
pub(crate) struct Events(pub(crate) Vec<Raised>);

#[derive(Debug)]
pub(crate) struct Raised {
    pub(crate) event: Event,
    pub(crate) fields: Map,
    /// The [author](ClientKey::author) of its client, if that is admitted.
    pub(crate) author: Option<ClientId>,
}

impl Events {
    pub(crate) fn push(&mut self, event: Event, fields: Map, author: Option<ClientId>) {
        self.0.push(Raised { event, fields, author });
    }

    /// Records what became of a message on its way to a client, if a rule selects that.
    #[inline]
    pub(crate) fn delivery(
        &mut self,
        (event, reason): (Event, Option<&str>),
        (receiver, qos): (&ClientKey, QoS),
        message: &Message,
        shared: &NodeShared,
    ) {
        if shared.sql.wants(event) {
            self.record_delivery((event, reason), (receiver, qos), message);
        }
    }

    #[cold]
    fn record_delivery(
        &mut self,
        (event, reason): (Event, Option<&str>),
        (receiver, qos): (&ClientKey, QoS),
        message: &Message,
    ) {
        // A rule could otherwise select the delivery of its own output, without end.
        if message.publisher.ends_with(RULE_PRINCIPAL) {
            return;
        }
        let mut fields = MessageInput {
            message,
            sender: None,
            verdict: None,
            node: "",
            now: message.stamp.wall(),
        }
        .all();
        let (from_client, from_user) = names_of(message);
        extend(
            &mut fields,
            [
                ("from_clientid", from_client.into()),
                ("from_username", from_user.into()),
                ("clientid", (*receiver.client_id).into()),
                ("username", receiver.name().into()),
                ("realm", receiver.realm().into()),
                ("from_realm", Principal::of_author(&message.publisher).1.realm.into()),
                ("qos", qos.bits().into()),
            ],
        );
        extend(&mut fields, reason.map(|reason| ("reason", reason.into())));
        self.push(event, fields, Some(receiver.author()));
    }
}

pub(crate) fn extend(fields: &mut Map, more: impl IntoIterator<Item = (&'static str, Value)>) {
    fields.extend(more.into_iter().map(|(name, value)| (name.into(), value)));
}

/// The fields that every event of a client has.
pub(crate) fn client_fields(client: &Client<'_>, is_superuser: bool) -> Map {
    let mut fields = Map::new();
    extend(
        &mut fields,
        [
            ("clientid", client.client_id.into()),
            ("username", client.username.into()),
            ("realm", client.login.context().realm.as_deref().into()),
            ("peerhost", client.peer.ip().to_string().into()),
            ("peername", client.peer.to_string().into()),
            ("sockname", client.listener.rsplit("://").next().into()),
            ("is_superuser", is_superuser.into()),
            ("client_attrs", attributes(client)),
        ],
    );
    fields
}

/// The field `signature`.
pub(crate) fn signature(verdict: Verdict) -> Value {
    match verdict {
        Ok(signer) => Value::object([
            ("verdict", "valid".into()),
            ("signer", format!("{:016x}", u64::from_be_bytes(signer)).into()),
        ]),
        Err(cause) => Value::object([("verdict", cause.name().into())]),
    }
}

/// The ClientId and the principal of a message's publisher.
fn names_of(message: &Message) -> (&str, Option<&str>) {
    let (client_id, principal) = Principal::of_author(&message.publisher);
    (client_id, principal.name.filter(|name| *name != RULE_PRINCIPAL))
}

fn key(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn attributes(client: &Client<'_>) -> Value {
    let all = client.login.attributes.iter();
    all.map(|(name, value)| (key(name), value.as_str().into())).collect::<Map>().into()
}

fn properties(message: &Message, now: UnixMillis) -> Value {
    let kept: &OwnedPublishProperties = &message.properties;
    let pairs = kept.user_properties.iter().map(|(name, value)| (key(name), Value::from(&**value)));
    let pair =
        |(name, value): (Bytes, Value)| Value::object([("key", name.into()), ("value", value)]);
    let all = [
        ("Payload-Format-Indicator", kept.payload_format_indicator.map(u8::from).into()),
        ("Message-Expiry-Interval", message.expiry_interval_left(now).into()),
        ("Content-Type", kept.content_type.as_deref().into()),
        ("Response-Topic", kept.response_topic.as_deref().into()),
        ("Correlation-Data", kept.correlation_data.clone().into()),
        ("User-Property", pairs.clone().collect::<Map>().into()),
        ("User-Property-Pairs", pairs.map(pair).collect()),
    ];
    Value::object(all.into_iter().filter(|(_, value)| *value != Value::Undefined))
}
