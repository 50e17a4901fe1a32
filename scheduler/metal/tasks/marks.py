"""Keeps a task of a restored database from running again.

Problem: an order dies with its installer's boot. But a database from before that boot shows a task that has yet to start
the machine. It would cut the power of a machine in use, and overwrite its disk a second time.

Idea: each machine has a *mark* in the object store, which does not go back with the database. A task remembers the mark
that it was submitted under, and moves it on by compare-and-swap before it acts:

    the earlier mark  ->  NONCE (may switch the power)  ->  NONCE/KEY (may give orders to that installer)  ->  NONCE/ended

Any other mark means that the machine's history has gone on without this database, and the task fails.

Rejected: a mark on the machine's disk. Only the installer could read it, after the power was cut.
"""

from __future__ import annotations

from typing import Final

from scheduler.tasks.machine_site import MachineServices
from scheduler.tasks.task_data.machines import MachineData
from scheduler.transactions.operations import WrongStateForThis

OUTDATED: Final = (
    "the controller's database is older than the machine's last work, so nothing more was done; "
    "look at the machine before you repeat the command"
)


async def claim(site: MachineServices, machine_id: str, data: MachineData, key: str = "") -> None:
    """Move the mark on, unless it is there. Raises WrongStateForThis and SiteUnavailable."""
    old, new = (data.nonce, f"{data.nonce}/{key}") if key else (data.earlier_mark, data.nonce)
    if await site.swap_mark(machine_id, old, new) != new:
        raise WrongStateForThis(OUTDATED)


async def close(site: MachineServices, machine_id: str, data: MachineData) -> None:
    """No copy of the task can act after this. A later task's mark stays. Raises SiteUnavailable."""
    mark, ended = await site.read_mark(machine_id), f"{data.nonce}/ended"
    while mark != ended and (mark == data.earlier_mark or mark.partition("/")[0] == data.nonce):
        mark = await site.swap_mark(machine_id, mark, ended)
