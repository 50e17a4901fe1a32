"""VLAN networks that Ringstead creates in a pool. They carry the cluster's and the network's id; no other is removed."""

from __future__ import annotations

from scheduler.drivers.hypervisor import Refused, WrongState
from scheduler.xen.api.session import Value
from scheduler.xen.pool.cache import PoolCache
from scheduler.xen.pool.context import Context
from scheduler.xen.pool.facts import NETWORK_TAG, is_server, mapping, number, refs, text


def _ours(context: Context, cache: PoolCache, network_id: str) -> list[str]:
    mark = f"{context.cluster} {network_id}"
    return [
        ref for ref, each in cache.table("network").items() if mapping(each, "other_config").get(NETWORK_TAG) == mark
    ]


async def create_network(context: Context, cache: PoolCache, network_id: str, name: str) -> str:
    """The reference of our network of that id. A new one has no interface."""
    for network in _ours(context, cache, network_id):
        return network
    # Ringstead, and xapi when it imports a VM, find networks by name: a namesake would get the other's servers.
    if any(text(each, "name_label") == name for each in cache.table("network").values()):
        raise Refused(f"pool {context.name} has a network called {name!r} already; choose another name")
    # `automatic` false: XenCenter does not add the network to new VMs.
    config = {NETWORK_TAG: f"{context.cluster} {network_id}", "automatic": "false"}
    record: dict[str, Value] = {"name_label": name, "name_description": "", "MTU": 1500, "other_config": config}
    return str(await context.call("network.create", record))


async def create_vlan(context: Context, network_id: str, name: str, device: str, tag: int) -> None:
    """See `Networking.create_vlan`. A dead host is left out."""
    cache = await context.now()
    network = next(iter(_ours(context, cache, network_id)), "")
    pifs = {ref: pif for ref, pif in cache.table("PIF").items() if text(pif, "device") == device}
    trunks = {text(pif, "host"): ref for ref, pif in pifs.items() if str(pif.get("VLAN")) == "-1"}
    if not trunks:
        known = ", ".join(sorted({text(pif, "device") for pif in cache.table("PIF").values()}))
        raise Refused(f"pool {context.name} has no interface {device}; it has {known}")
    for pif in pifs.values():
        if number(pif, "VLAN") == tag:
            if text(pif, "network") != network:
                other = text(cache.record("network", text(pif, "network")), "name_label")
                raise Refused(f"pool {context.name} has VLAN {tag} already, as {other!r}: name it with --pool-network")
            trunks.pop(text(pif, "host"), None)
    network = await create_network(context, cache, network_id, name)
    for host, trunk in trunks.items():
        if context.follower.is_live(host, cache.record("host", host) or {}):
            await context.call("VLAN.create", trunk, tag, network)


async def delete_vlan(context: Context, network_id: str) -> None:
    cache = await context.now()
    for ref in _ours(context, cache, network_id):
        network = cache.record("network", ref)
        for vif in refs(network, "VIFs"):
            vm = cache.record("VM", text(cache.record("VIF", vif), "VM")) or {}
            what = f"{'VM' if is_server(vm) else 'snapshot or template'} {text(vm, 'name_label')!r}"
            raise WrongState(f"pool {context.name}: {what} is still on the network; remove it or its NIC")
        for vlan in [text(cache.record("PIF", pif), "VLAN_master_of") for pif in refs(network, "PIFs")]:
            await context.call("VLAN.destroy", vlan)
        await context.call("network.destroy", ref)
