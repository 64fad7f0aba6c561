"""Persistent sessions move between old and new nodes, under traffic and kills."""

import signal
from itertools import pairwise, permutations

from mixed import FromOld
from traffic import Traffic

# A round trip that leads from each of four nodes to each other.
TOUR = [0, 2, 1, 3, 0, 1, 2, 3, 2, 0, 3, 1]


class Roaming(FromOld):
    def setUp(self):
        super().setUp()
        self.traffic = Traffic(self, [self.nodes[it] for it in TOUR[:6]])

    def test_sessions_roam_between_all_nodes(self):
        cars = self.traffic.vehicles
        for step in range(1, len(TOUR) + 1):
            places = TOUR[step:] + TOUR
            self.traffic.move({car: self.nodes[places[n]] for n, car in enumerate(cars)})
            self.traffic.flow()
        self.traffic.finish()
        self.assert_moves(cars, permutations(self.nodes, 2))

    def test_sessions_leave_a_node_that_was_killed(self):
        def leave(cars, source, target):
            self.kill(source)
            self.traffic.move(dict.fromkeys(cars, target))
            source.start()

        self.roam_with_kills(leave)

    def test_sessions_reach_a_node_that_is_killed_after_its_connack(self):
        def reach(cars, _source, target):
            self.traffic.move(dict.fromkeys(cars, target))
            self.kill(target)
            target.start()

        self.roam_with_kills(reach)

    def roam_with_kills(self, move):
        """Three vehicles go round the nodes, and each move changes the release."""
        cars, route = self.traffic.vehicles[:3], [self.nodes[it] for it in TOUR[:5]]
        self.traffic.move(dict.fromkeys(cars, route[0]))
        for source, target in pairwise(route):
            self.assertNotEqual(source.release, target.release)
            self.traffic.flow()
            move(cars, source, target)
            self.wait_for_mesh()
        self.traffic.finish()
        self.assert_moves(cars, pairwise(route))
        self.assertEqual([node.starts for node in self.nodes], [2] * 4)

    def kill(self, node):
        self.assertGreaterEqual(sum(it.node is node for it in self.traffic.vehicles), 3)
        process = self.site.servers[node.name]
        node.kill()
        self.assertEqual(process.returncode, -signal.SIGKILL)

    def assert_moves(self, cars, moves):
        moves = set(moves)
        for car in cars:
            self.assertLessEqual(moves, set(pairwise(node for node, *_ in car.visits)), car.name)
