"""VLANs and NICs for a pool in memory. It filters nothing, and every running guest has its tools."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

import trio

from scheduler.drivers.hypervisor import Gone, NetworkFacts, PowerState, WrongState
from scheduler.drivers.networking import GuestFacts, NicFacts, WantedNic
from scheduler.records.network.networks import Protection
from scheduler.testing.hypervisor_memory import Step
from scheduler.testing.pool_memory import MemoryPool


class MemoryNetworking:
    """The `Networking` of a MemoryPool. Each change has the steps begin and answer."""

    def __init__(self, pool: MemoryPool, step: Step) -> None:
        self._pool = pool
        self._step = step
        self.updating = trio.Lock()

    def guests(self) -> Mapping[str, GuestFacts]:
        return {
            vm.server_id: GuestFacts(
                tuple(NicFacts(mac, network, True, ()) for mac, network in vm.cards),
                tools="1" if vm.power is PowerState.RUNNING else "",
            )
            for vm in self._pool.vms.values()
        }

    async def cannot_enforce(self, protection: Protection, *, network: str = "", device: str = "") -> Mapping[str, str]:
        return {}

    async def set_cards(self, server_id: str, nics: Sequence[tuple[str, WantedNic]], remove: str = "") -> None:
        await self._step("set_cards", "begin", server_id)
        vm = next((vm for vm in self._pool.vms.values() if vm.server_id == server_id and not vm.snapshot_id), None)
        if vm is None:
            raise Gone(f"there is no server {server_id}")
        cards = tuple((nic.mac, network) for network, nic in nics)
        self._pool.vms[vm.uuid] = replace(vm, cards=cards, networks=tuple(network for network, _ in nics))
        await self._step("set_cards", "answer", server_id)

    async def update_cards(self, server_nics: Mapping[str, Sequence[WantedNic]]) -> None: ...

    async def enforce(self) -> None: ...

    async def set_guest_data(self, server_id: str, data: Mapping[str, str]) -> None: ...

    async def create_vlan(self, network_id: str, name: str, device: str, tag: int) -> None:
        await self._step("create_vlan", "begin", network_id)
        self._pool.networks[network_id] = NetworkFacts(
            network_id, name, f"br{tag}", frozenset(self._pool.hosts), network_id
        )
        await self._step("create_vlan", "answer", network_id)

    async def delete_vlan(self, network_id: str) -> None:
        await self._step("delete_vlan", "begin", network_id)
        if any(network_id in vm.networks for vm in self._pool.vms.values()):
            raise WrongState(f"a VM is on network {network_id}")
        self._pool.networks.pop(network_id, None)
        await self._step("delete_vlan", "answer", network_id)
