"""The cluster record in the object store: a stored record (see `proxy.store.records.stored`).

So every node can manage the cluster, and none is special. A ring is put in force only after the record that holds it was
stored, so two nodes never make different rings with one epoch.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from proxy.monitoring.health.asking import ask_statistics
from proxy.store.data_format import has_format_5
from proxy.store.model import NoSuchObject, Unavailable
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.records.ballots import RecordChanged
from proxy.store.store import ObjectStore
from ring.generations import join
from ring.moves import MoveState
from ring.ring import loads
from ringstead.errors import RingsteadError
from ringstead.node.controllers.stored import StoredControllers
from ringstead.node.hosts import Endpoints, HostPorts
from ringstead.node.record import Member, Record
from ringstead.rings.files import RingFiles
from storage_node.fragments import PROTOCOL_OF_FRAGMENTS
from storage_node.wire.codec import PROTOCOL_OF_BALLOTS

RECORD: Final = ObjectName(RESERVED_ACCOUNT, b"\x00nodes", b"record")
HOSTS: Final = ObjectName(RESERVED_ACCOUNT, b"\x00nodes", b"hosts")
NETBOOT: Final = ObjectName(RESERVED_ACCOUNT, b"\x00nodes", b"netboot")


class Registry:
    """The record of one cluster. All methods raise StoreError."""

    def __init__(self, store: ObjectStore) -> None:
        self.store = store
        self._records = store.records
        self._cluster = store.cluster
        self.controllers = StoredControllers(store)

    def takes_classes(self) -> bool:
        """Whether disks in the record may have a class. Nodes of earlier versions could not read such a record."""
        return self._all_speak(PROTOCOL_OF_FRAGMENTS)

    def takes_own_keys(self) -> bool:
        """Whether nodes may get keys of their own. That can't be undone, so most devices must confirm the format."""
        replicas = self._cluster.replicas.values()
        return 2 * sum(replica.client.connected for replica in replicas) > len(replicas) and has_format_5(self._cluster)

    def _all_speak(self, version: int) -> bool:
        clients = [replica.client for replica in self._cluster.replicas.values() if replica.client.connected]
        return bool(clients) and all(client.version >= version for client in clients)

    async def invite(self, secret: bytes, replaces: int = 0, *, keeps: bool = False) -> None:
        """Store a token's invitation; see `Record.invite`. Raises RingsteadError too."""
        if keeps:
            await self.read_confirmed()  # which waits for connections
            if not self._all_speak(PROTOCOL_OF_BALLOTS):
                raise RingsteadError("a reinstalled node keeps its disks only after `ringstead upgrade finish`")
        await self.change(lambda record: record.invite(secret, time.time(), replaces, keeps=keeps))

    async def void_invitations(self) -> None:
        """Make all tokens invalid."""
        await self.change(lambda record: replace(record, invitations=()))

    def agreed_s(self) -> float | None:
        """Return the time in seconds since 1970 if a majority of the clocks agree on it, else None."""
        agreed_us = self._cluster.time.agreed_us()
        return None if agreed_us is None else agreed_us / 1e6

    async def has_answering_disk(self, member: Member) -> bool:
        figures = await ask_statistics(self._cluster)
        return any(figures.get(disk.id) for disk in member.disks)

    async def create(self, record: Record) -> None:
        """Store the first record, unless there is one."""
        with suppress(RecordChanged):
            await self._records.replace(RECORD, "", record.dumps())
        await self.read_confirmed()  # the caller deletes its own copy next

    async def read(self) -> Record:
        """The record, to be shown. It may be stale while most of its replicas are down, or come from a failed write."""
        return _loads((await self._records.read_degraded(RECORD)).data)

    async def read_confirmed(self) -> Record:
        """The record, to be acted on: every later one is based on it. Needs a majority of its replicas."""
        return _loads((await self._records.read(RECORD, final=True)).data)

    async def change(self, change: Callable[[Record], Record]) -> Record:
        """Store what `change` makes of the record. It is called again if another node was quicker."""
        try:
            stored = await self._records.change(RECORD, lambda data: change(_loads(data)).dumps())
        except Unavailable as error:
            raise Unavailable(f"{error}; `ringstead status` says which disks are down") from error
        return _loads(stored.data)

    async def read_hosts(self) -> HostPorts:
        """The hosts, to be shown. They may be stale as in `read`."""
        return HostPorts.loads((await self._records.read_degraded(HOSTS)).data)

    async def change_maintenance(self, change: Callable[[frozenset[int]], frozenset[int]]) -> None:
        """Store what `change` makes of `HostPorts.maintenance`. It is called again if another node was quicker."""

        def changed(data: bytes | None) -> bytes:
            hosts = HostPorts.loads(data)
            return replace(hosts, maintenance=change(hosts.maintenance)).dumps()

        await self._records.change(HOSTS, changed)

    async def set_cluster_address(self, address: str) -> None:
        """An empty address removes it."""
        await self._records.change(HOSTS, lambda data: replace(HostPorts.loads(data), address=address).dumps())

    async def set_endpoints(self, member: Member, endpoints: Endpoints) -> None:
        """Record where this node can be reached."""

        def changed(data: bytes | None) -> bytes:
            hosts = HostPorts.loads(data)
            return replace(hosts, endpoints={**hosts.endpoints, member.number: endpoints}).dumps()

        await self._records.change(HOSTS, changed)

    async def enter_host(self, member: Member, *, is_host: bool) -> HostPorts:
        """Record whether this node is a host, unless that is recorded already. Returns the hosts, read from a majority."""
        hosts = HostPorts.loads((await self._records.read(HOSTS)).data)
        if hosts.with_node(member, is_host=is_host) == hosts:
            return hosts
        stored = await self._records.change(
            HOSTS, lambda data: HostPorts.loads(data).with_node(member, is_host=is_host).dumps()
        )
        return HostPorts.loads(stored.data)


def _loads(data: bytes | None) -> Record:
    if data is None:
        raise NoSuchObject("the cluster has no list of nodes")
    return Record.loads(data)


def put_in_force(record: Record, ring_file: Path) -> None:
    """Install the record's ring if it is the next one here. A node that is further behind gets rings from its peers."""
    if record.rollout is not None and record.epoch == RingFiles(ring_file).epoch() + 1:
        join(ring_file, [loads(record.rollout.ring)], MoveState())
