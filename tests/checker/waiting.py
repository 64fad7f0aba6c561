"""Waits that tell a stuck mesh from a slow machine."""

import asyncio
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable

from harness import DEADLINE_SECONDS

# An attempt counts for at most this much of the deadline, so a stalled machine gets more time.
ATTEMPT_SECS_MAX = 2
# Load stretches the deadline by up to this factor.
SLOWDOWN_MAX = 3


class Broken(Exception):
    """A node did not do what the run needs in order to go on."""


async def attempts(pause_secs: float = 0.2) -> AsyncIterator[None]:
    """Yields again and again, until the deadline."""
    spent_secs = 0.0
    while spent_secs < DEADLINE_SECONDS:
        began = time.monotonic()
        yield
        await asyncio.sleep(pause_secs)
        spent_secs += min(time.monotonic() - began, ATTEMPT_SECS_MAX) / slowdown()


def slowdown() -> float:
    """How many threads wait for each core."""
    return min(max(1, os.getloadavg()[0] / (os.cpu_count() or 1)), SLOWDOWN_MAX)


async def until(what: str, probe: Callable[[], bool | Awaitable[bool]]) -> None:
    """Waits for `probe` to be true. A node that does not answer is asked again."""
    async for _ in attempts():
        try:
            found, reason = probe(), ""
            if found if isinstance(found, bool) else await found:
                return
        except OSError as error:
            reason = f": {error}"
    raise Broken(f"timed out until {what}{reason}")
