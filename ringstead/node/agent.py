"""The agent: the process of each node that admits new nodes, reports on its own, and follows the cluster record.

Following means: put an approved ring in force if its author died first, start the next step of a change when the last one
is done, note which disks this node has, which nodes are hosts, and which run controllers.
It also keeps the node's keys level with the others' (keys/keeper.py).
All agents do the same; the conditional write decides whose step counts.

It is not on the data path: without it the node still serves objects. It relays requests for servers between nodes,
and runs the boot service.

Invariants:
- Only a change that the operator has approved moves data.
- Keys are sent only after the token's use was stored.
"""

from __future__ import annotations

import hmac
import ipaddress
import ssl
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from typing import Any, Final

import structlog
import trio

from proxy.monitoring.health.bodies import BodyCounts
from proxy.store.model import StoreError
from proxy.store.replicas.cluster import Cluster
from proxy.store.store import ObjectStore
from proxy.version import installed_version
from ring.generations import TooManyMoves
from ringstead.drives.report import local_report
from ringstead.errors import ClusterDown, RingsteadError
from ringstead.node import drill, own_files, peers, protocol
from ringstead.node.certificates import check_public_key
from ringstead.node.cluster_address.keeper import AddressKeeper
from ringstead.node.compute import host_report
from ringstead.node.controllers.choice import WITH_HOSTS
from ringstead.node.controllers.finder import Finder, pass_to_controller
from ringstead.node.controllers.following import ControllerFollower
from ringstead.node.controllers.gateway import serve_gateway
from ringstead.node.controllers.roles import ask_local, local_role
from ringstead.node.hosts import Endpoints
from ringstead.node.kept_disks import KeptDisk, check_kept
from ringstead.node.keys.calls import agent_context, exchange_of
from ringstead.node.keys.exchange import EXCHANGE, STANDING
from ringstead.node.keys.invitations import enrol
from ringstead.node.keys.keeper import KeyKeeper
from ringstead.node.keys.standing import note_left
from ringstead.node.netboot.keeper import BootKeeper
from ringstead.node.planning import is_due, plan_change
from ringstead.node.record import Member, NewDisk, Place, Record, as_plain, without_classes
from ringstead.node.registry import Registry, put_in_force
from ringstead.node.settings import inheritable
from ringstead.node.state import AGENT, Node
from ringstead.processes.control import Answer, ask, control_path, serve_control
from ringstead.processes.controller_news import cloud_news, host_notes
from ringstead.processes.life import Stop
from ringstead.processes.liveness import crashed_services, silent_services
from ringstead.processes.ring_disks import controller_news, host_news
from ringstead.processes.sockets import listen, tcp_address
from ringstead.rings.files import RingFiles
from ringstead.rings.following import RingFollower
from ringstead.rings.in_force import addresses
from ringstead.rings.spread import sources_of
from ringstead.settings.cluster_key import load_wire_key, write_private
from ringstead.settings.connection_watch import peer_certificate
from ringstead.settings.hosts_file import write_hosts
from ringstead.settings.node_list import followed_node_list
from ringstead.settings.wire_tls import client_context
from scheduler.libvirt.interface_addresses import interface_addresses
from storage_node.cluster_time import MajorityClock
from storage_node.polling import next_poll

FOLLOW_S: Final = 2.0
CONNECTIONS_MAX: Final = 256
_CONTROL_TIMEOUT_S: Final = 5.0

log = structlog.get_logger("ringstead.agent")


