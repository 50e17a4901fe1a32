"""`ringstead node run`: all services of a node under one supervisor, in the foreground.

It needs no other node to start. It tells systemd when it is ready, starts and stops services as disks and controllers
come and go, renews the HTTPS certificate, and ends when the node has left the cluster. It can restart in place: see
in_place.py.
"""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

import structlog
import trio

from ringstead.errors import ClusterBusy, ClusterDown, ConfigError, RingsteadError, ServiceFailed
from ringstead.node import in_place
from ringstead.node.certificates import RENEW_AFTER, is_due, issue_date
from ringstead.node.controllers import assignment
from ringstead.node.hosts import compute_address, compute_port
from ringstead.node.keys.calls import exchange_of
from ringstead.node.keys.keeper import catch_up
from ringstead.node.record import Place
from ringstead.node.settings import NodeSettings
from ringstead.node.state import AGENT, COMPUTE, Node
from ringstead.one_machine import up
from ringstead.one_machine.copies import check_node_folder, note_home
from ringstead.one_machine.http_service import api_url
from ringstead.one_machine.layout import Shape, remove_stale_sockets
from ringstead.processes import logs
from ringstead.processes.control import Answer, Refused, ask, control_path, serve_control
from ringstead.processes.life import Stop, one_failure, run_until_stopped, settle
from ringstead.processes.sockets import is_port_free
from ringstead.processes.supervisor import Handover, ServiceSpec, State, Supervisor
from ringstead.rings.in_force import load_ring
from ringstead.settings.cluster_key import cluster_keys, write_private
from ringstead.settings.config import RING_DISKS, split_port
from storage_node.polling import next_poll

POLL_S: Final = 1.0
RENEW_S: Final = RENEW_AFTER.total_seconds()
CONTROLLER_START_S: Final = 45.0
COMPUTE_START_S: Final = 60.0
"""How long an inherited disk service is kept for a host's agent that does not become ready."""
CERTIFICATE_POLL_S: Final = 5.0

log = structlog.get_logger("ringstead.node")


def run_node(
    node: Node, loads: Mapping[str, Callable[[], None]], say: Callable[[str], None], inherited: Handover | None
) -> None:
    """Run until told to stop. `loads` is as for `ringstead up`. Raises RingsteadError."""
    if node.left_file.exists():
        raise ConfigError(left_text(node))
    directory = node.directory
    check_node_folder(directory)
    check_address(node)
    notify_socket = os.environ.pop("NOTIFY_SOCKET", "")
    with ExitStack() as until_successor, ExitStack() as stack:
        stack.enter_context(up.lock(directory))
        check_port(node.settings.config.listen, node.settings.config.port, "port")
        note_home(directory)
        remove_stale_sockets(directory, inherited.name if inherited else "")
        _prepare_keys(node)
        if node.left_file.exists():
            say(left_text(node))
            return
        shape = node.write_services()
        servers = stack.enter_context(up.fork_servers(loads, say))  # late, so that the pages touched above are shared
        logs.set_up(up.SUPERVISOR, file=directory.logs_dir / f"{up.SUPERVISOR}.log")
        servers = {**servers, AGENT: servers["proxy"]} if "proxy" in servers else {}
        supervisor = Supervisor(_specs(node, shape), servers, inherited)
        running = _Running(node, shape, supervisor, notify_socket, say)
        until_successor.enter_context(in_place.handing_over(supervisor))
        with one_failure():
            run_until_stopped(running.run)
        stack.close()
        if running.successor is not None:
            in_place.execute(running.successor, supervisor.handover)


def _prepare_keys(node: Node) -> None:
    """Write the node's certificates, by what the other nodes know now. It may learn that it has left.

    This comes before any service starts, so that none accepts a node that was shut out, or uses a key that has ended.
    """
    node.write_certificates()
    before = node.keys.find()
    with one_failure():
        trio.run(catch_up, exchange_of(node.directory.key_file, node.member))
    if node.keys.find() != before:
        node.write_certificates()


def renew_certificates(node: Node, agreed_us: int | None) -> bool:
    """Issue them anew if they are due at that time; whether that was done. Raises ConfigError, OSError."""
    if agreed_us is None:
        return False
    issued, now = issue_date(node.tls), datetime.fromtimestamp(agreed_us / 1e6, UTC)
    if not is_due(issued, now):
        return False
    node.write_certificates(now)
    log.info("the certificate is renewed", dated=now.isoformat(), was_dated=issued and issued.isoformat())
    return True


