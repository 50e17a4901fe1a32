"""A node's boot service: it keeps the two ports and dnsmasq as the record says.

Each poll compares what runs with what should run, so a new address, a free port or an installed dnsmasq needs no restart.

Invariants:
- dnsmasq leases a share only after a majority has stored that this node has it, and stops before the node gives it up.
- A node that cannot read the record stops dnsmasq after `UNCONFIRMED_S_MAX`, because its share may have passed on.
"""

from __future__ import annotations

import fcntl
import socket
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Interface
from typing import Any, Final

import trio

from proxy.http.limits import HttpLimits
from proxy.http.listeners import open_listeners
from proxy.http.server import HttpServer
from proxy.http.tls_socket import Tls
from proxy.store.model import StoreError
from proxy.store.store import ObjectStore
from proxy.store.streams import read_all
from ringstead.errors import RingsteadError
from ringstead.node.hosts import HostPorts
from ringstead.node.netboot import dhcp, scripts
from ringstead.node.netboot.dnsmasq import Dnsmasq, find_dnsmasq
from ringstead.node.netboot.record import Build, Dhcp, Netboot, http_port, tls_port
from ringstead.node.netboot.server import BootServer
from ringstead.node.netboot.stored import BootStore
from ringstead.node.record import Record
from ringstead.node.state import Node
from ringstead.settings.cluster_key import load_cluster_key, write_private
from ringstead.settings.wire_tls import server_context
from storage_node.wire.transport import TlsTransport

UNCONFIRMED_S_MAX: Final = 60.0
RETRY_S: Final = 30.0
"""After dnsmasq did not start. Meanwhile another node can take the share."""
_LIMITS: Final = HttpLimits(connection_count_max=256, paused_count_max=128)
_SIOCGIFADDR, _SIOCGIFNETMASK = 0x8915, 0x891B


def find_interface(name: str) -> tuple[int, IPv4Interface | None]:
    """An interface's index, which is 0 if there is none, and its first IPv4 address."""
    index = 0
    with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        index = socket.if_nametoindex(name)
        answers = (fcntl.ioctl(probe, call, name.encode().ljust(40, b"\0")) for call in (_SIOCGIFADDR, _SIOCGIFNETMASK))
        return index, IPv4Interface("/".join(socket.inet_ntoa(ifreq[20:24]) for ifreq in answers))
    return index, None


