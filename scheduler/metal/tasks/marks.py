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

from scheduler.tasks.machine_services import MachineServices
from scheduler.tasks.task_data.machines import MachineData
from scheduler.transactions.operations import WrongStateForThis


class Outdated(WrongStateForThis):
    """The machine's mark belongs to work that this database does not know: it was restored."""

    def __init__(self) -> None:
        super().__init__(
            "the controller's database is older than the machine's last work, so nothing more was done; "
            "look at the machine before you repeat the command"
        )


async def claim(services: MachineServices, machine_id: str, data: MachineData, key: str = "") -> None:
    """Move the machine's mark on, so that this task may switch the power or, with `key`, give orders to that installer.

    A mark that is there already stays. Raises Outdated if the mark belongs to other work, and ClusterUnavailable.
    """
    old = data.nonce if key else data.earlier_mark
    new = f"{data.nonce}/{key}" if key else data.nonce
    if await services.swap_mark(machine_id, old, new) != new:
        raise Outdated


async def close(services: MachineServices, machine_id: str, data: MachineData) -> None:
    """Mark the task as ended, so that no copy of it can act again. A later task's mark stays. Raises ClusterUnavailable."""
    ended = f"{data.nonce}/ended"
    mark = await services.read_mark(machine_id)
    while mark != ended and (mark == data.earlier_mark or mark.partition("/")[0] == data.nonce):
        mark = await services.swap_mark(machine_id, mark, ended)
