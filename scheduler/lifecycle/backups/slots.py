"""How many backups and test restores run side by side. Pure.

Problem: hundreds of servers are due in the same second. Their hosts' disks must stay usable, and a few transfers that take
hours must not keep the others from their minute.

Idea: a transfer takes a slot of its host, one of the cluster, and one of the controller if its data passes through that.
Long transfers get only a part of each. A transfer is long unless it is expected to be short, and becomes long when it has
run for a minute.

Rejected: one queue in the order of deadlines. A running transfer can't be put aside, so the long ones would still collect
all slots.

Invariant: only schedules wait for a slot. What people ask for runs in another lane of the executor
(`scheduler.tasks.tasks.Lane`), so a task that has a slot starts at once.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Final, NamedTuple

SHORT_S_MAX: Final = 60.0
LONG_IN_CONTROLLER_MAX: Final = 4
PRUNES_MAX: Final = 8
ASKED_COUNTED_MAX: Final = 1
"""How many of a project's manual backups take a slot. With more, it could stop the schedules of other projects."""


class Limit(NamedTuple):
    """How many transfers may run, and how many of them may be long."""

    count_max: int
    long_count_max: int


OF_HOST: Final = Limit(4, 2)
OF_CONTROLLER: Final = Limit(32, LONG_IN_CONTROLLER_MAX)
"""A short backup on XCP-ng spends most of its time waiting for the pool."""
OF_CLUSTER: Final = Limit(48, 24)
"""With the prunes, this stays below the executor's `backups_max` for the planner's tasks."""


class Transfer(NamedTuple):
    """A backup or test restore.

    host         the id of its source's host; for a detached volume, that of its storage
    is_waiting   its task pauses before another attempt. It then keeps only its host's slot, so that a pool that is down
                 does not stop the backups in the others
    """

    host: str
    passes_controller: bool
    is_long: bool
    is_waiting: bool = False


class Slots:
    """The slots that are taken."""

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()
        self._long_counts: Counter[str] = Counter()

    def has_room(self, transfer: Transfer) -> bool:
        for key, limit in _limits_of(transfer):
            if self._counts[key] >= limit.count_max:
                return False
            if transfer.is_long and self._long_counts[key] >= limit.long_count_max:
                return False
        return True

    def take(self, transfer: Transfer) -> None:
        """Count a transfer, whether there is room or not."""
        for key, _ in _limits_of(transfer):
            self._counts[key] += 1
            self._long_counts[key] += transfer.is_long


def _limits_of(transfer: Transfer) -> Iterator[tuple[str, Limit]]:
    yield f"host {transfer.host}", OF_HOST
    if not transfer.is_waiting:
        yield "cluster", OF_CLUSTER
        if transfer.passes_controller:
            yield "controller", OF_CONTROLLER
