"""The service `api`: the HTTP service, put together from its settings.

The APIs run in the active controller's process, so that a request reaches the cloud service without a hop. Without a
controller the service runs alone, and offers users and buckets.

On a node it is always a process of its own, which keeps the port while controllers come and go. It relays requests to the
active one (forwarding.py), and answers them itself only while there is none.

Under a supervisor it loads the APIs and connects to the devices only when a client needs them (port.py), unless it has to
keep LDAP users up to date.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

import structlog
import trio

from proxy.identity.identity import Identity
from proxy.migration.read_through import ReadThrough
from proxy.monitoring.request_rates import RequestRates
from proxy.store.replicas.cluster import Cluster
from proxy.store.store import ObjectStore
from ringstead.api.forwarding import Forwarder
from ringstead.api.identity.ldap import ldap_users
from ringstead.api.port import ApiPort, url_settings
from ringstead.node.controllers.finder import Finder
from ringstead.one_machine.layout import DataDirectory
from ringstead.processes.control import control_path, serve_control
from ringstead.processes.fork_server import loaded_program, stamps
from ringstead.processes.life import Stop, is_supervised, settle
from ringstead.processes.neighbours import Neighbours
from ringstead.rings.following import RingFollower
from ringstead.rings.in_force import addresses
from ringstead.rings.spread import sources_of
from ringstead.settings.cloud_config import is_on_node
from ringstead.settings.cluster_key import cluster_keys, is_copy, load_wire_key
from ringstead.settings.config import ApiConfig, ProxyConfig
from ringstead.settings.config_file import load
from ringstead.settings.master_keys import MasterKeyFile
from ringstead.settings.wire_tls import client_context
from storage_node.cluster_time import MajorityClock

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Receive, Scope, Send

    from scheduler.service.service import CloudService

log = structlog.get_logger("ringstead.api")


class LateApp:
    """An application that is loaded later. Requests wait for it."""

    def __init__(self) -> None:
        self.wanted = trio.Event()
        self._loaded = trio.Event()
        self._app: ASGIApp | None = None

    def set(self, app: ASGIApp) -> None:
        self._app = app
        self._loaded.set()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        while self._app is None:
            self.wanted.set()
            await self._loaded.wait()
        await self._app(scope, receive, send)


async def run_api(config: ApiConfig, stop: Stop, ready: Callable[[], None]) -> None:
    """Serve apart from a controller until told to stop. Raises RingsteadError where it cannot begin."""
    port, program, local = ApiPort(config), loaded_program(), LateApp()
    finder = Finder(DataDirectory(config.ring_file.parent)) if is_on_node(config) else None
    on_demand = is_supervised() and not config.ldap_url
    stop.on_hangup = port.reload

    async def import_late(module: str) -> None:
        if stamps(program) != program:  # what would be imported now does not fit what is loaded
            log.warning("the program was upgraded; the service ends, to be started again")
            stop.set()
            await trio.sleep_forever()
        await trio.to_thread.run_sync(importlib.import_module, module)  # the control socket answers meanwhile

    async def load_on_demand() -> None:
        await local.wanted.wait()
        await import_late("ringstead.api.app")
        local.set(await nursery.start(_run_alone, port, finder))
        settle()

    async def serve() -> None:
        if on_demand:
            await port.wait_for_client()
            await import_late("ringstead.api.core.server")
        await _serve_port(port, Forwarder(finder, local, url_settings(config, port.proxy)) if finder else local)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(port.run)
        if on_demand:
            nursery.start_soon(load_on_demand)
        else:
            local.set(await nursery.start(_run_alone, port, finder))
        nursery.start_soon(serve)
        await nursery.start(serve_control, control_path(config.socket_dir, config.title), {})
        ready()
        await stop.wait()
        nursery.cancel_scope.cancel()
    for listener in port.sockets:
        listener.close()


async def _run_alone(port: ApiPort, finder: Finder | None, task_status: trio.TaskStatus[ASGIApp]) -> None:
    config = port.config
    follower = RingFollower(config, backup=True)
    wire_key = load_wire_key(config.cluster_key_file)
    cluster = Cluster(
        follower.rings,
        wire_key,
        MajorityClock(config.writer),
        addresses(config),
        follower.local_devices(),
        is_copy=is_copy(config.cluster_key_file),
        ssl_context=client_context(config.cluster_key_file),
    )
    sources = partial(sources_of, cluster.replicas)
    async with trio.open_nursery() as nursery:
        await nursery.start(cluster.run)
        await follower.catch_up((cluster,), sources)
        nursery.start_soon(partial(follower.run, connectivity=cluster.connectivity), (cluster,), sources)
        await _run_app(config, port.request_rates, cluster, None, finder, task_status)


async def serve_api(
    config: ApiConfig,
    cluster: Cluster,
    cloud: CloudService | None,
    stop: Stop,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve until cancelled. SIGHUP reads the certificate again. Raises RingsteadError before it has started."""
    port = ApiPort(config)
    stop.on_hangup = port.reload
    async with trio.open_nursery() as nursery:
        app = await nursery.start(_run_app, config, port.request_rates, cluster, cloud, None)
        nursery.start_soon(port.run)
        nursery.start_soon(_serve_port, port, app)
        task_status.started()


async def serve_relayed(config: ApiConfig, cluster: Cluster, cloud: CloudService, app: LateApp) -> None:
    """Load the APIs into a node's controller that has become active, and run them until cancelled."""
    await trio.to_thread.run_sync(importlib.import_module, "ringstead.api.app")  # the lease is renewed meanwhile
    rates = RequestRates()
    async with trio.open_nursery() as nursery:
        app.set(await nursery.start(_run_app, config, rates, cluster, cloud, None))
        settle()
        await rates.run(config.socket_dir)


async def _serve_port(port: ApiPort, app: ASGIApp) -> None:
    from ringstead.api.core.server import Server

    server = Server(app, port.proxy, port.tls)

    def use_certificate() -> None:
        server.tls = port.tls

    port.on_reload = use_certificate
    await server.run(port.sockets)


async def _run_app(
    config: ApiConfig,
    request_rates: RequestRates,
    cluster: Cluster,
    cloud: CloudService | None,
    finder: Finder | None,
    task_status: trio.TaskStatus[ASGIApp],
) -> None:
    """Started with the application; then does its background work."""
    from ringstead.api.app import make_app
    from ringstead.api.core.backend import Backend

    proxy = load(ProxyConfig, config.proxy_file)
    key = cluster_keys(config.cluster_key_file)
    store = ObjectStore(cluster, master_keys=MasterKeyFile(proxy).load)
    store.reads.source = None if cluster.is_copy else ReadThrough(store, key)
    Neighbours(store, proxy.socket_dir, config.title)  # so that the proxies follow the console's changes

    def now_s() -> float:
        return store.now_us() / 1e6

    identity = Identity(store, key, clock=now_s)
    ldap = ldap_users(config, identity)
    backend = Backend(
        config=config,
        proxy=proxy,
        cluster=cluster,
        store=store,
        identity=identity,
        ldap=ldap,
        cloud=cloud,
        key=key,
        clock=now_s,
        request_rates=request_rates,
        has_controllers=lambda: finder is not None and finder.has_controllers(),
    )
    task_status.started(make_app(backend))
    if ldap is not None:
        await ldap.run()