async def run_agent(node: Node, stop: Stop, ready: Callable[[], None]) -> None:
    """Serve until told to stop. Raises RingsteadError where it cannot begin."""
    config, key_file = node.proxy(), node.directory.key_file
    follower = RingFollower(config, backup=True)
    cluster = Cluster(
        follower.rings,
        load_wire_key(key_file),
        MajorityClock(node.writer(AGENT)),
        addresses(config),
        follower.local_devices(),
        ssl_context=client_context(key_file),
    )
    sources = partial(sources_of, cluster.replicas)
    registry = Registry(ObjectStore(cluster))
    agent = Agent(node, registry, follower)

    async def agreed_time(_: Mapping[str, Any]) -> Answer:
        return {"agreed_us": cluster.time.agreed_us()}

    listener = trio.socket.from_stdlib_socket(listen(tcp_address(node.member.place.address, node.member.place.port)))
    async with trio.open_nursery() as nursery:
        await nursery.start(cluster.run)
        await follower.catch_up((cluster,), sources)
        nursery.start_soon(partial(follower.run, connectivity=cluster.connectivity), (cluster,), sources)
        if node.first_record_file.exists():
            first = Record.loads(node.first_record_file.read_bytes())
            await registry.create(first)
            if first.epoch == 1:  # a converted cluster keeps its one controller
                await registry.controllers.set_policy(WITH_HOSTS)
            node.first_record_file.unlink()
        nursery.start_soon(agent.follow)
        nursery.start_soon(agent.keep_keys)
        nursery.start_soon(agent.address.run)
        nursery.start_soon(agent.netboot.run)
        serve = partial(agent.serve, agent_context(key_file))
        await nursery.start(trio.serve_listeners, serve, [trio.SocketListener(listener)])
        operations = {
            "time": agreed_time,
            "names": agent.names,
            "address": agent.address.state,
            "netboot": agent.netboot.state,
            "reread_controller": agent.reread_controller,
        }
        await nursery.start(serve_control, control_path(node.directory.run_dir, AGENT), operations)
        await nursery.start(serve_gateway, Finder(node.directory), node.directory.run_dir)
        with trio.move_on_after(FOLLOW_S):  # so that the first command after a join finds the controller
            await agent.knows_controllers.wait()
        ready()
        await stop.wait()
        nursery.cancel_scope.cancel()


