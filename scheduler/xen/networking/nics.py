"""NICs (VIFs): added, removed and locked to their addresses.

A NIC is known by its MAC, which moves and snapshots keep. It is created with its lock and its flows, and plugged in only
after its host has them. Only differences are written, since each change of a lock takes the link down for a moment
(xenopsd, `setup-vif-rules`).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

import trio

from scheduler.drivers.hypervisor import Gone, HypervisorError, Refused
from scheduler.drivers.networking import WantedNic
from scheduler.xen.api.session import Value
from scheduler.xen.pool import tags
from scheduler.xen.pool.cache import PoolCache
from scheduler.xen.pool.context import Context
from scheduler.xen.pool.facts import mapping, number, refs, text
from scheduler.xen.pool.tags import Record
from scheduler.xen.verbs.guest_tools import once_tools_run
from scheduler.xen.verbs.traffic import ADDRESS, FLOWS, OWNER, Traffic, encode_flows


def vifs_of(cache: PoolCache, vm: Record) -> dict[str, tuple[str, Record]]:
    """A VM's NICs by MAC, in the order of their devices."""
    found = [(ref, vif) for ref in refs(vm, "VIFs") if (vif := cache.record("VIF", ref)) is not None]
    found.sort(key=lambda each: number(each[1], "device"))
    return {text(vif, "MAC").lower(): (ref, vif) for ref, vif in found}


def _fields(server_id: str, nic: WantedNic, config: Mapping[str, str]) -> dict[str, Value]:
    """The fields of a VIF that protect it. The addresses come before the lock that needs them."""
    others = {key: value for key, value in config.items() if key not in (FLOWS, ADDRESS)}
    filtering = {FLOWS: encode_flows(nic.flows), ADDRESS: nic.address} if nic.flows else {}
    return {
        "other_config": {**others, OWNER: server_id, **filtering},
        "ipv4_allowed": sorted(each for each in nic.locked_to if ":" not in each),
        "ipv6_allowed": sorted(each for each in nic.locked_to if ":" in each),
        "locking_mode": "locked" if nic.locked_to else "network_default",
    }


class Nics:
    def __init__(self, context: Context, traffic: Traffic) -> None:
        self._context = context
        self._traffic = traffic
        self._agreeing: dict[str, tuple[WantedNic, Record]] = {}
        """By reference: the VIFs that needed no change in the last `update`. The pool's cache replaces changed records."""

    async def set(self, server_id: str, nics: Sequence[tuple[str, WantedNic]], remove: str = "") -> None:
        context = self._context
        cache = await context.now()
        vm_ref, vm = context.vm(cache, server_id)
        present, wanted = vifs_of(cache, vm), {nic.mac for _, nic in nics}
        for mac, (ref, vif) in present.items():
            if mac == remove or (mac not in wanted and mapping(vif, "other_config").get(OWNER) == server_id):
                if vif.get("currently_attached") is True:
                    await self._hot("VIF.unplug", ref)
                await context.call("VIF.destroy", ref)
        for index, (network, nic) in enumerate(nics):
            if nic.mac in present:
                await self._update(server_id, nic, *present[nic.mac])
            else:
                device = await self._free_device(vm_ref) if index or refs(vm, "VIFs") else "0"
                await self._create(server_id, nic, vm_ref, context.network(cache, network), device)
        if text(vm, "power_state") == "Halted":  # the next start plugs them in
            return
        cache = await context.now()
        _, vm = context.vm(cache, server_id)
        for mac, (ref, vif) in vifs_of(cache, vm).items():
            if mac in wanted and text(vm, "power_state") == "Running" and vif.get("currently_attached") is not True:
                await self._plug(vm_ref, ref)

    async def update(self, server_nics: Mapping[str, Sequence[WantedNic]]) -> None:
        """See `Networking.update_cards`. One NIC that fails does not hold up the others."""
        cache = await self._context.now()
        failure, changed = None, False
        agreed = self._agreeing
        self._agreeing = {}
        for vm in list(cache.table("VM").values()):
            server_id = "" if tags.is_snapshot(vm) else tags.server_of(vm, self._context.cluster)
            present = vifs_of(cache, vm)
            for nic in server_nics.get(server_id, ()):
                if nic.mac not in present:
                    continue
                ref, vif = present[nic.mac]
                last_nic, last_vif = agreed.get(ref, (None, None))
                try:
                    # Encoding the flows costs as much as the NIC has peers.
                    if (last_nic is nic and last_vif is vif) or not await self._update(server_id, nic, ref, vif):
                        self._agreeing[ref] = nic, vif
                    else:
                        changed = True
                except Gone:
                    continue
                except HypervisorError as error:
                    failure = error
        if changed:
            await self._context.now()
        if failure is not None:
            raise failure

    async def _update(self, server_id: str, nic: WantedNic, ref: str, vif: Record) -> bool:
        changed = False
        await trio.lowlevel.checkpoint()
        for name, value in _fields(server_id, nic, mapping(vif, "other_config")).items():
            if value != (sorted(refs(vif, name)) if isinstance(value, list) else vif.get(name)):
                await self._context.call(f"VIF.set_{name}", ref, value)
                changed = True
        return changed

    async def _free_device(self, vm: str) -> str:
        free = await self._context.call("VM.get_allowed_VIF_devices", vm)
        if not free:
            raise Refused(f"pool {self._context.name}: the server has no room for another NIC")
        return str(min(free, key=int))

    async def _create(self, server_id: str, nic: WantedNic, vm: str, network: str, device: str) -> None:
        record: dict[str, Value] = {
            "device": device,
            "network": network,
            "VM": vm,
            "MAC": nic.mac,
            "MTU": 1500,
            "qos_algorithm_type": "",
            "qos_algorithm_params": {},
            **_fields(server_id, nic, {}),
        }
        await self._context.call("VIF.create", record)

    async def _plug(self, vm: str, vif: str) -> None:
        await self._traffic.enforce_for(vm)
        await self._hot("VIF.plug", vif)
        await self._traffic.enforce_for(vm)

    async def _hot(self, method: str, vif: str) -> None:
        await once_tools_run(partial(self._context.task, method, vif), self._context.name, "stop the server first")
