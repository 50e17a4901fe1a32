"""The cluster around the controller, as machines need it (`scheduler.tasks.machine_services.MachineServices`).

It reads the same stored records, and asks the same agents, as the commands of `ringstead node` do.

Invariant: a node is down only if neither its agent nor any of its devices answers.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, Final

import trio

from proxy.store.model import StoreError
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.store import ObjectStore
from ringstead.errors import ClusterDown, RingsteadError, UsageError
from ringstead.health.controllers import controllers_without
from ringstead.health.loss import may_stop
from ringstead.health.machines import DOUBTFUL_S_MAX, ask_machines
from ringstead.node.keys.invitations import check_may_invite, pin_for
from ringstead.node.keys.removal import shut_out_replaced
from ringstead.node.maintenance import CONFIRM_S
from ringstead.node.netboot.record import http_port
from ringstead.node.netboot.stored import BootStore, download_path
from ringstead.node.protocol import ANSWER_TIMEOUT_S, CONNECT_TIMEOUT_S, ask_member, ask_reports
from ringstead.node.record import Member, Record
from ringstead.node.registry import Registry
from ringstead.node.tokens import SECRET_BYTES, Token
from ringstead.one_machine.layout import DataDirectory
from ringstead.processes.ring_disks import health_of
from ringstead.processes.sockets import tcp_address
from ringstead.settings.config import ServiceConfig
from ringstead_common.cluster_keys import ClusterKeys, as_keys
from scheduler.errors import RequestError
from scheduler.formats.installer_protocol import Download
from scheduler.pools.safety.disks import Safety
from scheduler.pools.safety.ring import RingHealth
from scheduler.pools.safety.stores import FULL
from scheduler.records.types import ImageRecord
from scheduler.tasks.machine_services import BootSetup, ClusterNode, ClusterUnavailable

TOKENS_MAX: Final = 3


@contextmanager
def _explained() -> Iterator[None]:
    """Turn the cluster's errors into the scheduler's: RequestError for a usage error, and else ClusterUnavailable."""
    try:
        yield
    except UsageError as error:
        raise RequestError(str(error)) from error
    except (StoreError, RingsteadError, OSError) as error:
        raise ClusterUnavailable(f"the cluster cannot answer now: {str(error) or type(error).__name__}") from error


class ClusterMachineServices:
    """Gives the tasks of machines the cluster's nodes, boot servers and tokens. `MachineServices` documents its methods."""

    def __init__(self, settings: ServiceConfig, store: ObjectStore, key: bytes | ClusterKeys) -> None:
        self._settings = settings
        self._store = store
        self._keys = as_keys(key)
        self._registry = Registry(store)
        self._is_node = DataDirectory(settings.ring_file.parent).member_file.exists()

    async def nodes(self) -> tuple[ClusterNode, ...]:
        if not self._is_node:
            return ()
        with _explained():
            members = (await self._registry.read_confirmed()).members
            hosts = await self._registry.read_hosts()
        agents = await self._ask_agents([each for each in members if not self._has_device_up(each)], DOUBTFUL_S_MAX)
        in_ring = {device.id for ring in self._store.cluster.rings for device in ring.disks}
        return tuple(
            ClusterNode(
                each.name,
                each.place.address,
                each.place.zone_name,
                tuple(disk.name for disk in each.disks),
                is_in_ring=any(disk.id in in_ring for disk in each.disks),
                is_up=each in agents or self._has_device_up(each),
                is_host=each.number in hosts.ports,
                port=each.place.port,
            )
            for each in members
        )

    async def boot_service(self) -> BootSetup:
        if not self._is_node:
            return BootSetup()
        with _explained():
            record = await BootStore(self._store).read()
            service = BootSetup()
            if record.dhcp:
                service = BootSetup(interface=record.dhcp.interface, is_own_dhcp=bool(record.dhcp.first))
            build = record.installer
            if build is None:
                return service
            server = await self._boot_server((await self._registry.read()).members)
        system = build.manifest.files["system"]
        name = build.object_name("system")
        return replace(
            service,
            system=Download(download_path(self._keys().present, name), system.size_bytes, system.md5),
            system_bytes=build.manifest.system_bytes,
            iso_url=f"http://{server}/{build.id}/installer.iso" if server else "",
        )

    async def served_count(self, clients: Sequence[str]) -> int | None:
        with _explained():
            states = await self._ask_agents((await self._registry.read()).members, CONNECT_TIMEOUT_S, clients)
        counts = [state.get("served_count") for state in states.values() if state.get("is_serving")]
        return sum(filter(None, counts)) if counts and None not in counts else None

    async def _boot_server(self, members: Sequence[Member]) -> str:
        """Return the address and port of a boot server that is serving; empty if there is none.

        This node's comes first: it is up for as long as this controller is.
        """
        own = [member for member in members if member.place.address == self._settings.node]
        for asked in (own, members):
            states = await self._ask_agents(asked, CONNECT_TIMEOUT_S)
            for member, state in states.items():
                if state.get("is_serving"):
                    return tcp_address(member.place.address, http_port(member.place))
        return ""

    async def why_not_stop(self, node: str, *, loses_system: bool) -> str:
        with _explained():
            member = (await self._record()).member(node)
            if not await self._is_up(member):
                return ""
            if loses_system and (reason := await self._lost_with_system(member)):
                return reason
            for pause_s in (0.0, CONFIRM_S):
                await trio.sleep(pause_s)
                permission = await may_stop(self._settings, self._store, [member.name], power_off=True)
                if not permission.may_stop:
                    return permission.reason
        return ""

    async def why_last_copies(self, node: str) -> str:
        others = [each.name for each in await self.nodes() if each.is_host and not each.is_up and each.name != node]
        with _explained():
            return ring_doubt(health_of((await ask_machines(self._settings, self._store)).ring_news), others)

    async def _lost_with_system(self, member: Member) -> str:
        """Return what would be lost with a node's system disk, such as servers or the only controller; empty if nothing."""
        if member.number in (await self._registry.read_hosts()).ports:
            reports = await ask_reports([member], self._settings.cluster_key_file, ANSWER_TIMEOUT_S, of_hosts=True)
            if (report := reports.get(member.number)) is None:
                return f"the agent of {member} does not say which servers and disks are there"
            try:
                if report.host is not None:  # `may_stop` sees to it that ring disks keep enough copies to be repaired
                    replace(report.host, copy_count=0).check_empty(member)
            except RingsteadError as error:
                return str(error)
        controllers = (await ask_machines(self._settings, self._store)).controllers
        permission = controllers_without(controllers, [member.place.address], has_store=True)
        return "" if permission.may_stop else permission.reason

    async def why_not_invite(self) -> str:
        with _explained():
            try:
                check_may_invite(self._settings.cluster_key_file)
            except RingsteadError as error:
                return str(error)
        return ""

    async def invite(self, *, replaces: str = "", reinstalls: str = "") -> tuple[str, ...]:
        key_file = self._settings.cluster_key_file
        with _explained():
            record = await self._record()
            old = record.member(replaces or reinstalls) if replaces or reinstalls else None
            if old is not None and await self._is_up(old):
                raise RequestError(f"{old} is running, so no other system can take its place")
            answering = await self._ask_agents([each for each in record.members if each != old], CONNECT_TIMEOUT_S)
            if not answering:
                raise ClusterDown("no node's agent answers")
            secret = secrets.token_bytes(SECRET_BYTES)
            number = old.number if old else 0
            try:
                check_may_invite(key_file)
                await self._registry.invite(secret, number, keeps=bool(reinstalls))
            except RingsteadError as error:  # asking again would not help
                raise RequestError(str(error)) from error
            if old is not None:
                await shut_out_replaced(key_file, old)
            asked = list(answering)[:TOKENS_MAX]
            tokens = [Token(each.place.address, each.place.port, pin_for(key_file, each), secret) for each in asked]
        return tuple(token.text() for token in tokens)

    def download(self, image: ImageRecord) -> Download:
        return Download(download_path(self._keys().present, image.object_name), image.size_bytes, image.checksum)

    async def read_mark(self, machine_id: str) -> str:
        with _explained():
            return ((await self._store.records.read(_mark(machine_id), final=True)).data or b"").decode()

    async def swap_mark(self, machine_id: str, old: str, new: str) -> str:
        def swap(data: bytes | None) -> bytes | None:
            if (data or b"") != old.encode():
                return data
            return new.encode() or None

        with _explained():
            return ((await self._store.records.change(_mark(machine_id), swap)).data or b"").decode()

    async def _record(self) -> Record:
        """Return the record of the cluster's nodes, as a majority has it. Raises UsageError in a cluster without nodes."""
        if not self._is_node:
            raise UsageError("this cluster has no nodes; `ringstead node init --from` converts it")
        return await self._registry.read_confirmed()

    def _has_device_up(self, member: Member) -> bool:
        replicas = self._store.cluster.replicas
        return any(replicas[disk.id].reachable for disk in member.disks if disk.id in replicas)

    async def _is_up(self, member: Member) -> bool:
        return bool(await self._ask_agents([member], 2 * CONNECT_TIMEOUT_S)) or self._has_device_up(member)

    async def _ask_agents(
        self, members: Sequence[Member], within_s: float, clients: Sequence[str] = ()
    ) -> dict[Member, Mapping[str, Any]]:
        """Ask the nodes' agents at once, and return the state of the boot service of each that answers in time.

        They are in the order of `members`. The state of an earlier release is empty.
        """
        states: dict[Member, Mapping[str, Any]] = {}
        request = {"do": "netboot", "clients": list(clients)}

        async def ask(member: Member) -> None:
            try:
                states[member] = await ask_member(member, self._settings.cluster_key_file, request)
            except ClusterDown:
                pass
            except RingsteadError:
                states[member] = {}

        with trio.move_on_after(within_s):
            async with trio.open_nursery() as nursery:
                for member in members:
                    nursery.start_soon(ask, member)
        return {member: states[member] for member in members if member in states}


def ring_doubt(health: RingHealth | None, down_hosts: Sequence[str]) -> str:
    """Return why some disk on the ring may lack a current majority; empty if each has one.

    A ring whose hosts are all down looks like no ring, so without `health` any host in `down_hosts` is a reason.
    """
    if health is None:
        return f"host {down_hosts[0]} is down too" if down_hosts else ""
    doubts = (each for each in health.troubles if each.state in (Safety.STALLED, Safety.UNKNOWN))
    texts = (each.text for each in doubts if each.subject != FULL)  # a full ring has its majorities
    return next(texts, "" if health.known else "the state of the ring disks is unknown")


def _mark(machine_id: str) -> ObjectName:
    """Return the name of the stored record that holds a machine's mark."""
    return ObjectName(RESERVED_ACCOUNT, b"\x00nodes", f"machine-mark/{machine_id}".encode())