class BootService:
    """Its servers run in `nursery`. `state` is for `machine netboot show`, `status` and the controller."""

    def __init__(self, node: Node, store: ObjectStore, nursery: trio.Nursery, cluster: Record) -> None:
        self.state: dict[str, Any] = {}
        self._node = node
        self._store = BootStore(store)
        self._nursery = nursery
        self._cluster = cluster
        self._record = Netboot()
        self._confirmed_s = trio.current_time()
        self._folder = node.directory.path / "netboot"
        self._authority = node.tls.authority.read_text()
        key = load_cluster_key(node.directory.key_file)
        self._handlers = BootServer(self._store, key, node.directory.run_dir, lambda: self._record, self._options)
        self._servers: dict[tuple[str, int], HttpServer] = {}
        self._dnsmasq: Dnsmasq | None = None
        self._failure, self._retry_s = "", 0.0
        self._loaders_of = self._reserved = ""
        self._stored_leases: dhcp.Leases = {}

    def _options(self) -> str:
        return scripts.cluster_options(self._record, self._cluster.members, self._node.member, self._authority)

    async def follow(self, data: bytes, cluster: Record, hosts: HostPorts) -> None:
        """Act on the record, which a majority has just given. Raises StoreError, RingsteadError and OSError."""
        before, self._record = self._record, Netboot.loads(data)
        self._cluster, self._confirmed_s = cluster, trio.current_time()
        if self._record.dhcp != before.dhcp or trio.current_time() > self._retry_s:
            self._failure = ""
        settings, installer, own_address = self._record.dhcp, self._record.installer, self._node.member.place.address
        index, own = find_interface(settings.interface) if settings else (0, None)
        problems = self._listen({own_address, str(own.ip) if own else own_address} if installer else set())
        is_serving = installer is not None and not problems
        if settings and index:
            problems += filter(None, [_obstacle(settings, own), self._failure])
        if problems or not installer or self._has_left(self._node.member.number):
            own = None
        if own is None:
            self._stop_dnsmasq()
        await self._enter(str(own.ip) if own else "")
        share = self._share(settings)
        if settings and installer and own and (share or not settings.first):
            await self._run_dnsmasq(settings, installer, own, index, hosts)
        else:
            self._stop_dnsmasq()
        self.state = {
            "has_installer": installer is not None,
            "is_serving": is_serving,
            "interface": settings.interface if settings else "",
            "has_interface": bool(index),
            "address": str(own.ip) if own else "",
            "dhcp": "" if not self._dnsmasq else f"{share[0]}-{share[1]}" if share else "proxy",
            "problem": next(iter(problems), self._failure),
        }
        await self._store_leases()
        await self._store.delete_expired(self._record)

    def failed(self, error: StoreError | RingsteadError | OSError) -> None:
        """The record could not be read, or acted on."""
        if trio.current_time() - self._confirmed_s > UNCONFIRMED_S_MAX:
            self._stop_dnsmasq()
            self.state["dhcp"] = ""
        self.state["problem"] = f"it cannot follow the boot settings: {error or type(error).__name__}"

    def _listen(self, addresses: set[str]) -> list[str]:
        """Serve at exactly these addresses. Returns the problems."""
        place, problems = self._node.member.place, []
        wanted = {(address, port) for address in addresses for port in (http_port(place), tls_port(place))}
        for key in self._servers.keys() - wanted:
            self._servers.pop(key).stop()
        for address, port in sorted(wanted - self._servers.keys()):
            if port > 65535:
                return [f"there is no port {port}; the node needs a lower --node-port"]
            server = self._tls_server() if port == tls_port(place) else HttpServer(self._handlers.plain, _LIMITS)
            try:
                self._nursery.start_soon(server.serve, open_listeners(address, port))
                self._servers[address, port] = server
            except OSError as error:
                problems.append(f"it cannot listen at {address} port {port}: {error.strerror}")
        return problems

    def _tls_server(self) -> HttpServer:
        context = server_context(self._node.directory.key_file)
        assert context is not None
        tls = Tls(lambda connected, received: TlsTransport(connected, context, None, received), lambda _: False)
        return HttpServer(self._handlers.secure, _LIMITS, tls=tls)

    def _has_left(self, number: int) -> bool:
        return number < self._cluster.next_number and self._cluster.numbered(number) is None

    async def _enter(self, address: str) -> None:
        enter = partial(Netboot.with_node, number=self._node.member.number, address=address, has_left=self._has_left)
        if enter(self._record) != self._record:
            self._record = await self._store.change(enter)

    def _share(self, settings: Dhcp | None) -> dhcp.Share | None:
        shares, number = self._record.shares, self._node.member.number
        return settings.share(shares.index(number)) if settings and settings.first and number in shares else None

    async def _run_dnsmasq(
        self, settings: Dhcp, build: Build, own: IPv4Interface, index: int, hosts: HostPorts
    ) -> None:
        share = self._share(settings)
        await self._copy_loaders(build)
        if share:
            of_nodes = (each for addresses in hosts.all_endpoints(self._cluster)[0].values() for each in addresses)
            taken = (*of_nodes, *self._record.addresses.values(), *filter(None, (settings.gateway, *settings.dns)))
            self._reserve(dhcp.reservations(taken, share))
        url = f"http://{own.ip}:{http_port(self._node.member.place)}/boot.ipxe"
        # dnsmasq binds to the interface's index, so one that was made anew needs a restart.
        text = f"# interface {index}\n{dhcp.settings(settings, own, share, url, self._folder)}"
        if self._dnsmasq is None or self._dnsmasq.settings != text or not self._dnsmasq.runs:
            self._stop_dnsmasq()
            if share:
                leases = await self._store.add_leases(self._leases())
                write_private(self._folder / "leases", dhcp.lease_file(leases, share))
            dnsmasq = Dnsmasq(text, self._folder)
            self._failure, self._retry_s = await dnsmasq.start(self._nursery), trio.current_time() + RETRY_S
            self._dnsmasq = None if self._failure else dnsmasq

    def _stop_dnsmasq(self) -> None:
        if self._dnsmasq is not None:
            self._dnsmasq.stop()
            self._dnsmasq = None

    def _reserve(self, text: str) -> None:
        if text != self._reserved or self._dnsmasq is None:
            write_private(self._folder / "reserved", text)
            self._reserved = text
            if self._dnsmasq is not None:
                self._dnsmasq.reload()

    async def _copy_loaders(self, build: Build) -> None:
        if build.id == self._loaders_of:
            return
        (self._folder / "tftp").mkdir(parents=True, exist_ok=True)
        for name in set(dhcp.LOADERS.values()):
            found, draft = await self._store.open(build.object_name(name)), self._folder / "loader.new"
            draft.write_bytes(await read_all(found.stream(0, found.info.size_bytes)))
            draft.chmod(0o644)  # as root, dnsmasq sends only what everybody may read
            draft.replace(self._folder / "tftp" / name)
        self._loaders_of = build.id

    def _leases(self) -> dhcp.Leases:
        file = self._folder / "leases"
        return dhcp.parse_leases(file.read_text(errors="replace")) if file.exists() else {}

    async def _store_leases(self) -> None:
        if (leases := self._leases()) != self._stored_leases:
            await self._store.add_leases(leases)
            self._stored_leases = leases


def _obstacle(settings: Dhcp, own: IPv4Interface | None) -> str:
    if own is None:
        return f"{settings.interface} has no IPv4 address; if it is part of a bridge or bond, name that"
    return dhcp.obstacle(settings, own) if find_dnsmasq() else "dnsmasq is missing; install the package dnsmasq-base"
