"""One function for each guarantee of the manual, which yields the cases that break it.

The schedule keeps the manual's other exceptions away: all data is `synced`, no queue fills, no node
is silent for `handover.doubt_max`, and only drained nodes lose their disks.
"""

from collections import Counter
from collections.abc import Callable, Iterator

from .history import History, NewSession, Stream
from .layout import Role
from .survey import NodeState, Survey

Cases = Iterator[str]
# By the name of the oracle.
Findings = dict[str, list[str]]

# How long after an outage nodes may still be without their link, also on a busy machine.
RELINK_SECS = 30


def judge(history: History, survey: Survey) -> Findings:
    return {it.__name__: cases for it in ORACLES if (cases := list(it(history, survey)))}


def message_lost(history: History, _: Survey) -> Cases:
    """concepts.md, Custody. Removals of retained values cannot be told apart."""
    for message in history.messages:
        if message.acknowledged and message.payload and (clients := message.missed_by()):
            yield f"{message} did not reach {', '.join(clients)}"


def message_invented(history: History, _: Survey) -> Cases:
    yield from history.strays


def qos2_doubled(history: History, _: Survey) -> Cases:
    """concepts.md, Delivery under failure. Retained values and work may come again."""
    for message in history.of(Stream.TELEMETRY, Stream.COMMAND):
        for client in message.recipients if message.qos == 2 else []:
            receipts = [it for it in message.receipts if it.client == client]
            if not all(it.forgotten for it in receipts[:-1]):
                places = ", ".join(it.place.name for it in receipts)
                yield f"{message} reached {client} at {places}"


def session_lost(history: History, _: Survey) -> Cases:
    """roaming.md, When no registry replica answers."""
    for new in history.new_sessions:
        if not (new.incomplete and may_have_lacked_links(new, history)):
            yield f"{new.client} got Session Present 0 at {new.place.name}"


def may_have_lacked_links(new: NewSession, history: History) -> bool:
    """Whether the node had lost a regional node, or one region another."""
    return any(
        far.role is Role.REGIONAL
        and (near == new.place or (near.role is Role.REGIONAL and near.region != far.region))
        for outage in history.outages
        if outage.start <= new.time <= outage.end + RELINK_SECS
        for source, target in outage.links
        for near, far in ((source, target), (target, source))
    )


def unsubscribe_undone(history: History, _: Survey) -> Cases:
    """roaming.md: only a session that a node starts without asking gets earlier ones back."""
    heard = {it.topic for it in history.of(Stream.ZONE) if it.receipts}
    for ended in (it for it in history.subscriptions if it.ended and it.filter in heard):
        if not any(
            it.client == ended.client and it.time > ended.since for it in history.new_sessions
        ):
            yield f"{ended.client} still gets {ended.filter}"


def keepers(topic: str, history: History, survey: Survey) -> dict[str, NodeState]:
    """leaves.md: a leaf needs a retained value only for its subscribers. Other nodes need all."""
    sent = history.of(Stream.STATE, Stream.SIGN)
    readers = next(it.recipients for it in sent if it.topic == topic)
    places = {survey.clients[it].place for it in readers}
    return {
        name: node
        for name, node in survey.nodes.items()
        if not node.is_leaf or name in places or topic in node.retained
    }


def retained_values_differ(history: History, survey: Survey) -> Cases:
    """mqtt.md, Retained messages."""
    for topic in sorted({it.topic for it in history.of(Stream.STATE, Stream.SIGN)}):
        nodes = keepers(topic, history, survey)
        values = {name: node.retained.get(topic) for name, node in nodes.items()}
        if len(set(values.values())) > 1:
            yield f"{topic}: {values}"


def older_retained_value_won(history: History, survey: Survey) -> Cases:
    """The single writer's last acknowledged value wins, or one that it sent later."""
    allowed: dict[str, list[str]] = {}
    for message in history.of(Stream.STATE):
        if message.acknowledged:
            allowed[message.topic] = []
        allowed.setdefault(message.topic, [""]).append(message.payload)
    for topic, values in allowed.items():
        kept = {node.retained.get(topic, "") for node in keepers(topic, history, survey).values()}
        for value in sorted(kept - set(values)):
            yield f"{topic} has {value or 'nothing'}, not {values[0] or 'nothing'}"


def subscriber_has_stale_value(history: History, survey: Survey) -> Cases:
    """mqtt.md, What subscribers receive."""
    readers = {it.topic: it.recipients for it in history.of(Stream.STATE, Stream.SIGN)}
    for topic, clients in readers.items():
        for client in clients:
            place = survey.clients[client].place
            last = history.last_payloads.get((client, topic), "")
            if place and last != (kept := survey.nodes[place].retained.get(topic, "")):
                yield f"{topic}: {client} ends with {last!r}, and {place} keeps {kept!r}"


def work_lost(history: History, _: Survey) -> Cases:
    """work-queues.md, Guarantees."""
    yield from (str(it) for it in history.of(Stream.WORK) if it.acknowledged and not it.receipts)


def shadow_update_lost(history: History, survey: Survey) -> Cases:
    """things.md, Guarantees: every regional node has each change that was `accepted`."""
    for name, node in survey.nodes.items():
        for thing, fields in node.shadows.items():
            if missing := history.shadow_fields.get(thing, set()) - set(fields):
                yield f"{thing} lacks {sorted(missing)} at {name}"


def row_lost(history: History, survey: Survey) -> Cases:
    """concepts.md, Exactly once to the cloud."""
    for message in history.of(Stream.TELEMETRY):
        if message.acknowledged and message.payload not in survey.rows:
            yield str(message)


def row_doubled(history: History, survey: Survey) -> Cases:
    """sinks.md: only a QoS 1 message that its client sends again makes another row."""
    selected = history.of(Stream.TELEMETRY)
    allowed = Counter({it.payload: len(it.sent_at) if it.qos == 1 else 1 for it in selected})
    for payload, count in survey.rows.items():
        if count > allowed[payload]:
            yield f"{history.by_payload.get(payload, payload)} has {count} rows"


def ledger_unbalanced(_: History, survey: Survey) -> Cases:
    """concepts.md, The ledger balances."""
    for name, node in survey.nodes.items():
        if node.balance or node.imbalance:
            yield f"{name}: balance {node.balance}, imbalance {node.imbalance}"


def still_pending(_: History, survey: Survey) -> Cases:
    for name, node in survey.nodes.items():
        yield from (f"{name} holds {count} {kind}" for kind, count in node.pending.items() if count)
    for name, client in survey.clients.items():
        yield from (f"{name} has no answer to {it}" for it in client.unanswered)


def not_one_session(_: History, survey: Survey) -> Cases:
    """Each session is where its client is connected, and nothing of it is left elsewhere."""
    for name, client in survey.clients.items():
        found = [
            (place, session.state)
            for place, node in survey.nodes.items()
            for session in node.sessions
            if session.client == name
        ]
        if found != [(client.place, "connected")]:
            yield f"{name} is at {client.place}, and nodes have {found}"


ORACLES: list[Callable[[History, Survey], Cases]] = [
    message_lost,
    message_invented,
    qos2_doubled,
    session_lost,
    unsubscribe_undone,
    retained_values_differ,
    older_retained_value_won,
    subscriber_has_stale_value,
    work_lost,
    shadow_update_lost,
    row_lost,
    row_doubled,
    ledger_unbalanced,
    still_pending,
    not_one_session,
]
