"""A node's boot service: it keeps the two ports and dnsmasq as the record says.

Each poll compares what runs with what should run, so a new address, a free port or an installed dnsmasq needs no restart.

Invariants:
- dnsmasq leases a share only after a majority has stored that this node has it, and stops before the node gives it up.
- A node that cannot read the record stops dnsmasq after `UNCONFIRMED_S_MAX`, because its share may have passed on.
"""

from __future__ import annotations

import base64
import fcntl
import socket
import ssl
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path
from typing import Any, Final, TypeVar

import trio

from proxy.http.limits import HttpLimits
from proxy.http.listeners import open_listeners
from proxy.http.server import HttpServer
from proxy.http.tls_socket import Tls
from proxy.store.model import StoreError
from proxy.store.store import ObjectStore
from proxy.store.streams import read_all
from ringstead.errors import ConfigError, RingsteadError
from ringstead.node.hosts import HostPorts
from ringstead.node.location import SYSTEM_FILE
from ringstead.node.netboot import dhcp, scripts
from ringstead.node.netboot.dhcp import Dhcp
from ringstead.node.netboot.dnsmasq import Dnsmasq
from ringstead.node.netboot.launcher import SOCKET, Start, find_dnsmasq
from ringstead.node.netboot.record import Build, Netboot, http_port, tls_port
from ringstead.node.netboot.server import BootServer
from ringstead.node.netboot.stored import BootStore
from ringstead.node.record import Record
from ringstead.node.state import Node
from ringstead.settings.cluster_key import cluster_keys
from ringstead.settings.followed_file import FollowedFile
from ringstead_common.tls import node_server_context
from storage_node.wire.transport import TlsTransport

T = TypeVar("T")

UNCONFIRMED_S_MAX: Final = 60.0
RETRY_S: Final = 30.0
"""After dnsmasq did not start. Meanwhile another node can take the share."""
_LIMITS: Final = HttpLimits(connection_count_max=256, paused_count_max=128)
_SIOCGIFADDR: Final = 0x8915
_SIOCGIFNETMASK: Final = 0x891B


def find_interface(name: str) -> tuple[int, IPv4Interface | None]:
    """Return a network interface's index, which is 0 if there is none, and its first IPv4 address, if it has one."""
    index = 0
    with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        index = socket.if_nametoindex(name)
        ifreq = name.encode().ljust(40, b"\0")
        address = socket.inet_ntoa(fcntl.ioctl(probe, _SIOCGIFADDR, ifreq)[20:24])
        netmask = socket.inet_ntoa(fcntl.ioctl(probe, _SIOCGIFNETMASK, ifreq)[20:24])
        return index, IPv4Interface(f"{address}/{netmask}")
    return index, None


def boot_interface(named: str, own_address: str, others: Collection[str]) -> str:
    """Return the name of this node's interface on the boot network. That is `named`, if the node has one of that name.

    Otherwise it is the one with the node's own address, if that is on a network with one of the `others`' addresses.
    """
    index, _ = find_interface(named)
    if index:
        return named
    for _index, name in socket.if_nameindex():
        _, own = find_interface(name)
        if own is None or str(own.ip) != own_address:
            continue
        if any(IPv4Address(each) in own.network for each in others):
            return name
    return named


