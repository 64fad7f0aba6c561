"""What a seed makes happen: rounds of one operation, with faults that overlap it and each other."""

from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum, auto
from random import Random

from .layout import Place, Role

# Three rounds then have every kind of fault.
FAULTS_PER_ROUND = 3


class FaultKind(StrEnum):
    KILL = auto()
    PAUSE = auto()
    SIGTERM = auto()
    POWER = auto()
    BLACKOUT = auto()
    ISOLATE = auto()
    SPLIT = auto()
    ONE_WAY = auto()
    SLOW = auto()


class Operation(StrEnum):
    DRAIN = auto()
    ROLLING_RESTART = auto()
    REPLACE_DISK = auto()
    REPLACE_UNIT = auto()


@dataclass(frozen=True)
class Fault:
    kind: FaultKind
    places: list[Place]
    delay_secs: float
    length_secs: float
    # Which direction a one-way fault cuts.
    outgoing: bool

    def __str__(self) -> str:
        names = ", ".join(it.name for it in self.places)
        return f"{self.kind} of {names} for {self.length_secs:.1f} s"


@dataclass(frozen=True)
class Round:
    operation: Operation
    # A rolling restart begins here.
    place: Place
    faults: list[Fault]

    def without_power_failures(self) -> "Round":
        left = [it for it in self.faults if it.kind not in (FaultKind.POWER, FaultKind.BLACKOUT)]
        return Round(self.operation, self.place, left)


def rounds(seed: int, places: list[Place], fault_secs_max: float) -> Iterator[Round]:
    dice = Random(seed)
    kinds = deal(list(FaultKind), dice)
    for operation in deal(list(Operation), dice):
        replaces = operation in (Operation.REPLACE_DISK, Operation.REPLACE_UNIT)
        roles = [Role.UNIT] if replaces else [Role.UNIT, Role.REGIONAL]
        yield Round(
            operation,
            dice.choice([it for it in places if it.role in roles]),
            [fault(next(kinds), places, fault_secs_max, dice) for _ in range(FAULTS_PER_ROUND)],
        )


def fault(kind: FaultKind, places: list[Place], secs_max: float, dice: Random) -> Fault:
    count = {FaultKind.BLACKOUT: len(places), FaultKind.SPLIT: len(places) // 2}.get(kind, 1)
    return Fault(
        kind,
        sorted(dice.sample(places, count)),
        delay_secs=dice.uniform(0, secs_max / 3),
        length_secs=dice.uniform(secs_max / 3, secs_max),
        outgoing=dice.choice([True, False]),
    )


def deal[T](cards: list[T], dice: Random) -> Iterator[T]:
    """Gives every card before it gives any again."""
    while True:
        yield from dice.sample(cards, len(cards))
