"""Each test doctors a sound history, and names exactly the oracles that must reject it."""

import unittest

from .history import History, Message, NewSession, Outage, Receipt, Subscription
from .layout import Link, layout
from .oracles import RELINK_SECS, judge
from .survey import ClientState, HeldSession, NodeState, Survey

REGIONAL, _, UNIT, OTHER_UNIT, _ = layout(regions=1)


class Oracles(unittest.TestCase):
    def setUp(self) -> None:
        self.history = History(
            shadow_fields={"car": {"heating"}},
            subscriptions=[Subscription("car", "zone/1", since=5, ended=True)],
            outages=[Outage([Link(UNIT, REGIONAL)], start=1, end=10)],
        )
        self.qos1 = self.delivered("telemetry/a", "one", qos=1)
        self.qos2 = self.delivered("telemetry/a", "two", qos=2)
        self.delivered("state/a", "old", qos=1)
        self.newest = self.delivered("state/a", "new", qos=1)
        self.delivered("sign/a", "stop", qos=1)
        self.work = self.delivered("work/a", "task", qos=1)
        self.work.recipients.clear()
        self.history.add(Message("zone/1", "probe", 1, [], [UNIT], acknowledged=True))

        retained = {"state/a": "new", "sign/a": "stop"}
        self.unit = NodeState(dict(retained), {}, [HeldSession("car", "connected")], 0, None, {})
        self.regional = NodeState(dict(retained), {"car": ["heating"]}, [], 0, None, {})
        self.survey = Survey(
            nodes={UNIT.name: self.unit, REGIONAL.name: self.regional},
            clients={"car": ClientState(UNIT.name, [])},
            rows={"one": 1, "two": 1},
        )
        self.assert_finds()

    def test_only_an_unacknowledged_message_may_be_lost(self) -> None:
        self.qos1.receipts.clear()
        del self.survey.rows["one"]
        self.assert_finds("message_lost", "row_lost")
        self.qos1.acknowledged = False
        self.assert_finds()

    def test_a_leaf_needs_the_retained_values_of_its_subscribers_and_keeps_no_other(self) -> None:
        self.unit.is_leaf = True
        del self.unit.retained["sign/a"]
        self.assert_finds("retained_values_differ", "subscriber_has_stale_value")
        self.survey.clients["car"].place = REGIONAL.name
        self.regional.sessions, self.unit.sessions = self.unit.sessions, []
        self.assert_finds()
        self.unit.retained["state/a"] = "old"
        self.assert_finds("retained_values_differ", "older_retained_value_won")

    def test_every_recipient_counts(self) -> None:
        self.qos2.recipients.append("office")
        self.assert_finds("message_lost")

    def test_a_message_on_another_topic_is_invented(self) -> None:
        self.receive("telemetry/b", "one")
        self.assert_finds("message_invented")

    def test_only_qos_1_may_repeat(self) -> None:
        self.receive("telemetry/a", "one")
        self.assert_finds()
        self.receive("telemetry/a", "two")
        self.assert_finds("qos2_doubled")

    def test_a_forgotten_packet_id_excuses_one_repetition(self) -> None:
        self.qos2.receipts[0].forgotten = True
        self.receive("telemetry/a", "two")
        self.assert_finds()
        self.receive("telemetry/a", "two")
        self.assert_finds("qos2_doubled")

    def test_a_new_session_needs_the_mark_and_an_outage_of_its_node(self) -> None:
        excused = NewSession("car", UNIT, time=6, incomplete=True)
        self.history.new_sessions = [excused]
        self.assert_finds()
        for new in (
            excused._replace(incomplete=False),
            excused._replace(place=OTHER_UNIT),
            excused._replace(time=0),
            excused._replace(time=11 + RELINK_SECS),
        ):
            self.history.new_sessions = [new]
            self.assert_finds("session_lost")

    def test_only_a_later_new_session_brings_a_subscription_back(self) -> None:
        self.receive("zone/1", "probe")
        self.history.new_sessions.append(NewSession("car", UNIT, time=4, incomplete=True))
        self.assert_finds("unsubscribe_undone")
        self.history.new_sessions.append(NewSession("car", UNIT, time=6, incomplete=True))
        self.assert_finds()

    def test_a_node_lacks_a_retained_value(self) -> None:
        del self.regional.retained["sign/a"]
        self.assert_finds("retained_values_differ")

    def test_all_agree_on_an_older_retained_value(self) -> None:
        self.unit.retained["state/a"] = self.regional.retained["state/a"] = "old"
        self.receive("state/a", "old")
        self.assert_finds("older_retained_value_won")
        self.newest.acknowledged = False
        self.assert_finds()

    def test_a_subscriber_ends_with_an_older_value(self) -> None:
        self.receive("state/a", "old")
        self.assert_finds("subscriber_has_stale_value")

    def test_a_subscriber_misses_a_removal(self) -> None:
        del self.unit.retained["sign/a"], self.regional.retained["sign/a"]
        self.assert_finds("subscriber_has_stale_value")
        self.receive("sign/a", "")
        self.assert_finds()

    def test_no_worker_gets_a_message(self) -> None:
        self.work.receipts.clear()
        self.assert_finds("work_lost")

    def test_a_shadow_lacks_an_accepted_field(self) -> None:
        self.regional.shadows["car"].clear()
        self.assert_finds("shadow_update_lost")

    def test_only_a_repeated_qos_1_publish_makes_a_second_row(self) -> None:
        self.survey.rows["one"] = 2
        self.assert_finds("row_doubled")
        self.qos1.sent_at.append(UNIT)
        self.assert_finds()
        self.survey.rows["two"] = 2
        self.qos2.sent_at.append(UNIT)
        self.assert_finds("row_doubled")

    def test_a_ledger_does_not_balance(self) -> None:
        self.unit.balance = -1
        self.assert_finds("ledger_unbalanced")

    def test_a_node_still_holds_a_message(self) -> None:
        self.unit.pending["forward_log_messages"] = 1
        self.assert_finds("still_pending")

    def test_a_client_still_waits(self) -> None:
        self.survey.clients["car"].unanswered.append("PUBREL")
        self.assert_finds("still_pending")

    def test_a_sealed_segment_stays(self) -> None:
        self.regional.sessions.append(HeldSession("car", "sealed"))
        self.assert_finds("not_one_session")

    def delivered(self, topic: str, payload: str, qos: int) -> Message:
        message = Message(topic, payload, qos, ["car"], [UNIT], acknowledged=True)
        self.history.add(message)
        self.receive(topic, payload)
        return message

    def receive(self, topic: str, payload: str) -> None:
        self.history.receive(topic, payload, Receipt("car", UNIT))

    def assert_finds(self, *oracles: str) -> None:
        self.assertCountEqual(judge(self.history, self.survey), oracles)
