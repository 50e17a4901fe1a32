"""The steps on networks.

Invariant: NICs join only the run's private network, which has no interface. The VLAN gets no NIC: its tag is unused in
the pool, but may be in use behind the switch.
"""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

from scheduler.drivers.checks import check_verbs
from scheduler.drivers.hypervisor import HypervisorError, NetworkFacts
from scheduler.drivers.networking import WantedNic
from scheduler.exercise.scratch import Mismatch, Scratch, Skip, expect
from scheduler.networks.flows import Member, compile_flows
from scheduler.records.network.networks import Protection

ADDRESS: Final = "192.0.2.1"
"""Reserved for documentation (RFC 5737)."""


async def _networks(scratch: Scratch, what: str) -> list[NetworkFacts]:
    return [each for each in (await scratch.pool.inventory(fresh=True)).networks if each.network_id == scratch.id(what)]


async def _private_network(scratch: Scratch) -> str:
    for network in await _networks(scratch, "network"):
        expect(not network.hosts, "the private network has an interface")
        return network.uuid
    raise Mismatch("the pool does not have the private network")


def _mac(scratch: Scratch) -> str:
    return "02:" + hashlib.sha256(scratch.server.encode()).digest()[:5].hex(":")


@asynccontextmanager
async def _with_nic(scratch: Scratch, network: str, nic: WantedNic) -> AsyncIterator[None]:
    """A NIC that stayed after a failure would fail later steps too: a private network ties its server to the host."""
    try:
        await scratch.networking.set_cards(scratch.server, [(network, nic)])
        yield
        await scratch.networking.set_cards(scratch.server, [])
    except (HypervisorError, Mismatch):
        with suppress(HypervisorError):
            await scratch.halt()
            await scratch.networking.set_cards(scratch.server, [])
        raise
    expect(not (await scratch.vm()).cards, "the NIC is still in the server")


async def _require(scratch: Scratch, protection: Protection, network: str) -> None:
    unable = await scratch.networking.cannot_enforce(protection, network=network)
    if reason := unable.get(scratch.place.host.uuid):
        raise Skip(reason)


async def create_vlan(scratch: Scratch) -> str:
    device, tag = await check_verbs(scratch.pool).unused_vlan(scratch.avoided_vlans)
    await scratch.networking.create_vlan(scratch.id("vlan"), scratch.id("vlan"), device, tag)
    made = await _networks(scratch, "vlan")
    await scratch.networking.delete_vlan(scratch.id("vlan"))
    expect(made and scratch.place.host.uuid in made[0].hosts, "the VLAN did not reach the host")
    expect(not await _networks(scratch, "vlan"), "the deleted VLAN is still there")
    return f"tag {tag} on {device}"


async def create_network(scratch: Scratch) -> None:
    await check_verbs(scratch.pool).create_private_network(scratch.id("network"), scratch.id("network"))
    await _private_network(scratch)


async def lock_nic(scratch: Scratch) -> None:
    """Add a NIC that is locked to its address."""
    network = await _private_network(scratch)
    await _require(scratch, Protection.ANTI_SPOOFING, network)
    await scratch.halt()
    async with _with_nic(scratch, network, WantedNic(_mac(scratch), (ADDRESS,))):
        expect((await scratch.vm()).cards == ((_mac(scratch), network),), "the server does not have the NIC")


async def filter_traffic(scratch: Scratch) -> None:
    """Apply and remove a security group's flows."""
    networking, network, mac = scratch.networking, await _private_network(scratch), _mac(scratch)
    await _require(scratch, Protection.SECURITY_GROUPS, network)
    await scratch.halt()
    async with _with_nic(scratch, network, WantedNic(mac)):
        await scratch.start()
        for nic in (WantedNic(mac, flows=compile_flows(Member(mac, ADDRESS), ()), address=ADDRESS), WantedNic(mac)):
            await networking.update_cards({scratch.server: [nic]})
            await networking.enforce()
        await scratch.halt()


async def plug_nic(scratch: Scratch) -> None:
    """Add and remove a NIC while the server runs."""
    network = await _private_network(scratch)
    await scratch.boot()
    async with _with_nic(scratch, network, WantedNic(_mac(scratch))):
        await scratch.vm()  # `guests` answers from the last look at the pool
        nics = scratch.networking.guests()[scratch.server].cards
        expect([nic.plugged for nic in nics] == [True], "the NIC was not plugged in")


async def write_guest_data(scratch: Scratch) -> None:
    await scratch.start()
    await scratch.networking.set_guest_data(scratch.server, {"check": scratch.run})
    expect(scratch.networking.guests()[scratch.server].data.get("check") == scratch.run, "the pool does not show it")
