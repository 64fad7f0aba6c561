//! Evaluates rules for one input, and plans their effects into the turn's batch.

use std::sync::Arc;

use bytes::Bytes;
use verge_broker_types::message::property;
use verge_broker_types::rules::RowSource;
use verge_broker_types::spans::{TRACEPARENT, TraceParent};
use verge_functions::{Call, Count, Function, StateChanges, Trigger};
use verge_model::principal::RULE_PRINCIPAL;
use verge_model::wire::RADIO_PROPERTY;
use verge_model::{ClientId, Now, client_id_of};
use verge_mqtt_proto::OwnedPublishProperties;
use verge_mqtt_proto::message::Message;
use verge_rules::action::{Planned, Publication};
use verge_rules::rule::Work;
use verge_rules::{ClosedWindow, Closing, Destination, Effect, Entry, Input, Rule, Value, codec};
use verge_storage::key::KeyBuf;
use verge_storage::record::OutboxRecord;
use verge_storage::{Batch, Family, Op, Promise};
use verge_v2x::Verdict;
use verge_warnings::accept::{Privilege, Publisher};

use super::Active;
use super::input::{MessageInput, Raised, Sender, extend};
use super::marking::Marking;
use crate::admission::{self, Applicant, Draft, Origin, Refusal, Signature, admit};
use crate::planner::{Plan, Planner};
use crate::shared::NodeShared;

/// Most rules that one message passes through, each publishing for the next.
const CHAIN_MAX: usize = 8;

/// Most effects that rules have for what other rules published, for one input.
const CHAINED_EFFECTS_MAX: usize = 1_000;

/// Most functions that one message passes through, each publishing for the next.
const CALLERS_MAX: usize = 4;

/// What rules have added to a batch.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// The plans of the messages that they published.
    pub(crate) plans: Vec<Plan>,
    /// Whether the batch has rows for them.
    pub(crate) stored: bool,
    /// The strictest promise of the topics of those messages.
    pub(crate) promise: Option<Promise>,
    /// How many actions they have carried out.
    pub(crate) actions: u64,
}

/// The work of rules for one input.
pub(crate) struct Run<'a> {
    shared: &'a NodeShared,
    active: &'a Active,
    planner: &'a mut Planner,
    batch: &'a mut Batch,
    now: Now,
    /// The rules that led to the present message. None of them runs for it, so there is no loop.
    chain: Vec<&'a Rule>,
    /// The functions that led to the input. None of them is called for it.
    callers: Vec<Arc<str>>,
    /// The author of the input, whose shares of a function's queue and state all its calls use.
    author: String,
    chained_effects: usize,
    /// Read once, so that it holds for all outputs of a call or for none.
    is_disk_full: bool,
    /// Whether the input is a message at QoS 0, which cannot be refused and so gives a full outbox no row.
    is_unacknowledged: bool,
    /// The trace of the input, which its rows and republished messages keep.
    trace: Option<TraceParent>,
    /// The radio that has received the input, with its payload. An unchanged copy says so too.
    heard: Option<(Box<str>, Bytes)>,
    rows: Marking,
    /// The bridge that the input came over.
    pub(crate) source: Option<Destination>,
    /// Whose quota and privilege apply to the warnings that rules make of the input.
    pub(crate) publisher: Option<Publisher>,
    /// The input's payload with its verdict, which holds wherever it is published unchanged.
    pub(crate) verified: Option<(Bytes, Verdict)>,
    pub(crate) outcome: Outcome,
}

impl Applicant for Run<'_> {
    fn shared(&self) -> &NodeShared {
        self.shared
    }

    fn signature(&mut self, publication: &admission::Publication<'_>) -> Signature {
        match &self.publisher {
            Some(publisher) if publisher.privilege == Privilege::Api => Signature::Waived,
            Some(_) | None => {
                self.verdict_of(publication.payload).map_or(Signature::Unknown, Signature::Verified)
            }
        }
    }
}

impl<'a> Run<'a> {
    pub(crate) fn new(
        (shared, active): (&'a NodeShared, &'a Active),
        planner: &'a mut Planner,
        batch: &'a mut Batch,
        now: Now,
    ) -> Self {
        let outcome = Outcome::default();
        Self {
            shared,
            active,
            planner,
            batch,
            now,
            chain: Vec::new(),
            callers: Vec::new(),
            author: String::new(),
            chained_effects: 0,
            is_disk_full: shared.storage.is_refusing(),
            is_unacknowledged: false,
            trace: None,
            heard: None,
            rows: Marking::default(),
            source: None,
            publisher: None,
            verified: None,
            outcome,
        }
    }