def left_text(node: Node) -> str:
    """What to tell the operator of a node that is no member any more."""
    return (
        f"{node.member} has left its cluster; before it joins again, remove {node.settings.file} and empty "
        f"{node.directory.path} and its disks"
    )


def first_user_file(node: Node) -> Path:
    """There until the first node of a new cluster has made the user `admin`."""
    return node.directory.path / ".first-user"


def has_address(address: str) -> bool:
    try:
        is_port_free(address, 0)
    except OSError:
        return False
    return True


def check_address(node: Node) -> None:
    """Check that the node still has its address, and that no change of it was interrupted. Raises RingsteadError."""
    address, own = node.member.place.address, {disk.id for disk in node.member.disks}
    with suppress(ConfigError):  # the services say what is wrong with a ring
        disks = load_ring(node.directory.ring_file).disks
        if recorded := next((disk.node for disk in disks if disk.id in own and disk.node != address), ""):
            raise ServiceFailed(
                f"the cluster knows {node.member.name} at {recorded}, but this node still has {address}; "
                f"run `ringstead node set-address {recorded}` to finish that change"
            )
    if not has_address(address):
        # Not a ConfigError: at boot the address may come a little later, and systemd tries again only after other errors.
        raise ClusterBusy(
            f"this machine does not have the address of {node.member}; if it has changed, run "
            "`ringstead node set-address NEW`, which keeps the data"
        )


def check_port(address: str, port: int, option: str) -> None:
    """Check that this machine can listen there. Raises ClusterBusy. `option` is what changes the port."""
    try:
        free = is_port_free(address, port)
    except OSError as error:
        raise ClusterBusy(
            f"cannot listen at {address} port {port}: {error.strerror or error}; is it an address of this machine?"
        ) from error
    if not free:
        raise ClusterBusy(f"port {port} of {address} is in use by another program; {option} chooses another")


def check_compute_port(place: Place) -> None:
    """Check that a host's agent can listen there. Raises RingsteadError."""
    if (port := compute_port(place.port)) > 65535:
        raise ConfigError(f"a host needs the port {port}, which does not exist; it needs a lower --node-port")
    check_port(place.address, port, "--node-port")


def check_ring_port(settings: NodeSettings, place: Place) -> None:
    """Check that a host's disk service can listen. Raises RingsteadError."""
    if not (address := settings.compute(listen=compute_address(place)).ring_address):
        return
    host, port = split_port(address)
    option = "--set compute.ring_listen=IP:PORT"
    taken = (settings.config.port, settings.config.api_port)
    if port > 65535 or port in taken or (host == place.address and place.port <= port <= compute_port(place.port)):
        raise ConfigError(f"a host's disk service cannot have the port {port}; {option} chooses another")
    check_port(host, port, option)


def _specs(node: Node, shape: Shape) -> list[ServiceSpec]:
    """Simulated pools run only where the node has inherited them from `ringstead up`."""
    simulated = bool(shape.xen_port and node.settings.tables.get("controller", {}).get("simulator"))
    specs = up.service_specs(node.directory, replace(shape, xen=False))
    if node.settings.config.run_compute:
        specs.append(_host_spec(node, COMPUTE))
        if node.compute().ring_address:  # first to start and last to stop, because guests wait while it is down
            specs.insert(0, replace(_host_spec(node, RING_DISKS), listens_at=node.compute().nbd_socket))
    command = (sys.executable, "-m", "ringstead", "node", "agent", str(node.settings.file))
    specs.append(ServiceSpec(AGENT, AGENT, command, node.directory.logs_dir / f"{AGENT}.err"))
    cloud = ("xensim", "controller") if simulated else ("controller",)  # first to stop: its answers pass the agent
    return specs + [spec for spec in up.service_specs(node.directory, shape) if spec.kind in cloud]


def _host_spec(node: Node, service: str) -> ServiceSpec:
    """Return how the supervisor runs one of a host's services. The node can be ready without it."""
    command = (
        sys.executable,
        "-m",
        "ringstead",
        "serve",
        service,
        "--config",
        str(node.directory.config_file(COMPUTE)),
    )
    return ServiceSpec(service, service, command, node.directory.logs_dir / f"{service}.err", optional=True)


