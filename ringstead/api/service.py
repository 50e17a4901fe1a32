"""The service `api`: the HTTP service, put together from its settings.

A controller runs it in its own process, so that a request reaches the cloud service without a hop. On a machine without a
controller it runs alone and offers users and buckets. Under a supervisor it then loads the APIs and connects to the
devices only for its first client (port.py), unless it has to keep LDAP users up to date.
"""

from __future__ import annotations

import importlib
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING

import structlog
import trio

from proxy.identity.identity import Identity
from proxy.migration.read_through import ReadThrough
from proxy.store.replicas.cluster import Cluster
from proxy.store.store import ObjectStore
from ringstead.api.identity.ldap import ldap_users
from ringstead.api.port import ApiPort
from ringstead.processes.control import control_path, serve_control
from ringstead.processes.fork_server import loaded_program, stamps
from ringstead.processes.life import Stop, is_supervised, settle
from ringstead.processes.neighbours import Neighbours
from ringstead.rings.following import RingFollower
from ringstead.rings.in_force import addresses
from ringstead.rings.spread import sources_of
from ringstead.settings.cluster_key import is_copy, load_cluster_key, load_wire_key
from ringstead.settings.config import ApiConfig
from ringstead.settings.master_keys import MasterKeyFile
from ringstead.settings.wire_tls import client_context
from storage_node.cluster_time import MajorityClock

if TYPE_CHECKING:
    from scheduler.service.service import CloudService

log = structlog.get_logger("ringstead.api")


async def run_api(config: ApiConfig, stop: Stop, ready: Callable[[], None]) -> None:
    """Serve without a controller until told to stop. Raises RingsteadError where it cannot begin."""
    port = ApiPort(config)
    stop.on_hangup = port.reload
    async with trio.open_nursery() as nursery:
        nursery.start_soon(port.run)
        if is_supervised() and not config.ldap_url:
            nursery.start_soon(_serve_on_demand, port, stop)
        else:
            await nursery.start(_serve_alone, port)
        await nursery.start(serve_control, control_path(config.socket_dir, config.title), {})
        ready()
        await stop.wait()
        nursery.cancel_scope.cancel()


async def _serve_on_demand(port: ApiPort, stop: Stop) -> None:
    program = loaded_program()
    await port.wait_for_client()
    if stamps(program) != program:  # what would be imported now does not fit what is loaded
        log.warning("the program was upgraded; the service ends, to be started again")
        for listener in port.sockets:
            listener.close()
        stop.set()
        return
    await trio.to_thread.run_sync(importlib.import_module, "ringstead.api.app")  # the control socket answers meanwhile
    async with trio.open_nursery() as nursery:
        await nursery.start(_serve_alone, port)
        settle()


async def _serve_alone(port: ApiPort, task_status: trio.TaskStatus[None]) -> None:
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
        await _serve(port, cluster, None, task_status)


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
    await _serve(port, cluster, cloud, task_status, port.run)


async def _serve(
    port: ApiPort,
    cluster: Cluster,
    cloud: CloudService | None,
    task_status: trio.TaskStatus[None],
    *beside: Callable[[], Awaitable[None]],
) -> None:
    from ringstead.api.app import make_app
    from ringstead.api.core.backend import Backend
    from ringstead.api.core.server import Server

    config, proxy = port.config, port.proxy
    key = load_cluster_key(config.cluster_key_file)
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
        request_rates=port.request_rates,
    )
    server = Server(make_app(backend), proxy, port.tls)

    def use_certificate() -> None:
        server.tls = port.tls

    port.on_reload = use_certificate
    task_status.started()
    async with trio.open_nursery() as nursery:
        for task in beside:
            nursery.start_soon(task)
        if ldap is not None:
            nursery.start_soon(ldap.run)
        await server.run(port.sockets)