    /// The rows that follow are of this client.
    pub(crate) fn mark_rows_of(&mut self, author: Option<ClientId>) {
        self.rows = Marking::of(author);
    }

    /// Runs the rules that select a message.
    pub(crate) fn message(&mut self, message: &Message, sender: Option<Sender<'_>>) {
        if self.chain.is_empty() && !self.active.functions.is_empty() {
            self.author.replace_range(.., &message.publisher);
        }
        if self.chain.is_empty() {
            self.rows = Marking::of(Some(Arc::clone(&message.publisher)));
            self.is_unacknowledged =
                message.qos == verge_mqtt_proto::QoS::AtMostOnce && sender.is_some();
            self.heard =
                property(message, RADIO_PROPERTY).map(|it| (it.into(), message.payload.clone()));
        }
        let verdict = self.verdict_of(&message.payload);
        let input =
            MessageInput { message, sender, verdict, node: &self.active.node, now: self.now.wall };
        let outer = std::mem::replace(&mut self.trace, TraceParent::of(message));
        let source = self.source.clone().filter(|_| self.chain.is_empty());
        let bridge = source.as_ref().and_then(|it| it.text().split_once(':')).map(|(_, name)| name);
        for rule in self.active.rules.rules() {
            let has_run = || self.chain.iter().any(|earlier| std::ptr::eq(*earlier, &**rule));
            let is_selected = rule.query().takes_topic(message.topic.as_str())
                || bridge.is_some_and(|name| rule.query().bridges().any(|it| it == name));
            if is_selected && !has_run() {
                self.run(rule, &input);
            }
        }
        self.trace = outer;
        let topic = message.topic.as_str();
        for function in self.active.functions.iter().filter(|it| it.takes_topic(topic)) {
            let client_id = client_id_of(&message.publisher);
            self.call(function, (Trigger::Message, topic, &client_id), message.payload.clone());
        }
    }

    /// Runs the rules that select an event.
    pub(crate) fn event(&mut self, Raised { event, mut fields, author }: Raised) {
        let (node, now) = (self.active.node.as_str(), self.now.wall.0);
        extend(
            &mut fields,
            [("event", event.name().into()), ("timestamp", now.into()), ("node", node.into())],
        );
        self.chained_effects = 0;
        self.rows = Marking::of_event(author.clone(), &fields);
        let mut client_id = String::new();
        if let Some(Value::Str(id)) = fields.get(&b"clientid"[..]) {
            client_id += &String::from_utf8_lossy(id);
        }
        // A client that is not admitted has no principal, whatever its ClientId holds.
        self.author = author.map_or_else(|| client_id.replace('\0', ""), |it| it.to_string());
        for rule in self.active.rules.for_event(event) {
            self.run(rule, &fields);
        }
        let fields = Value::from(fields);
        for function in self.active.functions.iter().filter(|it| it.event_bits() & event.bit() != 0)
        {
            self.call(function, (Trigger::Event, event.name(), &client_id), fields.text());
        }
    }

    /// Plans the messages, rows and durable state of one call of a function. Returns false if the disk is full.
    pub(crate) fn outputs(
        &mut self,
        function: &Function,
        mut effects: Vec<Effect>,
        callers: Vec<Arc<str>>,
    ) -> bool {
        let changes = effects.last().and_then(StateChanges::of_effect);
        effects.pop_if(|_| changes.is_some());
        self.callers = callers;
        self.callers.push(Arc::clone(function.name()));
        for effect in effects {
            let outcome = match self.is_disk_full {
                true => Err("the disk is full".to_owned()),
                false => self.carry_out(Origin::Function, function.name(), effect, 0),
            };
            if let Err(cause) = outcome {
                function.activity().note_error(Count::Denied, &cause, self.now.wall.0);
            }
        }
        if let Some(changes) = changes.filter(|_| !self.is_disk_full) {
            self.store_state(function, changes);
        }
        !self.is_disk_full
    }

