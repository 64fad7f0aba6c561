"""What runs may assume of a schedule."""

import unittest
from itertools import islice

from .layout import layout
from .schedule import FaultKind, Operation, Round, rounds


class Schedule(unittest.TestCase):
    def test_a_seed_fixes_it(self) -> None:
        self.assertEqual(four_rounds(seed=1), four_rounds(seed=1))
        self.assertNotEqual(four_rounds(seed=1), four_rounds(seed=2))

    def test_four_rounds_have_every_operation_and_three_every_fault(self) -> None:
        plan = four_rounds(seed=1)
        self.assertCountEqual([it.operation for it in plan], Operation)
        self.assertCountEqual([fault.kind for it in plan[:3] for fault in it.faults], FaultKind)


def four_rounds(seed: int) -> list[Round]:
    return list(islice(rounds(seed, layout(regions=1), fault_secs_max=10), 4))
