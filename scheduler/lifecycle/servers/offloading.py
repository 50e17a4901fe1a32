"""Offloading: a shelved server that holds no memory and no vCPUs of any host.

Problem: Nova uploads the disk as an image and deletes the server from its host. Each of those steps can lose the only copy
of the disk, and each needs its own rollback.

Idea: nothing in a pool changes. The halted VM and its disks stay, and the server's claim shrinks to 0 MiB and 0 vCPUs. It
still names its host, so a drain moves it, without needing room. To unshelve is to resize from nothing: the claim grows where
it is, or the server first moves to a host with room (`scheduler.lifecycle.actions.unshelve`).

Both are tasks of kinds that earlier releases know. Those leave a server shelved instead of offloading it, and can start an
offloaded one without claiming, as other tools can. The watcher then claims for it.

Invariant: this release starts no server whose claim is empty.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from scheduler.claims.check import check_project_quota
from scheduler.claims.claim import Guard
from scheduler.placement.claim import Size
from scheduler.pools.placement_requests import memory_claim_mib
from scheduler.records import store
from scheduler.records.types import ServerRecord
from scheduler.tasks.tools import Job, Tools


async def release_host(job: Job, server: ServerRecord) -> None:
    """Give back the memory and vCPUs of a server that is halted."""
    await job.tools.database.block(partial(job.tools.claims.resize, server.id, Size(0, 0, {}), guard=job.fenced))


async def claim_host(
    tools: Tools, server: ServerRecord, guard: Guard | None = None, *, keeps_room: bool = False
) -> None:
    """Claim them again on its host, and record that it is not offloaded. Conflict, QuotaExceeded, ClaimStateError."""
    domains = tools.chooser.reserve_around(server.host_id) if keeps_room else {}
    size = Size(memory_claim_mib(server.memory_mib, server.vcpus), server.vcpus, {}, domains)
    await tools.database.block(partial(tools.claims.resize, server.id, size, guard=guard))
    await tools.database.transact(lambda c: store.change(c, ServerRecord, server.id, offloaded=False))


async def check_quota(tools: Tools, server: ServerRecord) -> None:
    """Raise the QuotaExceeded that `claim_host` would raise now. It reserves nothing."""
    quota, usage = await tools.database.block(partial(tools.claims.quota, server.project))
    memory_mib = memory_claim_mib(server.memory_mib, server.vcpus)
    after = replace(usage, vcpus=usage.vcpus + server.vcpus, memory_mib=usage.memory_mib + memory_mib)
    check_project_quota(server.project, quota, usage, after)