    fn store_state(&mut self, function: &Function, changes: StateChanges) {
        let (prefix, family) = (StateChanges::prefix(function.name()), Family::Meta);
        for (key, row) in changes.rows {
            let key = KeyBuf::from_slice(&[&prefix[..], &key].concat());
            self.batch.push(match row {
                Some(value) => Op::Put { family, key, value },
                None => Op::Delete { family, key },
            });
        }
        self.outcome.stored = true;
        // No subscriber here sees an output whose state a crash could still undo.
        self.outcome.plans.iter_mut().for_each(|plan| plan.stored = true);
    }

    /// Queues a call. Returns false if it is dropped or would close a loop.
    fn call(
        &self,
        function: &Function,
        (trigger, topic, client_id): (Trigger, &str, &str),
        payload: Bytes,
    ) -> bool {
        if self.callers.contains(function.name()) {
            return false;
        }
        if self.callers.len() == CALLERS_MAX {
            function.activity().add(Count::Dropped, 1);
            return false;
        }
        let (topic, client_id, callers) =
            (topic.to_owned(), client_id.to_owned(), self.callers.clone());
        function
            .activity()
            .offer_for(&self.author, Call { trigger, topic, client_id, payload, callers })
    }

    /// Runs the actions of the windows that have ended.
    pub(crate) fn close_windows(&mut self, closing: Closing) {
        for (rule, closing) in self.active.rules.closing(closing) {
            self.rows.reach_ms =
                rule.query().open_since().map_or(0, |since| self.now.wall.0.saturating_sub(since));
            let mut entries = Vec::new();
            let closed = rule.close_windows(closing, self.now.wall.0, &mut entries);
            self.store_windows(rule, entries);
            for ClosedWindow { fields, work } in closed {
                self.chained_effects = 0;
                if let Some(reason) = work.failure.or(self.apply(rule, work.effects))
                    && let verge_rules::Value::Map(fields) = fields
                {
                    self.keep_letter(rule, reason, &*fields);
                }
            }
        }
    }

    /// Admits and plans a message of the rule, bridge or function `sender`, and runs the rules that select it.
    pub(crate) fn publish(
        &mut self,
        origin: Origin,
        sender: &str,
        publication: Publication,
        others: OwnedPublishProperties,
    ) -> Result<(), Refusal> {
        let Publication { topic, payload, qos, retain, expiry_secs, user_properties, skips_rules } =
            publication;
        let rules = self.shared.rules.for_topic(topic.as_str());
        let has_trace = user_properties.iter().any(|(name, _)| name == TRACEPARENT);
        let trace =
            self.trace.filter(|_| !has_trace).map(|it| (TRACEPARENT.into(), it.to_string().into()));
        let has_radio = user_properties.iter().any(|(name, _)| name == RADIO_PROPERTY);
        let heard = self.heard.as_ref().filter(|(_, input)| !has_radio && *input == payload);
        let radio = heard.map(|(name, _)| (RADIO_PROPERTY.into(), name.clone()));
        let pairs = user_properties
            .into_iter()
            .map(|(name, value)| (name.into(), value.into()))
            .chain(trace)
            .chain(radio);
        let properties = OwnedPublishProperties { user_properties: pairs.collect(), ..others };
        let draft = Draft {
            id: None,
            publisher: [sender, RULE_PRINCIPAL].join("\0").into(),
            topic,
            payload,
            qos,
            retain,
            expiry_secs,
            properties: properties.into(),
        };
        let admitted = admit(&mut draft.publication(origin), self)?;
        let message = draft.into_message(self.shared, self.now);
        let mut publisher = self.publisher.clone();
        if let Some(Ok(signer)) = self.verdict_of(&message.payload) {
            publisher.get_or_insert_with(|| Publisher::of(&message)).signer = Some(signer);
        }
        let (message, plan) = self.planner.plan_republished(
            admitted,
            message.into(),
            publisher.as_ref(),
            self.now,
            self.batch,
        )?;
        self.outcome.stored |= plan.stored;
        self.outcome.promise = self.outcome.promise.max(rules.promise.filter(|_| plan.stored));
        self.outcome.plans.push(plan);
        if !skips_rules {
            self.message(&message, None);
        }
        Ok(())
    }

    fn verdict_of(&self, payload: &[u8]) -> Option<Verdict> {
        self.verified.as_ref().filter(|(input, _)| input == payload).map(|(_, verdict)| *verdict)
    }