class _Running:
    def __init__(
        self, node: Node, shape: Shape, supervisor: Supervisor, notify_socket: str, say: Callable[[str], None]
    ) -> None:
        self._node = node
        self._shape = shape
        self._supervisor = supervisor
        self._notify_socket = notify_socket
        self._say = say
        self._ready = False
        self._cluster_address = node.cluster_address()
        self._keys = cluster_keys(node.directory.key_file)
        self._certified_keys = set(self._keys().accepted)
        """The cluster keys whose authorities are in the node's certificates."""
        self._changing = trio.Lock()
        self._ending = Stop()
        """Set for a stop, and for a restart in place."""
        self._unit_settings = in_place.unit_settings()
        self._next_program: in_place.Program | None = None
        self._stop = Stop()
        """Set for a stop alone."""

    @property
    def successor(self) -> in_place.Program | None:
        """What this process is to execute once `run` has returned. A stop wins over a restart, however late it comes."""
        return None if self._stop.asked else self._next_program

    async def run(self, stop: Stop) -> None:
        async def ready(_: Mapping[str, Any]) -> Answer:
            return {"ready": self._ready and not self._ending.asked, "pid": os.getpid()}

        self._stop = stop
        stop.on_hangup = self._reload
        operations = up.control_operations(self._supervisor, lambda: _specs(self._node, self._shape), self._ending)
        operations |= {
            "ready": ready,
            "may_restart": self._may_restart,
            "restart": self._restart,
            "restart_controller": self._restart_controller,
        }
        path = control_path(self._node.directory.run_dir, up.SUPERVISOR)
        async with trio.open_nursery() as nursery:
            await nursery.start(serve_control, path, operations)
            nursery.start_soon(self._end_when_asked, stop)
            nursery.start_soon(self._announce, stop)
            nursery.start_soon(self._follow, stop)
            nursery.start_soon(self._renew)
            await self._supervisor.run(self._ending)
            nursery.cancel_scope.cancel()

    async def _end_when_asked(self, stop: Stop) -> None:
        """Stop all services once that is asked for. It turns a restart that has begun into a stop."""
        await stop.wait()
        self._supervisor.keeps = ""
        self._ending.set()

    async def _may_restart(self, _: Mapping[str, Any]) -> Answer:
        """Answer with the groups of this process, which a restart in place keeps. Raises Refused if none is possible."""
        service = self._supervisor.services.get(RING_DISKS)
        if service is None or service.state is not State.READY:
            raise Refused("the disk service does not run")
        if not self._ready or self._ending.asked:
            raise Refused("the node is starting or stopping")
        if self._notify_socket and in_place.unit_settings() != self._unit_settings:
            raise Refused("the node's systemd unit has changed")
        return {"groups": [os.getgid(), *os.getgroups()]}

    async def _restart(self, request: Mapping[str, Any]) -> Answer:
        """Begin a restart in place. Without systemd, the request says how to start the next supervisor."""
        await self._may_restart(request)
        if self._notify_socket:
            self._next_program = in_place.own_program(self._notify_socket)
        else:
            self._next_program = in_place.Program(**request["program"])
        log.info("the node restarts in place")
        self._notify("RELOADING=1")
        self._supervisor.keeps = RING_DISKS
        self._ending.set()
        return {"pid": os.getpid()}

    async def _replace_disk_service(self) -> None:
        """Replace an inherited disk service, once the host's agent is there to resume the guests that QEMU pauses."""
        service = self._supervisor.services.get(RING_DISKS)
        if service is None or not service.is_inherited:
            return
        with trio.move_on_after(COMPUTE_START_S):
            await self._supervisor.services[COMPUTE].until_ready_or_dead()
        await service.replace_inherited()

    async def _announce(self, stop: Stop) -> None:
        """Once the services are up, write the credentials and report that the node is ready; later, that it stops."""
        node = self._node
        await self._supervisor.started.wait()
        if stop.asked:
            return
        if first_user_file(node).exists():
            await self._write_credentials()
        else:
            await self._update_credentials()
        for name in ("api", "controller"):
            if service := self._supervisor.services.get(name):
                await up.await_api(service, self._say)
        settle()
        await self._replace_disk_service()
        self._ready = True
        self._notify("READY=1")
        self._say(f"{node.member} serves at {node.url(node.settings.config.port)}; logs: {node.directory.logs_dir}")
        await stop.wait()
        self._notify("STOPPING=1")

    async def _update_credentials(self) -> None:
        if self._node.directory.credentials_file.exists():
            with suppress(RingsteadError, UnicodeError):  # the operator has rewritten it: the node does not need it
                await self._write_credentials()

    async def _write_credentials(self) -> None:
        """The credentials of `ringstead up`, with the addresses that other machines reach, and the CA."""
        node, config = self._node, self._node.settings.config
        values = await up.first_user(node.directory, self._shape)
        for local, port in ((up.endpoint_of(self._shape), config.port), (api_url(node.directory), config.api_port)):
            values |= {
                name: node.url(port, shared=True) + value.removeprefix(local)
                for name, value in values.items()
                if local.startswith("http:") and f"{value}/".startswith(f"{local}/")
            }
        if node.proxy().tls_certificate_file == node.tls.https:
            values |= dict.fromkeys(("AWS_CA_BUNDLE", "OS_CACERT"), str(node.tls.authority))
        write_private(node.directory.credentials_file, up.render_exports(values))
        first_user_file(node).unlink(missing_ok=True)

    async def _follow(self, stop: Stop) -> None:
        """Adopt changes of the node's disks, assignment, cluster address and keys. Stop the node when it has left."""
        await self._supervisor.started.wait()
        left_file = self._node.left_file
        seen: list[bytes] = []
        files = (self._node.directory.member_file, self._node.directory.path / assignment.FILE_NAME)
        while not left_file.exists():
            await next_poll(POLL_S)
            try:
                self._follow_keys()
                await self._follow_cluster_address()
                if (content := [file.read_bytes() for file in files if file.exists()]) == seen:
                    continue
                async with self._changing:
                    if (node := self._node.refreshed()) != self._node:
                        await self._adopt(node)
                seen = content
            except (RingsteadError, OSError) as error:
                log.error("the state folder can't be kept up to date", reason=str(error))
        self._say(left_text(self._node))
        stop.set()

    async def _restart_controller(self, _: Mapping[str, Any]) -> Answer:
        """Read the controller's settings again, restart it, and answer whether one runs, or why it does not start."""
        await self._supervisor.started.wait()
        async with self._changing:
            await self._adopt(self._node.refreshed().with_controller_reread(), restart=True)
        if service := self._supervisor.services.get("controller"):
            with trio.move_on_after(CONTROLLER_START_S):
                await service.until_ready()
            if service.state is not State.READY:
                return {"error": f"the controller does not start: {service.last_words or 'see its log'}"}
        return {"runs": service is not None}

    def _follow_keys(self) -> None:
        """Issue the certificates anew when a rotation has added a CA, or ended one."""
        accepted = set(self._keys().accepted)
        if accepted != self._certified_keys:
            self._node.write_certificates()
            self._reload()
            self._certified_keys = accepted

    async def _follow_cluster_address(self) -> None:
        if (address := self._node.cluster_address()) != self._cluster_address:
            self._node.write_certificates()
            self._reload()
            await self._update_credentials()
            self._cluster_address = address

    async def _adopt(self, node: Node, *, restart: bool = False) -> None:
        """Start and stop only the services that differ."""
        before = self._node
        self._shape = node.write_services()
        await self._supervisor.adopt(_specs(node, self._shape))
        self._node = node
        if before.runs_controller and node.runs_controller and (restart or before.controller() != node.controller()):
            await self._supervisor.restart("controller")

    async def _renew(self) -> None:
        """Replace the certificate whenever it is due by the time on which the cluster agrees."""
        await self._supervisor.started.wait()
        agent, logged = control_path(self._node.directory.run_dir, AGENT), ""
        while True:
            try:
                answer = await trio.to_thread.run_sync(ask, agent, "time", CERTIFICATE_POLL_S, abandon_on_cancel=True)
                if renew_certificates(self._node, answer.get("agreed_us")):
                    self._reload()
            except ClusterDown:
                pass  # the agent is started again
            except (RingsteadError, OSError) as error:
                if str(error) != logged:
                    logged = str(error)
                    log.error("the certificate can't be renewed", reason=logged)
            await next_poll(CERTIFICATE_POLL_S)

    def _reload(self) -> None:
        for kind in ("proxy", "api"):
            self._supervisor.reload(kind)

    def _notify(self, message: str) -> None:
        """sd_notify(3): one datagram. `@` stands for the abstract namespace."""
        if name := self._notify_socket:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender, suppress(OSError):
                sender.sendto(message.encode(), f"\0{name[1:]}" if name.startswith("@") else name)