class BootService:
    """One node's boot servers and dnsmasq, which run in `nursery`.

    `state` is for `machine netboot show`, `status` and the controller.
    """

    def __init__(self, node: Node, store: ObjectStore, nursery: trio.Nursery, cluster: Record) -> None:
        self.state: dict[str, Any] = {}
        self._node = node
        self._store = BootStore(store)
        self._nursery = nursery
        self._cluster = cluster
        self._record = Netboot()
        self._confirmed_s = trio.current_time()
        self._authority = _followed(node.tls.authority, Path.read_text)
        keys = cluster_keys(node.directory.key_file)
        self._handlers = BootServer(self._store, keys, node.directory.run_dir, lambda: self._record, self._options)
        self.served = self._handlers.served
        self._servers: dict[tuple[str, int], HttpServer] = {}
        self._dnsmasq: Dnsmasq | None = None
        self._failure = ""
        self._retry_s = 0.0
        self._started_for: object = None
        self._reserved: list[str] = []
        self._leases: dhcp.Leases = {}
        """Those of the last dnsmasq that has ended."""
        self._stored_leases: dhcp.Leases = {}

    def _options(self) -> str:
        """Return the kernel options that tell an installer this cluster's present servers and its CA."""
        return scripts.cluster_options(self._record, self._cluster.members, self._node.member, self._authority())

    async def follow(self, data: bytes, cluster: Record, hosts: HostPorts) -> None:
        """Start and stop the servers and dnsmasq as the record says, which a majority has just given. Update `state`.

        Raises StoreError, RingsteadError and OSError.
        """
        before = self._record
        self._record = Netboot.loads(data)
        self._cluster = cluster
        self._confirmed_s = trio.current_time()
        if self._record.dhcp != before.dhcp or trio.current_time() > self._retry_s:
            self._failure = ""
        settings = self._record.dhcp
        installer = self._record.installer
        own_address = self._node.member.place.address
        if settings:
            name = boot_interface(settings.interface, own_address, self._record.addresses.values())
            settings = replace(settings, interface=name)
        index, own = find_interface(settings.interface) if settings else (0, None)
        addresses = {own_address, str(own.ip)} if own else {own_address}
        problems = self._listen(addresses if installer else set())
        is_serving = installer is not None and not problems
        if settings and index:
            problems += filter(None, [_obstacle(settings, own), self._failure])
        if problems or not installer or self._has_left(self._node.member.number):
            own = None
        if own is None:
            await self._stop_dnsmasq()
            await self._store_leases()
        await self._register_address(str(own.ip) if own else "")
        share = self._share(settings)
        is_proxy = settings is not None and not settings.first
        if settings and installer and own and (is_proxy or share is not None):
            await self._run_dnsmasq(settings, installer, own, index, hosts)
        else:
            await self._stop_dnsmasq()
        role = "proxy"
        if settings and share is not None:
            first, last = settings.share(share)
            role = f"{first}-{last}"
        self.state = {
            "has_installer": installer is not None,
            "is_serving": is_serving,
            "interface": settings.interface if settings else "",
            "has_interface": bool(index),
            "address": str(own.ip) if own else "",
            "dhcp": role if self._dnsmasq else "",
            "problem": next(iter(problems), self._failure),
        }
        await self._store_leases()
        await self._store.delete_expired(self._record)

    async def failed(self, error: StoreError | RingsteadError | OSError) -> None:
        """Note that the record could not be read, or acted on. If that lasts for UNCONFIRMED_S_MAX, stop dnsmasq."""
        if trio.current_time() - self._confirmed_s > UNCONFIRMED_S_MAX:
            await self._stop_dnsmasq()
            self.state["dhcp"] = ""
        self.state["problem"] = f"it cannot follow the boot settings: {error or type(error).__name__}"

    def _listen(self, addresses: set[str]) -> list[str]:
        """Start and stop servers, so that both ports are open at exactly these addresses. Returns the problems."""
        place = self._node.member.place
        problems = []
        wanted = {(address, port) for address in addresses for port in (http_port(place), tls_port(place))}
        for key in self._servers.keys() - wanted:
            self._servers.pop(key).stop()
        for address, port in sorted(wanted - self._servers.keys()):
            if port > 65535:
                return [f"there is no port {port}; the node needs a lower --node-port"]
            server = self._server(is_public=port == http_port(place))
            try:
                self._nursery.start_soon(server.serve, open_listeners(address, port))
                self._servers[address, port] = server
            except OSError as error:
                problems.append(f"it cannot listen at {address} port {port}: {error.strerror}")
        return problems

    def _server(self, *, is_public: bool) -> HttpServer:
        """Make the server of one port. The public one takes plain HTTP, and HTTPS for BMCs that demand it.

        Neither port asks for a client's certificate. Many BMCs have nothing later than TLS 1.2.
        """
        oldest = ssl.TLSVersion.TLSv1_2 if is_public else ssl.TLSVersion.TLSv1_3
        context = _followed(self._node.tls.node, partial(node_server_context, minimum_version=oldest))
        tls = Tls(lambda connected, received: TlsTransport(connected, context(), None, received), lambda _: is_public)
        return HttpServer(self._handlers.plain if is_public else self._handlers.secure, _LIMITS, tls=tls)

    def _has_left(self, number: int) -> bool:
        """Tell whether the node of this number was once a member of the cluster, and is none now."""
        return number < self._cluster.next_number and self._cluster.numbered(number) is None

    async def _register_address(self, address: str) -> None:
        """Store this node's address on the boot network in the record, with a share if one is free. Empty gives both up."""
        enter = partial(Netboot.with_node, number=self._node.member.number, address=address, has_left=self._has_left)
        if enter(self._record) != self._record:
            seen = self._record.dhcp  # the address is one on that interface
            self._record = await self._store.change(lambda record: enter(record) if record.dhcp == seen else record)

    def _share(self, settings: Dhcp | None) -> int | None:
        """Return the index of this node's share of the range; None if it has none, or if there is no range."""
        shares = self._record.shares
        number = self._node.member.number
        has_range = settings is not None and bool(settings.first)
        return shares.index(number) if has_range and number in shares else None

    async def _run_dnsmasq(
        self, settings: Dhcp, build: Build, own: IPv4Interface, index: int, hosts: HostPorts
    ) -> None:
        """Make dnsmasq run with these settings, on the interface of this index, and keep it from leasing fixed addresses.

        It is started anew if it has ended, or if anything but those addresses has changed.
        """
        fixed = {*self._record.addresses.values(), settings.gateway, *settings.dns}
        for addresses in hosts.all_endpoints(self._cluster)[0].values():
            fixed.update(addresses)
        reserved = sorted(fixed - {""})
        share = self._share(settings)
        wanted = (settings, own, share, build.id, index)  # an interface that was made anew has another index
        if self._dnsmasq is None or self._started_for != wanted or not self._dnsmasq.runs:
            loaders = {name: await self._read_base64(build, name) for name in set(dhcp.LOADERS.values())}
            await self._stop_dnsmasq()
            leases = {} if share is None else await self._store.add_leases(self._leases)
            port = http_port(self._node.member.place)
            start = Start(asdict(settings), str(own), port, share, loaders, leases, reserved)
            is_packaged = self._node.settings.file == SYSTEM_FILE
            dnsmasq = Dnsmasq(SOCKET if is_packaged and SOCKET.exists() else None)
            self._failure = await dnsmasq.start(start, self._nursery)
            self._retry_s = trio.current_time() + RETRY_S
            self._dnsmasq = None if self._failure else dnsmasq
            self._started_for = wanted
        elif reserved != self._reserved:
            await self._dnsmasq.reserve(reserved)
        self._reserved = reserved

    async def _stop_dnsmasq(self) -> None:
        """Stop dnsmasq if it runs, and remember its leases."""
        if self._dnsmasq is not None:
            await self._dnsmasq.stop()
            self._leases = self._dnsmasq.leases
            self._dnsmasq = None

    async def _read_base64(self, build: Build, name: str) -> str:
        """Read one of a build's files from the store, and return it in base64."""
        found = await self._store.open(build.object_name(name))
        data = await read_all(found.stream(0, found.info.size_bytes))
        return base64.b64encode(data).decode()

    async def _store_leases(self) -> None:
        """Add this node's leases to those in the store, if they have changed. The share's next node needs them."""
        leases = self._dnsmasq.leases if self._dnsmasq else self._leases
        if leases != self._stored_leases:
            await self._store.add_leases(leases)
            self._stored_leases = leases


def _followed(path: Path, load: Callable[[Path], T]) -> FollowedFile[T]:
    """Follow a file of certificates, which a rotation of the cluster key replaces. Raises ConfigError."""

    def load_file() -> T:
        try:
            return load(path)
        except OSError as error:
            raise ConfigError(f"{path}: {error.strerror or error}; restart the node to recreate the file") from error

    return FollowedFile(path, load_file)


def _obstacle(settings: Dhcp, own: IPv4Interface | None) -> str:
    """Say why this node cannot run dnsmasq with these settings; empty if it can. `own` is its address on the interface."""
    if own is None:
        return f"{settings.interface} has no IPv4 address; if it is part of a bridge or bond, name that"
    return dhcp.obstacle(settings, own) if find_dnsmasq() else "dnsmasq is missing; install the package dnsmasq-base"
