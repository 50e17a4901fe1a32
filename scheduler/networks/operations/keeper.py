"""Keeps each pool's address locks, flows and router configurations equal to the records.

Problem: hosts forget their flows, other tools move and start servers, and a controller can die after recording a rule.

Idea: no list of pending changes. `apply` compares everything with the pool and writes what differs. Each controller does so
every few seconds, and a request does so before it answers.

libvirt hosts get the whole plan instead: their driver's `Fabric` does the comparing, and this module gives it the records.

It never adds or removes a NIC: it runs beside the tasks that do, and its records may be a moment old.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Final
from weakref import WeakKeyDictionary

import trio
from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError

from scheduler.drivers.fabric import fabric_of
from scheduler.drivers.hypervisor import HypervisorError, Unreachable
from scheduler.drivers.network_plan import Cluster
from scheduler.drivers.networking import Networking, networking_of
from scheduler.networks import router_config
from scheduler.networks.layout import Layout, read_layout
from scheduler.networks.nic_cache import NicCache
from scheduler.networks.operations.fabric import is_libvirt_only
from scheduler.networks.operations.plan_source import RecordedPlan
from scheduler.records import store
from scheduler.records.secrets import PoolSecrets
from scheduler.records.types import ServerRecord
from scheduler.tasks.tools import Tools

ANSWER_S_MAX: Final = 60.0
"""How long a request waits for the pools. The command line waits for 90 seconds."""
_NIC_CACHES: Final = WeakKeyDictionary[Networking, NicCache]()
"""Each is used under its pool's lock `updating`, and ends with the connection to the pool."""


async def apply(tools: Tools, backend: Networking) -> None:
    """Bring one pool up to date. HypervisorError."""
    try:
        async with backend.updating:
            await _update(backend, await tools.database.read_cached(read_layout))
    except (HypervisorError, DBAPIError):
        await backend.enforce()  # the NICs still carry their last flows
        raise
    await backend.enforce()


async def _update(backend: Networking, layout: Layout) -> None:
    guests = backend.guests() if layout.ports else {}
    here = {server_id: ports for server_id, ports in layout.ports.items() if server_id in guests}
    if here:
        cache = _NIC_CACHES.setdefault(backend, NicCache())
        await backend.update_cards(await cache.nics(layout, here))
    for router_id in layout.routers.keys() & here.keys():
        data = router_config.guest_data(router_config.plan_of(layout, router_id))
        if not data.items() <= guests[router_id].data.items():
            await backend.set_guest_data(router_id, data)


async def apply_for(tools: Tools, server_ids: Iterable[str] = (), *, group_id: str = "") -> None:
    """Bring the libvirt hosts up to date, and the pools of these servers. Routers and load balancers count as servers.

    With `group_id`, only that security group's rules have changed. Unreachable if the change is not in effect for one of the
    servers; its pool catches up by itself.
    """
    owners = set(server_ids) - {""}

    def pool_ids(connection: Connection) -> set[str]:
        return {server.pool_id for each in owners if (server := store.find(connection, ServerRecord, each))}

    async def apply_in(name: str, update: Callable[[], Awaitable[None]]) -> None:
        try:
            with trio.fail_after(ANSWER_S_MAX):
                await update()
        except HypervisorError as error:
            problems.append(str(error))
        except trio.TooSlowError:
            problems.append(f"pool {name} needs more than {ANSWER_S_MAX:.0f} s")

    problems: list[str] = []
    concerned = set() if is_libvirt_only(tools.pools) else await tools.database.transact(pool_ids)
    async with trio.open_nursery() as nursery:
        for pool_id, link in tools.pools.links.items():
            if fabric := fabric_of(link.hypervisor):
                nursery.start_soon(apply_in, link.record.name, partial(fabric.apply, owners, group_id=group_id))
            elif pool_id in concerned and link.problem:
                problems.append(f"pool {link.record.name} does not answer")
            elif pool_id in concerned and (backend := networking_of(link.hypervisor)):
                nursery.start_soon(apply_in, link.record.name, partial(apply, tools, backend))
    if problems:
        raise Unreachable(f"the change is recorded but not in effect yet, and is retried until it is: {min(problems)}")


async def keep(
    tools: Tools, pool_id: str, every_s: float, settings: Cluster | None = None, secrets: PoolSecrets | None = None
) -> None:
    """Apply again and again, for as long as this connection to the pool is in use."""
    if (link := tools.pools.links.get(pool_id)) is None:
        return

    def is_linked() -> bool:
        return tools.pools.links.get(pool_id) is link

    repeat = partial(tools.jobs.repeat, f"networks/{link.record.name}", is_wanted=is_linked)
    if fabric := fabric_of(link.hypervisor):
        source = RecordedPlan(tools.database, link, settings or Cluster(), secrets)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fabric.run, source, every_s, repeat)
            while is_linked():  # noqa: ASYNC110
                await trio.sleep(every_s)
            nursery.cancel_scope.cancel()
    elif backend := networking_of(link.hypervisor):

        async def run_once() -> None:
            if not link.problem:
                await apply(tools, backend)

        await repeat(run_once, every_s)
