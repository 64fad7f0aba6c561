"""Which nodes a mesh has."""

from enum import StrEnum
from typing import NamedTuple


class Role(StrEnum):
    REGIONAL = "regional"
    UNIT = "rsu"
    CLOUD = "cloud"


class Place(NamedTuple):
    """Where a node runs. A unit that replaces another takes its place."""

    name: str
    role: Role
    region: str


class Link(NamedTuple):
    """One direction between two places."""

    source: Place
    target: Place


def layout(regions: int) -> list[Place]:
    """Two regional nodes and two units in each region, and the cloud tier in the first."""
    brokers = [
        Place(f"{role}-{region}{number}", role, region)
        for region in "ab"[:regions]
        for role in (Role.REGIONAL, Role.UNIT)
        for number in (1, 2)
    ]
    return [*brokers, Place("cloud", Role.CLOUD, "a")]


def links_around(side: list[Place], places: list[Place]) -> list[Link]:
    """Both directions between `side` and the rest."""
    rest = [it for it in places if it not in side]
    return [link for a in side for b in rest for link in (Link(a, b), Link(b, a))]
