"""Actions that take over what is in a pool already, by an operator's order.

First the VM or disk becomes ours, then it is claimed where it is. It takes up that room anyway: if the claim is
refused (a quota, a limit), it stays ours, and the reconciler says that it holds none.
"""

from __future__ import annotations

from typing import Final

from sqlalchemy import Connection

from scheduler.drivers.hypervisor import Gone
from scheduler.errors import Conflict
from scheduler.lifecycle.actions.networks import put_nics
from scheduler.lifecycle.actions.servers import read_server
from scheduler.lifecycle.actions.volumes import read_volume
from scheduler.lifecycle.observed.adoption import adoption_of
from scheduler.lifecycle.observed.changes import STATES
from scheduler.lifecycle.observed.repair import claim_where_it_is
from scheduler.networks.ports import ports_of
from scheduler.records import store
from scheduler.records.types import ServerRecord, VolumeRecord, VolumeState
from scheduler.tasks.machine import DONE, Event, claiming, step
from scheduler.tasks.task_data.servers import AdoptData
from scheduler.tasks.task_data.storage import VolumeAdoptData
from scheduler.tasks.task_kinds import TaskKind
from scheduler.tasks.tools import Job, Outcome

POLLS_MAX: Final = 5
"""How often a claim is tried for a VM that the host's limit still counts as somebody else's."""


async def adopt_server(job: Job) -> Outcome:
    """The VM that the task names is the server's."""
    server, volumes, _ = await read_server(job)
    pool_id, uuid = job.task.data.pool, job.data(AdoptData).vm
    inventory = await job.tools.pools.poll(pool_id, fresh=True)
    found = next((vm for vm in inventory.vms if vm.uuid == uuid), None)
    if found is None:
        raise Gone(f"VM {uuid} no longer exists")
    vm = await job.tools.pools.hypervisor(pool_id).adopt_server(adoption_of(server, found, inventory, volumes))
    changes = {"pool_id": pool_id, "host_id": vm.host, "state": STATES[vm.power], "vm_uuid": uuid, "fault": ""}

    def note(connection: Connection) -> None:
        store.change(connection, ServerRecord, server.id, **changes)

    return Outcome(changes=[note])


async def adopt_volume(job: Job) -> Outcome:
    """The disk that the task names is the volume's."""
    volume = await read_volume(job)
    pool_id, uuid = job.task.data.pool, job.data(VolumeAdoptData).disk
    await job.tools.pools.hypervisor(pool_id).adopt_disk(uuid, volume.id)
    state = VolumeState.IN_USE if volume.server_id else VolumeState.AVAILABLE

    def note(connection: Connection) -> None:
        store.change(connection, VolumeRecord, volume.id, pool_id=pool_id, disk_uuid=uuid, state=state, fault="")

    return Outcome(changes=[note])


async def claim_adopted(job: Job) -> Outcome:
    """What it takes, where it is; and a server's NICs."""
    try:
        await claim_where_it_is(job.tools, job.task.subject)
    except Conflict as error:
        return Outcome(Event.AGAIN if job.task.attempt < POLLS_MAX else Event.NO_ROOM, str(error))
    if await job.tools.database.transact(lambda c: ports_of(c, job.task.subject)):
        # A restored VM has other MACs than the server's ports, so their locks and flows would not apply to it.
        await put_nics(job.tools, job.task.subject, job.task.data.pool)
    return Outcome()


KINDS: Final = (
    TaskKind("adopt", "take over server", AdoptData, destructive=False).with_stages(
        adopt=step(adopt_server, "registering the VM", "claim"),
        claim=claiming(claim_adopted, "reserving capacity", DONE),
    ),
    TaskKind("volume-adopt", "take over volume", VolumeAdoptData, destructive=False).with_stages(
        adopt=step(adopt_volume, "registering the disk", "claim"),
        claim=claiming(claim_adopted, "reserving capacity", DONE),
    ),
)
