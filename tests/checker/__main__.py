"""Runs one storm and reports it. The status is 0 if it went as expected."""

import asyncio
import json
import logging
import shlex
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path

from . import oracles
from .disk import Disk
from .history import History
from .options import Options, parse
from .oracles import Findings
from .storm import Storm

CASES_SHOWN = 5
LOST_BY_A_WIPE = {oracles.message_lost.__name__, oracles.row_lost.__name__}


async def main(options: Options, data_dir: Path) -> int:
    task = asyncio.current_task()
    assert task
    for ending in signal.SIGTERM, signal.SIGHUP:
        # `timeout` sends two signals, and the second must not interrupt the cleanup.
        task.get_loop().add_signal_handler(ending, lambda: task.cancelling() or task.cancel())

    if obstacle := await obstacle_to_disks(data_dir):
        verdict = "SKIPPED" if options.power_optional else "FAILED"
        print(f"{verdict}: power failures need root and a loop device ({obstacle})")
        if not options.power_optional:
            return 2

    log_dir = open_log(options)
    storm = Storm(options, log_dir, has_disks=not obstacle)
    findings = await storm.run(data_dir)
    report(findings, storm.history)
    if not findings and not options.wipe:
        shutil.rmtree(log_dir)
        return 0
    (log_dir / "findings.json").write_text(json.dumps(findings, indent=1))
    print(f"command: tests/checker/run.sh {shlex.join(sys.argv[1:])}\nlogs: {log_dir}")
    if options.wipe and LOST_BY_A_WIPE <= findings.keys():
        print("the loss of the wiped disk was reported, as it must be")
        return 0
    print("FAILED: the loss was not reported" if options.wipe else "FAILED")
    return 1


async def obstacle_to_disks(data_dir: Path) -> OSError | None:
    try:
        await Disk(data_dir / "trial").unmount()
    except OSError as error:
        return error
    return None


def open_log(options: Options) -> Path:
    """Logs every packet, fault and operation, in UTC like the nodes. Returns the folder."""
    options.evidence_dir.mkdir(parents=True, exist_ok=True)
    log_dir = Path(tempfile.mkdtemp(prefix=f"seed-{options.seed}-", dir=options.evidence_dir))
    logging.Formatter.converter = time.gmtime
    logging.basicConfig(
        filename=log_dir / "history.log",
        level=logging.DEBUG,
        format="%(asctime)s %(levelname)s %(message)s",
    )
    return log_dir


def report(findings: Findings, history: History) -> None:
    print(
        f"{sum(it.acknowledged for it in history.messages)} messages acknowledged,",
        f"{sum(len(it.receipts) for it in history.messages)} deliveries,",
        f"{history.resumptions} sessions resumed, {len(history.new_sessions)} started anew",
    )
    for name, cases in findings.items():
        print(f"{name}: {len(cases)}", *cases[:CASES_SHOWN], sep="\n  ")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="verge-checker-") as scratch:
        try:
            sys.exit(asyncio.run(main(parse(), Path(scratch))))
        except (asyncio.CancelledError, KeyboardInterrupt):
            sys.exit("interrupted")