class Agent:
    def __init__(self, node: Node, registry: Registry, follower: RingFollower) -> None:
        self._node = node
        self._registry = registry
        self._hosts_file = node.hosts_file
        self._record: Record | None = None
        self._has_record = trio.Event()
        self._has_hosts = node.settings.config.run_compute
        self._controllers = ControllerFollower(registry.controllers, node.settings, node.member.number)
        self.knows_controllers = trio.Event()
        self.address = AddressKeeper(node)
        self.netboot = BootKeeper(node, registry.store)
        exchange = exchange_of(node.directory.key_file, node.member)
        self._keys = KeyKeeper(exchange, registry.read_confirmed, registry.agreed_s)
        self._nodes = followed_node_list(node.directory.key_file)
        self._drill_turn = trio.Lock()
        self._follower = follower
        self._proof = protocol.member_proof(node.directory.key_file)
        self._version = installed_version()
        self._connections = trio.CapacityLimiter(CONNECTIONS_MAX)

    async def names(self, _: Mapping[str, Any]) -> Answer:
        """The nodes' names as last read, for shell completion."""
        return {"names": [member.name for member in self._record.members] if self._record else []}

    async def reread_controller(self, _: Mapping[str, Any]) -> Answer:
        """Reread the settings for `node restart --controller`, which has checked node.toml."""
        self._node = node = self._node.with_controller_reread()
        self._controllers = ControllerFollower(self._registry.controllers, node.settings, node.member.number)
        return {}

    async def follow(self) -> None:
        """Follow the record until cancelled."""
        async with trio.open_nursery() as nursery:  # side by side, so that the reads travel in one frame
            nursery.start_soon(self._repeat, self._follow_record)
            await self._has_record.wait()
            nursery.start_soon(self._repeat, self._follow_hosts)
            nursery.start_soon(self._repeat, self._follow_controllers, 2 * FOLLOW_S)

    async def keep_keys(self) -> None:
        """Keep the list of nodes and the keys in step with the record and the other nodes, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._repeat, self._follow_members)
            nursery.start_soon(self._repeat, self._keys.keep_level)

    async def _follow_members(self) -> None:
        self._keys.end_old_keys()
        if self._record is not None:
            await self._keys.follow(self._record, has_format_5=self._registry.takes_own_keys())

    async def _follow_record(self) -> None:
        """Read the cluster's record, follow moved nodes, and advance a change of the ring that is under way."""
        record = await self._registry.read()
        await self._find_moved(record)
        self._note_own_entry(record)
        if record.rollout is not None:
            record = await self._registry.read_confirmed()  # the ring of a failed write must not count
            put_in_force(record, self._node.directory.ring_file)
            await self._next_step(record)
        before = self._record
        self._record = record
        self._has_record.set()
        if before is not None and before.members != record.members:
            await self._follow_hosts()

    async def _follow_hosts(self) -> None:
        """Exchange the list of hosts with the store, and pass it to this node's files, cluster address and boot server."""
        hosts = await self._registry.enter_host(self._node.member, is_host=self._node.settings.config.run_compute)
        assert self._record is not None
        nodes, ports = hosts.all_endpoints(self._record)
        write_hosts(self._hosts_file, hosts.addresses(self._record), nodes, ports, hosts.proxies(self._record))
        marker = self._node.directory.maintenance_file
        if self._node.member.number not in hosts.maintenance:
            marker.unlink(missing_ok=True)
        elif not marker.exists():
            write_private(marker, "This node is in maintenance; `ringstead node maintenance off` ends that.\n")
        self._has_hosts = bool(hosts.ports)
        self.address.follow(hosts.address, self._record.members)
        self.netboot.follow(self._record, hosts)
        config, member = self._node.settings.config, self._node.member
        own = Endpoints(tuple(a for a in interface_addresses() if a != hosts.address), (config.port, config.api_port))
        if hosts.endpoints.get(member.number) != own:
            await self._registry.set_endpoints(member, own)

    async def _follow_controllers(self) -> None:
        assert self._record is not None
        if self._record.numbered(self._node.member.number):  # else the record is stale, or the node has left
            members, ring = self._record.members, self._follower.rings[-1]
            assignment = await self._controllers.follow(members, ring, has_hosts=self._has_hosts)
            self._node = replace(self._node, assignment=assignment)
        self.knows_controllers.set()

    async def _repeat(self, follow: Callable[[], Awaitable[None]], interval_s: float = FOLLOW_S) -> None:
        """Call `follow` again and again. An error is logged once, until it changes or a call succeeds."""
        logged = ""
        while True:
            try:
                await follow()
                logged = ""
            except (StoreError, RingsteadError, TooManyMoves, OSError) as error:
                if repr(error) != logged:
                    logged = repr(error)
                    log.warning("the cluster record is not followed", reason=logged)
            await next_poll(interval_s)

    async def _find_moved(self, record: Record) -> None:
        """Fetch a missed ring from nodes that have new addresses. The ring follower would dial the old ones."""
        known = {device.node for device in self._follower.rings[0].disks}
        for member in record.members:
            if member.place.address not in known and RingFiles(self._node.directory.ring_file).epoch() < record.epoch:
                await peers.take_rings(self._node, member)

    def _note_own_entry(self, record: Record) -> None:
        """A disk is served as long as the record or the newest ring has it. Only `node set-address` changes the place."""
        known = self._node.member
        in_ring = {device.id for device in self._follower.rings[0].disks}
        member = record.numbered(known.number)
        if member is not None:
            disks = {disk.id: disk for disk in known.disks if disk.id in in_ring} | {d.id: d for d in member.disks}
            member = replace(member, place=known.place, disks=tuple(disks[number] for number in sorted(disks)))
            if member != known:
                changed = replace(self._node, member=member)
                changed.write_member()
                self._node = changed
        elif record.has_removed(known) and not any(disk.id in in_ring for disk in known.disks):
            note_left(self._node.directory.key_file)

    async def _next_step(self, record: Record) -> None:
        """Approve the next ring of the rollout if that is due, or end the rollout if no step is left."""
        rings, rollout = self._follower.rings, record.rollout
        if rollout is None or rings[0].epoch < record.epoch:
            return
        if len(rings) > 1 and not (rollout.more and is_due(rollout.members, rings)):
            return
        change = None
        if rollout.more:
            change = await trio.to_thread.run_sync(plan_change, rollout.members, record.replicas, rings)

        def advance(current: Record) -> Record:
            if current.rollout != rollout:
                return current
            return replace(current, rollout=None) if change is None else change.approved(current)

        put_in_force(await self._registry.change(advance), self._node.directory.ring_file)

    async def serve(self, context: ssl.SSLContext | None, connection: trio.SocketStream) -> None:
        """Answer one connection. Beyond CONNECTIONS_MAX it is closed at once."""
        assert context is not None
        if not self._connections.available_tokens:
            return
        stream = trio.SSLStream(connection, context, server_side=True)
        with suppress(*protocol.BROKEN):
            async with self._connections:
                with trio.fail_after(protocol.CONNECT_TIMEOUT_S):
                    await stream.do_handshake()
                    peer = peer_certificate(stream)
                    bytes_max = protocol.LISTED_BYTES_MAX if peer else protocol.REQUEST_BYTES_MAX
                    request = await protocol.receive(stream, bytes_max)
                is_member = self._is_member(request, peer)
                if request.get("do") not in ("relay", "drill") or not is_member:
                    with trio.fail_after(protocol.ANSWER_TIMEOUT_S):
                        await protocol.send(stream, await self._answer(request, peer, is_member=is_member))
                    return
            if request["do"] == "drill":
                await drill.take_part(self._node, self._drill_turn, stream, request["zone"])
                return
            await pass_to_controller(stream, self._node.directory.run_dir)  # the sending node limits these

    def _is_member(self, request: Mapping[str, Any], peer: str) -> bool:
        """Return whether a caller has proved the cluster key, and its certificate is what the list of nodes demands."""
        proof = request.get("proof")
        if not isinstance(proof, bytes) or not hmac.compare_digest(proof, self._proof):
            return False
        nodes = self._nodes()
        return (
            bool(peer) or nodes is None or nodes.takes_strangers
        )  # TLS has refused any certificate that is not trusted

    async def _answer(self, request: Mapping[str, Any], peer: str, *, is_member: bool) -> Mapping[str, Any]:
        try:
            if request["do"] == STANDING:
                return self._keys.exchange.answer_standing(request, self._keys.confirmed)
            if request["do"] == EXCHANGE and is_member:
                return self._keys.exchange.answer(request, peer)
            if request["do"] == "settings":
                invitation = (await self._registry.read_confirmed()).invitation(request["secret"], time.time())
                inherited = inheritable(self._node.settings, knows_common_cpu=bool(request.get("knows_common_cpu")))
                return inherited | ({protocol.KEEPS: True} if invitation.keeps else {})
            if request["do"] == "preview-host":
                (await self._registry.read_confirmed()).invitation(request["secret"], time.time())
                preview = partial(host_notes, self._node.directory.run_dir, request["fields"])
                return {"notes": await trio.to_thread.run_sync(preview, abandon_on_cancel=True)}
            if request["do"] == "join":
                return await self._admit(request)
            if request["do"] == "role" and is_member:
                return await local_role(self._node.directory.run_dir)
            if request["do"] == "controller" and is_member:
                folder, timeout_s = self._node.directory.run_dir, protocol.ANSWER_TIMEOUT_S
                return await ask_local(folder, "controller", request["operation"], timeout_s, **request["arguments"])
            if request["do"] == "address" and is_member:
                return await self.address.state(request)
            if request["do"] == "netboot" and is_member:
                return await self.netboot.state(request)
            if request["do"] == "probe-address" and is_member:
                return await self.address.probe(request["address"])
            if request["do"] == own_files.REQUEST and is_member:
                described = await trio.to_thread.run_sync(own_files.describe, self._node, abandon_on_cancel=True)
                return {"nodes": own_files.dumps([described])}
            if request["do"] == "report" and is_member:
                silent = {one.name: one.pid for one in await silent_services(self._node.directory.run_dir)}
                report = await trio.to_thread.run_sync(self._report, silent, request.get("cloud_without"))
                if request.get("host") and self._node.settings.config.run_compute:
                    report = replace(report, host=await host_report(self._node.compute()))
                address, netboot = await self.address.state({}), await self.netboot.state({})
                return asdict(replace(report, address=address, netboot=netboot))
            return {"error": protocol.UNKNOWN_REQUEST}
        except RingsteadError as error:
            return {"error": str(error)}
        except OSError as error:
            return {"error": f"the node's state folder fails: {error.strerror or error}"}
        except StoreError as error:
            return {"error": f"the cluster can't store its list of nodes ({error}); see `ringstead status` there"}
        except (KeyError, TypeError, ValueError, OverflowError) as error:
            return {"error": f"bad request: {error}"}

    async def _admit(self, request: Mapping[str, Any]) -> Mapping[str, Any]:
        at = request["place"]
        place = Place(str(ipaddress.ip_address(at["address"])), int(at["port"]), int(at["region"]), int(at["zone"]))
        disks = [
            NewDisk(
                str(disk["label"]),
                float(disk["weight"]),
                str(disk.get("device_class", "")),
                bool(disk.get("bodies_only")),
            )
            for disk in request["disks"]
        ]
        if not self._registry.takes_classes():
            disks = without_classes(disks)
        record = await self._registry.read_confirmed()
        record.invitation(request["secret"], time.time())
        has_list = self._nodes() is not None
        if has_list and "public_key" not in request:
            raise RingsteadError("this machine runs an earlier release than the cluster; upgrade it")
        if has_list:
            check_public_key(request["public_key"])
        if kept := record.kept_member(record.invitation(request["secret"], time.time()), place):
            await self._check_return(kept, [KeptDisk(**disk) for disk in request["kept"]])

        def admit(record: Record) -> Record:
            admitted = record.admit(request["secret"], time.time(), place, disks)
            admitted.member(place.address).devices()  # what no ring can have is refused now
            return admitted

        key_file = self._node.directory.key_file
        master_file = key_file.with_name("master.keys")
        master_keys = master_file.read_bytes() if master_file.exists() else b""
        record = await self._registry.change(admit)
        member = record.member(place.address)
        if self._nodes() is not None and "public_key" in request:
            keys = await enrol(self._keys.exchange, record, member, request["public_key"])
        else:
            keys = {"key": load_wire_key(key_file)}
        log.info("a node has joined", node=member.name, address=place.address)
        return {
            "member": as_plain(member),
            **keys,
            "master_keys": master_keys,
            "rings": [ring.dumps() for ring in self._follower.rings],
        }

    async def _check_return(self, member: Member, disks: list[KeptDisk]) -> None:
        from replicator.memory import Memory  # few agents ever need it

        directory, at = self._node.directory, member.place
        is_running = (
            await self._keys.exchange.ask_standing(
                (at.address, at.port), member.number
            )  # as a stranger: it is shut out
            or await protocol.ask_reports([member], directory.key_file)
            or await self._registry.has_answering_disk(member)
        )
        if is_running:
            raise RingsteadError(f"{member} is still running; stop it, or join this machine as a new node")
        memory = Memory(directory.path / "daemons-memory.json")
        check_kept(member, disks, lambda device: memory.of(device).uuids)

    def _report(self, silent: Mapping[str, int], cloud_without: list[str] | None = None) -> protocol.Report:
        """Return this node's report for `ringstead status`. The services in `silent` are not asked."""

        def status(service: str) -> Mapping[str, Any]:
            return {} if service in silent else self._status(service)

        open_disks = [disk.name for disk in self._node.member.disks if status(f"storage-{disk.name}").get("devices")]
        daemons = status("daemons").get("daemons", {})
        replicator = daemons.get("replicator", {}).get("statistics", {})
        bodies = BodyCounts.of_daemons(daemons)
        controller = self._node.runs_controller
        run_dir = self._node.directory.run_dir
        can_ask = controller and "controller" not in silent
        cloud = None
        if cloud_without is not None:
            cloud = cloud_news(run_dir, cloud_without) if can_ask else {}
        ring = controller_news(run_dir) if can_ask and (cloud is None or cloud.get("active")) else None
        if ring is None and self._node.settings.config.run_compute:
            ring = host_news([self._node.compute().data_dir])
        return protocol.Report(
            self._version,
            controller,
            open_disks,
            replicator,
            silent,
            bodies=bodies._asdict(),
            rebuilder=daemons.get("rebuilder", {}).get("statistics", {}),
            ring_disks=ring,
            cloud=cloud,
            crashed=crashed_services(status("supervisor").get("services", ())),
            drives=asdict(local_report(self._node.directory.devices_dir)),
        )

    def _status(self, service: str) -> Mapping[str, Any]:
        try:
            return ask(control_path(self._node.directory.run_dir, service), "status", _CONTROL_TIMEOUT_S)
        except ClusterDown:
            return {}
