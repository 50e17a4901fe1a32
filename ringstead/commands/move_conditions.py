"""The conditions of a ring change, and what its move waits for, as commands ask for them."""

from __future__ import annotations

import math
import time
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from proxy.store.store import ObjectStore
from ring.generations import Generations
from ringstead.commands.access import open_cluster, run_command
from ringstead.rings.change import Progress, progress
from ringstead.rings.move_conditions import ask_conditions
from ringstead.rings.move_rules import Conditions, waits
from ringstead.settings.config import ProxyConfig

_ASK_S: Final = 10.0
"""How often a command that follows a move asks all devices."""


def conditions_of(settings: ProxyConfig, *, sizes: bool = False) -> Conditions:
    """Ask the cluster for the conditions of a ring change; with `sizes`, measure the fragments too.

    Raises RingsteadError.
    """

    async def ask() -> Conditions:
        async with open_cluster(settings) as cluster:
            return await ask_conditions(ObjectStore(cluster), sizes=sizes)

    return run_command(ask)


def follow_move(settings: ProxyConfig, generations: Generations) -> Iterator[Progress]:
    """Yield a move's present progress, with what it waits for, each time that the caller asks. It never ends."""
    conditions = Conditions()
    asked_s = -math.inf
    epochs: list[int] = []
    while True:
        found = progress(settings, generations)
        is_stale = found.epochs != epochs or time.monotonic() >= asked_s + _ASK_S
        if found.under_way and is_stale:
            conditions = conditions_of(settings)
            asked_s = time.monotonic()
            epochs = found.epochs
        yield replace(found, waits=tuple(map(str, waits(generations.rings, conditions))))