    fn run(&mut self, rule: &'a Rule, input: &dyn Input) {
        let Work { effects, entries, failure } = rule.plan(input, self.now.wall.0);
        self.store_windows(rule, entries);
        if let Some(reason) = failure.or(self.apply(rule, effects)) {
            self.keep_letter(rule, reason, input);
        }
    }

    fn store_windows(&mut self, rule: &Rule, entries: Vec<Entry>) {
        if !entries.is_empty() && !self.is_disk_full {
            super::stored::store_windows(&rule.spec().id, entries, self.batch);
            self.outcome.stored = true;
        }
    }

    #[cold]
    fn keep_letter(&mut self, rule: &Rule, reason: String, input: &dyn Input) {
        let (id, published_at) = (&rule.spec().id, self.now.wall);
        if let Some(keep) = self.shared.sql.keep_letter.0.get()
            && let Ok(to) = Destination::new(Destination::RULE, id)
            && !self.is_disk_full
            && !self.shared.sql.stoppage.has_stream(to.stream())
            && !(self.is_unacknowledged && self.shared.sql.stoppage.is_any())
            && rule.takes_letter(published_at.0)
        {
            let (topic, payload) =
                (Arc::clone(to.text()), codec::to_msgpack(&input.all().into()).into());
            let record = OutboxRecord {
                id: self.shared.next_message_id(),
                published_at,
                client_id: id.as_str().into(),
                topic,
                qos: 0,
                payload,
            };
            keep(&to, reason, &record, self.batch);
            self.outcome.stored = true;
        }
    }

    /// Returns why the first effect failed, if one did.
    fn apply(&mut self, rule: &'a Rule, effects: Vec<Planned>) -> Option<String> {
        let (is_chained, mut failure) = (!self.chain.is_empty(), None);
        self.chain.push(rule);
        for Planned { effect, undefined } in effects {
            self.chained_effects += usize::from(is_chained);
            let is_excess = is_chained && self.chained_effects > CHAINED_EFFECTS_MAX;
            let outcome = if is_excess || self.chain.len() > CHAIN_MAX {
                Err(format!(
                    "a chain of more than {CHAIN_MAX} rules or {CHAINED_EFFECTS_MAX} actions"
                ))
            } else {
                self.carry_out(Origin::Rule, &rule.spec().id, effect, undefined)
            };
            self.outcome.actions += u64::from(outcome.is_ok());
            failure = failure.or_else(|| outcome.clone().err());
            rule.note_action(outcome, self.now.wall.0);
        }
        self.chain.pop();
        failure
    }

    fn carry_out(
        &mut self,
        origin: Origin,
        rule: &str,
        effect: Effect,
        undefined: u64,
    ) -> Result<(), String> {
        match effect {
            Effect::Publish(publication) => self
                .publish(origin, rule, publication, <_>::default())
                .map_err(|it| it.to_string())?,
            Effect::Log(row) => tracing::info!(rule, row, "rule output"),
            Effect::Call(name, row) => {
                let function = self.active.functions.iter().find(|it| *it.name() == name);
                let function =
                    function.ok_or_else(|| format!("no function {name} runs at this node"))?;
                if !self.call(function, (Trigger::Rule, rule, ""), row) {
                    return Err(format!(
                        "function {name} was not called: its queue is full, or it would loop"
                    ));
                }
            }
            Effect::Append(to, _) if self.source.as_ref() == Some(&to) => {}
            Effect::Append(..) if self.is_disk_full => {
                return Err("the disk is full".to_owned());
            }
            Effect::Append(to, _)
                if self.is_unacknowledged && self.shared.sql.stoppage.has_stream(to.stream()) =>
            {
                return Err(format!("the outbox for {to} is full"));
            }
            Effect::Append(to, payload) => {
                let (id, topic) = (self.shared.next_message_id(), Arc::clone(to.text()));
                let published_at = self.now.wall;
                let source = RowSource { rule, trace: self.trace };
                let client_id =
                    self.rows.client_id(source, (&to, undefined), (self.shared, self.now));
                let record = OutboxRecord { id, published_at, client_id, topic, qos: 0, payload };
                self.batch.append_outbox(to.stream(), &record);
                self.outcome.stored = true;
            }
        }
        Ok(())
    }
}
