"""Carrying out a change of addresses: first in the record, then in this node's ring, last in its own files.

Problem: the record is stored on disks that the ring finds by address. If most of them have moved, nobody can reach it.

Idea: the operator's list of old and new addresses says where to dial until the new ring is there. The caller serves this
node's disks at the new address meanwhile, so that the same command on the other machines finds them.

Invariants:
- An address is stored only after a disk of that node has answered there. A typing error can't cut a node off.
- node.json is written last. Until then the command can be repeated, and it goes on where it was.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final

import trio

from proxy.store.model import StoreError
from proxy.store.replicas.cluster import Cluster
from proxy.store.store import ObjectStore
from ring.generations import TooManyMoves
from ring.topology import Device
from ringstead.errors import ClusterDown, RingsteadError
from ringstead.node import peers
from ringstead.node.addresses import moved_members, readdressed, with_listen_address
from ringstead.node.record import Member, Record
from ringstead.node.registry import Registry, put_in_force
from ringstead.node.settings import load_settings
from ringstead.node.state import Node
from ringstead.processes.life import one_failure
from ringstead.rings.following import RingFollower
from ringstead.rings.in_force import addresses
from ringstead.rings.spread import sources_of
from ringstead.settings.cluster_key import load_wire_key, write_private
from ringstead.settings.config import COMMAND_WRITER_FIRST, COMMAND_WRITER_LAST
from ringstead.settings.wire_tls import client_context
from ringstead_common.trio_waiting import polls
from storage_node.cluster_time import MajorityClock

RETRY_S: Final = 1.0


async def store_addresses(
    node: Node, changes: Mapping[str, str], wait_s: float, say: Callable[[str], None]
) -> list[Member]:
    """Store the addresses and put their ring in force here, and return the members concerned. Raises RingsteadError.

    `node` has its new address already. What is waited for goes to `say`.
    """
    deadline_s = trio.current_time() + wait_s
    reason = said = ""
    async for _ in polls(wait_s, RETRY_S):
        try:
            with one_failure():
                return await _attempt(node, changes)
        except (ClusterDown, TooManyMoves) as error:
            reason = str(error)
        will_retry = trio.current_time() < deadline_s
        if will_retry and reason != said:
            say(reason)
            said = reason
    raise ClusterDown(f"{reason}; the change is not finished, run this command again")


async def _attempt(node: Node, changes: Mapping[str, str]) -> list[Member]:
    """Connect to the cluster's disks, try once to store the new addresses, and return the members that moved."""
    follower = RingFollower(node.proxy())
    cluster = _cluster(node, follower, changes)
    async with trio.open_nursery() as nursery:
        await nursery.start(cluster.run)
        try:
            moved = await _store(node, changes, follower, cluster)
        except StoreError as error:
            raise ClusterDown(_too_few_text(cluster, changes, error)) from error
        nursery.cancel_scope.cancel()
    return moved


async def _store(node: Node, changes: Mapping[str, str], follower: RingFollower, cluster: Cluster) -> list[Member]:
    """Write the new addresses and their ring into the cluster's record, and return the members that moved.

    It first checks that each other node answers at its new address, and that this one no longer runs at its old one.
    """
    registry, ring_file = Registry(ObjectStore(cluster)), node.directory.ring_file
    await follower.catch_up((cluster,), lambda: sources_of(cluster.replicas))
    if node.first_record_file.exists():  # the first node has never run
        await registry.create(Record.loads(node.first_record_file.read_bytes()))
    record = await registry.read_confirmed()
    put_in_force(record, ring_file)
    await follower.catch_up((cluster,), list)
    moved = moved_members(record, node.member, changes)
    for member in moved:
        stored = record.numbered(member.number)
        assert stored is not None
        if stored.place == member.place:
            continue
        if member.number == node.member.number:
            if await peers.answers(node, stored):
                raise RingsteadError(f"{stored} still runs on another machine; this one is a copy of it")
        elif not await peers.answers(node, member):
            raise ClusterDown(f"{stored} does not answer at {member.place.address}; run the same command there")

    def change(current: Record) -> Record:
        if moved_members(current, node.member, changes) != moved:
            raise ClusterDown("the list of nodes has just changed")
        return readdressed(current, moved, follower.rings)

    put_in_force(await registry.change(change), ring_file)
    return moved


def _cluster(node: Node, follower: RingFollower, changes: Mapping[str, str]) -> Cluster:
    """Connections to all devices, at the addresses that they are to have."""
    address_of, key_file = addresses(node.proxy()), node.directory.key_file
    own = {disk.id for disk in node.member.disks}

    def route(device: Device) -> str:
        address = node.member.place.address if device.id in own else changes.get(device.node, device.node)
        return address_of(replace(device, node=address))

    clock = MajorityClock(random.SystemRandom().randint(COMMAND_WRITER_FIRST, COMMAND_WRITER_LAST))
    return Cluster(follower.rings, load_wire_key(key_file), clock, route, ssl_context=client_context(key_file))


def _too_few_text(cluster: Cluster, changes: Mapping[str, str], error: StoreError) -> str:
    """Return why the record can't be changed, and what to do, judging by which nodes are silent."""
    silent = sorted({one.device.node for one in cluster.replicas.values() if not one.reachable})
    if expected := [new for old, new in changes.items() if old in silent or new in silent]:
        return f"no disk answers at {', '.join(expected)} yet; run the same command there, or start that node"
    if silent:
        return (
            f"too few disks hold the list of nodes without {', '.join(silent)}; start what is down, and add OLD=NEW for "
            "each other node that has a new address"
        )
    return f"the list of nodes can't be changed: {error}"


def adopt_address(node: Node, old: str) -> Node:
    """Write the files of `node`, which has its new address; -> it, with the new settings. Raises ConfigError, OSError."""
    file = node.settings.file.resolve()
    before = file.read_bytes().decode()
    after = with_listen_address(before, old, node.member.place.address)
    if after != before:
        mode = file.stat().st_mode
        write_private(file, after)
        file.chmod(mode)
    node = replace(node, settings=load_settings(node.settings.file))
    node.write_certificates()
    node.write_services()
    node.write_member()
    return node
