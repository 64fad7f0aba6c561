"""Empty nodes join a mesh of the other release, and so learn its state by repair alone."""

from mixed import NEW, OLD, MixedTest
from state import State


class Joining(MixedTest):
    def test_new_nodes_learn_the_state_of_old_ones(self):
        self.join(OLD, NEW)

    def test_old_nodes_learn_the_state_of_new_ones(self):
        self.join(NEW, OLD)

    def join(self, first, second):
        state = State(self, self.start_side(first))
        joined = self.start_side(second)
        state.assert_is_at(joined)
        for node in joined:
            self.assertGreater(node.metric('verge_v2x_warnings_total{result="repaired"}'), 0, node)
        state.collect_at(joined.unit)
