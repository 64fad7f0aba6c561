"""A mesh of old nodes becomes one of new nodes, on the same data directories."""

from itertools import pairwise

from harness import DEADLINE_SECONDS
from mixed import NEW, OLD, PROGRAMS, MixedTest
from state import State
from traffic import Traffic


class Upgrade(MixedTest):
    def setUp(self):
        super().setUp()
        self.first, self.second = self.start_side(OLD), self.start_side(OLD)
        self.state = State(self, self.first)
        self.traffic = Traffic(self, self.nodes)

    def test_one_node_at_a_time_under_traffic(self):
        order = [self.first.unit, self.first.regional, self.second.regional, self.second.unit]
        for node, neighbour in pairwise([*order, order[0]]):
            self.upgrade(node, neighbour)
            self.traffic.flow()
            self.state.assert_is_at([node])
        self.assert_all_is_intact()

    def test_new_nodes_read_what_killed_old_nodes_have_stored(self):
        # No drain empties a directory here, and no old node is left to repair a new one.
        for node in self.nodes:
            node.kill()
        for node in self.nodes:
            node.release = NEW
            node.start()
        self.wait_for_mesh()
        self.assert_all_is_intact()

    def upgrade(self, node, neighbour):
        """The manual's steps. The node's vehicles use the neighbour meanwhile."""
        cars = self.traffic.at(node)
        node.verge("backup", "--admin", node.admin, self.site.dir / f"{node.name}.backup")
        self.site.run_program(PROGRAMS[NEW] / "verge", "check", node.config)
        # It exits once it is drained, which the site would report as a failure.
        process = self.site.servers.pop(node.name)
        process.terminate()
        try:
            self.site.until("the vehicles are sent away", lambda: not any(it.node for it in cars))
            self.traffic.move(dict.fromkeys(cars, neighbour))
        finally:
            self.site.servers[node.name] = process
        self.assertEqual(process.wait(DEADLINE_SECONDS), 0)
        node.stop()
        node.release = NEW
        node.start()
        self.wait_for_mesh()
        self.assert_becomes([node], lambda it: bool(it.call("/readyz")), True)
        self.traffic.move(dict.fromkeys(cars, node))

    def assert_all_is_intact(self):
        self.state.assert_is_at(self.nodes)
        self.state.collect_at(self.second.unit)
        self.traffic.finish()
        for car in self.traffic.vehicles:
            self.assertEqual({release for _, release, _ in car.visits}, {OLD, NEW}, car.name)
