"""The networking of one Xen pool: passes each verb to the module of its subject."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence

import trio

from scheduler.drivers.networking import GuestFacts, Networking, WantedNic
from scheduler.records.network.networks import Protection
from scheduler.xen.networking import vlans
from scheduler.xen.networking.guests import DATA_PREFIX, guest_facts
from scheduler.xen.networking.nics import Nics
from scheduler.xen.pool import tags
from scheduler.xen.pool.context import Context
from scheduler.xen.pool.facts import is_arriving, is_server, mapping, text
from scheduler.xen.pool.tags import Record
from scheduler.xen.verbs.traffic import Traffic, is_bonded


class _Guests(Mapping[str, GuestFacts]):
    """Facts are computed when they are asked for: most callers need those of one server."""

    def __init__(self, vms: Mapping[str, Record], facts: Callable[[Record], GuestFacts]) -> None:
        self._vms = vms
        self._facts = facts

    def __getitem__(self, server_id: str) -> GuestFacts:
        return self._facts(self._vms[server_id])

    def __contains__(self, server_id: object) -> bool:
        return server_id in self._vms

    def __iter__(self) -> Iterator[str]:
        return iter(self._vms)

    def __len__(self) -> int:
        return len(self._vms)


class XenNetworking(Networking):
    """See `Networking` for each verb."""

    def __init__(self, context: Context, traffic: Traffic) -> None:
        self.updating = trio.Lock()
        self._context = context
        self._traffic = traffic
        self._nics = Nics(context, traffic)

    def guests(self) -> Mapping[str, GuestFacts]:
        cache, cluster = self._context.see(self._context.follower.cache), self._context.cluster
        problems = {host: self._traffic.problem(host) for host in cache.table("host")}
        vms = {
            server_id: vm
            for vm in cache.table("VM").values()
            if is_server(vm) and (server_id := tags.server_of(vm, cluster))
            if not is_arriving(cache, vm) and not tags.is_unfinished(vm, cluster)
        }
        return _Guests(vms, lambda vm: guest_facts(cache, vm, problems.get(text(vm, "resident_on"), "")))

    async def cannot_enforce(self, protection: Protection, *, network: str = "", device: str = "") -> Mapping[str, str]:
        cache, found = self._context.follower.cache, {}
        restrictions = mapping(next(iter(cache.table("pool").values()), None), "restrictions")
        for ref, host in list(cache.table("host").items()):
            reason = ""
            if protection is Protection.SECURITY_GROUPS:
                reason = await self._traffic.lacks(ref, host)
                if not reason and is_bonded(cache, ref, network, device):
                    reason = "XCP-ng's plugin cannot open ports on a bond; use an interface that is not bonded"
            elif protection is Protection.ANTI_SPOOFING and restrictions.get("restrict_vif_locking") == "true":
                reason = "its licence does not include VIF locking"
            if reason:
                found[text(host, "uuid")] = (
                    f"host {text(host, 'name_label')} cannot enforce {protection.value}: {reason}"
                )
        return found

    async def set_cards(self, server_id: str, nics: Sequence[tuple[str, WantedNic]], remove: str = "") -> None:
        await self._nics.set(server_id, nics, remove)

    async def update_cards(self, server_nics: Mapping[str, Sequence[WantedNic]]) -> None:
        await self._nics.update(server_nics)

    async def enforce(self) -> None:
        await self._traffic.enforce()

    async def set_guest_data(self, server_id: str, data: Mapping[str, str]) -> None:
        ref, vm = self._context.vm(await self._context.now(), server_id)
        values = {key: value for key, value in mapping(vm, "xenstore_data").items() if not key.startswith(DATA_PREFIX)}
        values |= {DATA_PREFIX + key: value for key, value in data.items()}
        await self._context.call("VM.set_xenstore_data", ref, values)
        await self._context.now()

    async def create_vlan(self, network_id: str, name: str, device: str, tag: int) -> None:
        await vlans.create_vlan(self._context, network_id, name, device, tag)

    async def delete_vlan(self, network_id: str) -> None:
        await vlans.delete_vlan(self._context, network_id)
