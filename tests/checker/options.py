"""The command line."""

import argparse
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Options:
    bin_dir: Path
    evidence_dir: Path
    seed: int
    rounds: int
    fault_secs: float
    regions: int
    strict: bool
    leaves: bool
    confined: str | None
    settings: list[str]
    power_optional: bool
    wipe: bool


def parse() -> Options:
    parser = argparse.ArgumentParser(
        prog="tests/checker/run.sh", formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    add = parser.add_argument
    add("bin_dir", type=absolute, help="has verge and verge-cloud")
    add("evidence_dir", type=absolute, help="a run that fails leaves its logs in a folder here")
    add("--seed", type=int, default=1, help="fixes the schedule, but not the timing")
    add("--rounds", type=int, default=8, help="operations, each with its faults")
    add("--fault-secs", type=float, default=12, help="length of the longest fault, up to 20")
    add("--regions", type=int, choices=(1, 2), default=1, help="regions of four nodes")
    add("--strict", action="store_true", help="keep strict session replicas")
    add("--leaves", action="store_true", help="let units link only to their servers")
    add("--confined", choices=("near", "far"), help="confine such units, near or far apart")
    add(
        "--set",
        action="append",
        default=[],
        dest="settings",
        metavar="KEY=VALUE",
        help="a setting for all nodes but the cloud tier",
    )
    add("--power-optional", action="store_true", help="also run without a loop device")
    add("--wipe", action="store_true", help="only wipe an undrained disk, and expect a loss")
    options = Options(**vars(parser.parse_args()))
    # An operation must be able to wait for all faults of its round, one after another.
    if not 0 < options.fault_secs <= 20:
        parser.error("--fault-secs must be above 0, and at most 20")
    return options


def absolute(path: str) -> Path:
    return Path(path).resolve()
