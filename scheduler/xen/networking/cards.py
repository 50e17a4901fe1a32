"""Network cards (VIFs): added, removed and locked to their addresses.

A card is known by its MAC, which moves and snapshots keep. It is created with its lock and its flows, and plugged in only
after its host has them. Only differences are written, since each change of a lock takes the link down for a moment
(xenopsd, `setup-vif-rules`).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

from scheduler.drivers.hypervisor import Gone, HypervisorError, Refused
from scheduler.drivers.networking import Card
from scheduler.xen.api.session import Value
from scheduler.xen.pool import tags
from scheduler.xen.pool.context import Context
from scheduler.xen.pool.facts import mapping, number, refs, text
from scheduler.xen.pool.picture import Picture
from scheduler.xen.pool.tags import Record
from scheduler.xen.verbs.guest_tools import once_tools_run
from scheduler.xen.verbs.traffic import ADDRESS, FLOWS, OWNER, Traffic, encode_flows


def vifs_of(picture: Picture, vm: Record) -> dict[str, tuple[str, Record]]:
    """A VM's cards by MAC, in the order of their devices."""
    found = [(ref, vif) for ref in refs(vm, "VIFs") if (vif := picture.record("VIF", ref)) is not None]
    found.sort(key=lambda each: number(each[1], "device"))
    return {text(vif, "MAC").lower(): (ref, vif) for ref, vif in found}


def _fields(server_id: str, card: Card, config: Mapping[str, str]) -> dict[str, Value]:
    """The fields of a VIF that protect it. The addresses come before the lock that needs them."""
    others = {key: value for key, value in config.items() if key not in (FLOWS, ADDRESS)}
    filtering = {FLOWS: encode_flows(card.flows), ADDRESS: card.address} if card.flows else {}
    return {
        "other_config": {**others, OWNER: server_id, **filtering},
        "ipv4_allowed": sorted(each for each in card.locked_to if ":" not in each),
        "ipv6_allowed": sorted(each for each in card.locked_to if ":" in each),
        "locking_mode": "locked" if card.locked_to else "network_default",
    }


class Cards:
    def __init__(self, context: Context, traffic: Traffic) -> None:
        self._context = context
        self._traffic = traffic

    async def set(self, server_id: str, cards: Sequence[tuple[str, Card]], remove: str = "") -> None:
        context = self._context
        picture = await context.now()
        vm_ref, vm = context.vm(picture, server_id)
        present, wanted = vifs_of(picture, vm), {card.mac for _, card in cards}
        for mac, (ref, vif) in present.items():
            if mac == remove or (mac not in wanted and mapping(vif, "other_config").get(OWNER) == server_id):
                if vif.get("currently_attached") is True:
                    await self._hot("VIF.unplug", ref)
                await context.call("VIF.destroy", ref)
        for index, (network, card) in enumerate(cards):
            if card.mac in present:
                await self._update(server_id, card, *present[card.mac])
            else:
                device = await self._free_device(vm_ref) if index or refs(vm, "VIFs") else "0"
                await self._create(server_id, card, vm_ref, context.network(picture, network), device)
        if text(vm, "power_state") == "Halted":  # the next start plugs them in
            return
        picture = await context.now()
        _, vm = context.vm(picture, server_id)
        for mac, (ref, vif) in vifs_of(picture, vm).items():
            if mac in wanted and text(vm, "power_state") == "Running" and vif.get("currently_attached") is not True:
                await self._plug(vm_ref, ref)

    async def update(self, server_cards: Mapping[str, Sequence[Card]]) -> None:
        """See `Networking.update_cards`. One card that fails does not hold up the others."""
        picture = await self._context.now()
        failure, changed = None, False
        for vm in list(picture.table("VM").values()):
            server_id = "" if tags.is_snapshot(vm) else tags.server_of(vm, self._context.cluster)
            present = vifs_of(picture, vm)
            for card in server_cards.get(server_id, ()):
                try:
                    changed |= card.mac in present and await self._update(server_id, card, *present[card.mac])
                except Gone:
                    continue
                except HypervisorError as error:
                    failure = error
        if changed:
            await self._context.now()
        if failure is not None:
            raise failure

    async def _update(self, server_id: str, card: Card, ref: str, vif: Record) -> bool:
        changed = False
        for name, value in _fields(server_id, card, mapping(vif, "other_config")).items():
            if value != (sorted(refs(vif, name)) if isinstance(value, list) else vif.get(name)):
                await self._context.call(f"VIF.set_{name}", ref, value)
                changed = True
        return changed

    async def _free_device(self, vm: str) -> str:
        free = await self._context.call("VM.get_allowed_VIF_devices", vm)
        if not free:
            raise Refused(f"pool {self._context.name}: the server has no room for another NIC")
        return str(min(free, key=int))

    async def _create(self, server_id: str, card: Card, vm: str, network: str, device: str) -> None:
        record: dict[str, Value] = {
            "device": device,
            "network": network,
            "VM": vm,
            "MAC": card.mac,
            "MTU": 1500,
            "qos_algorithm_type": "",
            "qos_algorithm_params": {},
            **_fields(server_id, card, {}),
        }
        await self._context.call("VIF.create", record)

    async def _plug(self, vm: str, vif: str) -> None:
        await self._traffic.enforce_for(vm)
        await self._hot("VIF.plug", vif)
        await self._traffic.enforce_for(vm)

    async def _hot(self, method: str, vif: str) -> None:
        await once_tools_run(partial(self._context.task, method, vif), self._context.name, "stop the server first")
