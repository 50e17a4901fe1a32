"""Inventories that reuse the facts of the one before."""

from __future__ import annotations

from scheduler.drivers.hypervisor import PowerAction
from scheduler.xen.driver import XenPool
from scheduler.xen.pool.cache import CLASSES
from scheduler.xen.pool.facts import InventoryCache, inventory
from scheduler.xen.pool.ownership import owned
from tests.scheduler.xen.simulated import CLUSTER, server_spec


async def test_kept_facts_follow_every_record(pool: XenPool) -> None:
    """Whichever record is emptied or put back, the inventory equals one that is computed from nothing."""
    first = await pool.inventory()
    await pool.create_server(server_spec(first), first.hosts[0].uuid)
    await pool.power("s1", PowerAction.START)
    cache, fact_cache = await pool._follower.now(), InventoryCache()
    ref, vm = pool._context.vm(cache, "s1")
    cache.put("VM", ref, {**vm, "guest_metrics": "g"})
    cache.put("VM_guest_metrics", "g", {"networks": {"0/ip": "192.0.2.7"}})
    for name in CLASSES:
        for ref, record in list(cache.table(name).items()):
            for version in ({}, record):
                cache.put(name, ref, version)
                seen = owned(cache, CLUSTER)
                assert inventory(seen, CLUSTER, (), fact_cache) == inventory(seen, CLUSTER, ()), name


async def test_a_build_does_not_recompute_other_servers(pool: XenPool) -> None:
    """Their facts are the same objects, although their SR and network have changed."""
    first = await pool.inventory()
    await pool.create_server(server_spec(first), first.hosts[0].uuid)
    before = await pool.inventory()
    await pool.create_server(server_spec(first, "s2"), first.hosts[0].uuid)
    after = await pool.inventory()
    assert [vm is before.vms[0] for vm in after.vms] == [True, False]
    assert after.disks[0] is before.disks[0]
