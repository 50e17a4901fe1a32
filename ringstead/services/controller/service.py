"""The service `controller`: servers and volumes looked after, operators' requests taken.

It opens its database (and brings the schema up to date), connects to the object store as a proxy does (images are objects),
follows the pools, and answers at its control socket. It is beside the object store, not in it: the store is up and usable
whether a controller runs or not.
"""

from __future__ import annotations

import hashlib
import os
import time
import uuid
from collections.abc import Callable
from dataclasses import asdict
from functools import cache, partial
from ipaddress import ip_address
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import structlog
import trio
from sqlalchemy import Engine
from sqlalchemy.exc import DBAPIError

from old_imports import renamed_in
from proxy.identity.identity import Identity
from proxy.sites.registry import SEALING_PURPOSE
from proxy.sites.service import Sites
from proxy.store.data_format import has_format_4, has_format_5
from proxy.store.encryption.sealing import Sealer
from proxy.store.model import KeysUnavailable
from proxy.store.replicas.cluster import Cluster
from proxy.store.store import ObjectStore
from ringstead.alerts.records import AlertRecords
from ringstead.api.core.rights import may
from ringstead.api.service import LateApp, serve_api, serve_relayed
from ringstead.control_data.sqlite_file import sqlite_path
from ringstead.control_data.stored_database import StoredDatabase
from ringstead.errors import ConfigError, RingsteadError
from ringstead.processes.audit_collector import AuditCollector
from ringstead.processes.control import Answer, control_path, serve_control
from ringstead.processes.life import Stop
from ringstead.processes.sockets import tcp_address
from ringstead.rings.following import RingFollower
from ringstead.rings.in_force import addresses
from ringstead.rings.spread import sources_of
from ringstead.services.controller import topology as cloud_topology
from ringstead.services.controller.alarm_messages import AlarmSender
from ringstead.services.controller.backup_default import BackupDefault
from ringstead.services.controller.backup_store import StoreBackups
from ringstead.services.controller.buckets.service import StoreBuckets
from ringstead.services.controller.console_proxy import ConsoleProxy
from ringstead.services.controller.control_api import OPERATOR, console_operations
from ringstead.services.controller.failover import Failover, require_newest
from ringstead.services.controller.figures import leave_cloud_figures
from ringstead.services.controller.images import StoreImages
from ringstead.services.controller.machines import ClusterMachineServices
from ringstead.services.controller.master_keys import EncryptsBackups, MasterKeyInForce
from ringstead.services.controller.metric_store import StoreMetrics
from ringstead.services.controller.own_hosts import HostList, add_pool
from ringstead.services.controller.present_rights import has_rights, present_rights
from ringstead.services.controller.relayed import relay_server
from ringstead.services.controller.replica_buckets import open_for_recovery
from ringstead.services.controller.repositories.wiring import LateRepositories, run_replication
from ringstead.services.controller.watchdog import Watchdog
from ringstead.settings.cluster_key import cluster_keys, load_wire_key
from ringstead.settings.config import ApiConfig, ControllerConfig, ProxyConfig
from ringstead.settings.config_file import load
from ringstead.settings.master_keys import MasterKeyFile
from ringstead.settings.wire_tls import client_context
from ringstead_common.cluster_keys import ClusterKeys
from scheduler.claims.sql import SqlClaims
from scheduler.drivers import network_plan, table
from scheduler.drivers.hypervisor import Hypervisor
from scheduler.errors import RequestError, SchedulerError, ServiceError
from scheduler.first_boot.keys import public_keys
from scheduler.images.allow_list import AllowList
from scheduler.leases import handover
from scheduler.libvirt.controller.connect import ClusterHosts
from scheduler.libvirt.wire import Access
from scheduler.lifecycle.controller import Controller, ControllerSettings
from scheduler.lifecycle.self_service import SelfService
from scheduler.lifecycle.servers.default_flavors import DEFAULT_FLAVORS
from scheduler.networks.operations.subnets import VLAN_MAX
from scheduler.parsing.parser_pool import open_parser_pool
from scheduler.placement.settings import PlacementSettings
from scheduler.pools.chooser import RingChooser, TrackedClaims
from scheduler.pools.links import Pools
from scheduler.pools.pool_notes import DatabaseNotes
from scheduler.records.compute.guest_services import GuestServicesRecord
from scheduler.records.network.networks import Protection
from scheduler.records.schema import open_database, sqlite_url
from scheduler.records.secrets import PoolSecrets
from scheduler.records.types import PoolRecord
from scheduler.requests.images import CreateFlavor, ListFlavors
from scheduler.requests.pools import AddPool, ListPools
from scheduler.service.alarms import run_alarms
from scheduler.service.infrastructure.records_upkeep import keep_small
from scheduler.service.service import CloudService
from scheduler.sql import space
from scheduler.sql.database import Database
from scheduler.tasks.executor import ExecutorSettings
from scheduler.tasks.tasks import database_clock
from scheduler.tasks.tools import Tools
from storage_node.cluster_time import MajorityClock

log = structlog.get_logger("ringstead.controller")
__getattr__ = renamed_in(__name__)

GIVE_BACK_S_MAX: Final = 3.0
"""A database that does not answer must not hold up the stop."""
SIMULATOR_USER: Final = "root"
SIMULATOR_PASSWORD: Final = "root"
SIMULATOR_WAIT_S: Final = 10.0
"""How long the first start waits for the simulator's pools. After that it reports ready and keeps trying."""
SIMULATOR_TRIES: Final = 60
FIRST_FLAVORS: Final = tuple(
    CreateFlavor(one.name, one.memory_mib, one.vcpus, one.disk_bytes) for one in DEFAULT_FLAVORS
)
ISOLATED_VARIABLE: Final = "RINGSTEAD_ISOLATED"
"""Tests set it. Unless the settings name others, guests then get no metadata address, and each host forwards DNS queries
to its own loopback. The defaults are real services on a machine that is itself in a cloud."""


def placement_settings(config: ControllerConfig) -> PlacementSettings:
    return PlacementSettings(
        spread=config.placement_spread,
        ring=config.placement_ring,
        image=config.placement_image,
        volume=config.placement_volume,
        copy=config.placement_copy,
        failure=config.placement_failure,
        soft_affinity=config.placement_soft_affinity,
        choice_count=config.placement_choice_count,
        choice_margin=config.placement_choice_margin,
        keep_room_for=config.keep_room_for,
    )


def _default_keys(path: Path | None) -> tuple[str, ...]:
    """Read the default public SSH keys from this file, and return their lines; none without a file. Raises ConfigError."""
    try:
        return () if path is None else tuple(key.line for key in public_keys(path.read_text(errors="replace")))
    except (OSError, RequestError) as error:
        raise ConfigError(f"default_ssh_key_file: {path}: {getattr(error, 'strerror', error)}") from error


def controller_settings(config: ControllerConfig) -> ControllerSettings:
    executor = ExecutorSettings(lease_s=config.lease_s)
    first = config.project_vlan_first
    self_service = SelfService(
        vlans=range(first, min(first + config.project_vlan_count, VLAN_MAX + 1) if first else 0),
        device=config.project_vlan_device,
        protection=Protection(config.project_protection),
        router_image=config.router_image,
        router_flavor=config.router_flavor,
        image_imports=AllowList.parse(config.image_import_allow),
        alarm_webhooks=AllowList.parse(config.alarm_webhook_allow),
        alarm_recipients=config.alarm_mail_allow,
        image_bytes_max=config.project_images_gib << 30,
        ssh_keys=_default_keys(config.default_ssh_key_file),
    )
    return ControllerSettings(
        look_s=config.look_s,
        executor=executor,
        vcpu_ratio=config.vcpu_ratio,
        thin_ratio=config.thin_ratio,
        self_service=self_service,
        networks=network_plan.Cluster(vxlan_port=config.vxlan_port, lease_port=config.lease_port),
        guest_services=_guest_services(config),
    )


def _guest_services(config: ControllerConfig) -> GuestServicesRecord:
    address, forwarders = config.metadata_address, config.dns_forwarders
    if os.environ.get(ISOLATED_VARIABLE):
        address = "" if address == ControllerConfig.metadata_address else address
        forwarders = forwarders or ("127.0.0.1",)
    canonical = tuple(str(ip_address(each)) for each in forwarders)
    return GuestServicesRecord(domain=config.dns_domain, metadata_address=address, dns_forwarders=canonical)


async def run_controller(config: ControllerConfig, stop: Stop, ready: Callable[[], None]) -> None:
    """Look after servers and volumes until told to stop. Raises RingsteadError where it cannot begin."""
    keys = cluster_keys(config.cluster_key_file)
    follower = RingFollower(config, backup=True)
    cluster = Cluster(
        follower.rings,
        load_wire_key(config.cluster_key_file),
        MajorityClock(config.writer),
        addresses(config),
        follower.local_devices(),
        ssl_context=client_context(config.cluster_key_file),
    )
    sources = partial(sources_of, cluster.replicas)
    objects = ObjectStore(cluster, master_keys=partial(_master_keys, config))
    path = sqlite_path(config)
    async with trio.open_nursery() as nursery:
        await nursery.start(cluster.run)
        await follower.catch_up((cluster,), sources)
        nursery.start_soon(partial(follower.run, connectivity=cluster.connectivity), (cluster,), sources)
        audit = AuditCollector(objects, config.socket_dir, config.title)
        await nursery.start(audit.run)
        buckets = StoreBuckets(objects, keys, partial(_proxy_config, config), audit.add)
        if path is None or config.failover == "off":
            if path is not None:
                await require_newest(path, StoredDatabase(objects, keys))
            await _control(config, keys, objects, buckets, None, stop, ready)
        else:
            failover = Failover(config, path, objects, keys, Watchdog())
            ready = cache(ready)  # said once, by the standby or the active controller
            nursery.start_soon(failover.show_figures)
            while not stop.asked and await failover.stand_by(stop, ready):
                async with failover.leading():
                    await _control(config, keys, objects, buckets, failover, stop, ready)
        nursery.cancel_scope.cancel()


def _proxy_config(config: ControllerConfig) -> ProxyConfig:
    """Load the settings of this machine's proxy. Raises ConfigError."""
    api_file = config.api_file
    proxy_file = load(ApiConfig, api_file).proxy_file if api_file.exists() else api_file.with_name("proxy-1.toml")
    return load(ProxyConfig, proxy_file)


def _master_keys(config: ControllerConfig) -> list[bytes]:
    """Load the master keys of this machine's proxy. Only encrypted objects need them. Raises KeysUnavailable."""
    try:
        return MasterKeyFile(_proxy_config(config)).load()
    except ConfigError as error:
        raise KeysUnavailable(f"the controller needs a proxy's settings for encrypted objects: {error}") from error


def _service_ports(config: ControllerConfig) -> tuple[int, ...]:
    """The ports of this machine's S3 and APIs, or the defaults if it has no such settings."""
    try:
        api = load(ApiConfig, config.api_file)
        return tuple(sorted({load(ProxyConfig, api.proxy_file).port, api.port} - {0}))
    except ConfigError:
        return ProxyConfig.port, ApiConfig.port


def _api_url(config: ControllerConfig) -> str:
    """Return the URL at which clients reach the APIs, or would by default.

    It prefers the cluster's address, which outlives this machine.
    """
    try:
        api = load(ApiConfig, config.api_file)
        has_tls = api.tls_certificate_file or load(ProxyConfig, api.proxy_file).tls_certificate_file
    except ConfigError:
        return f"http://{tcp_address(config.node, ApiConfig.port)}"
    host = config.node if api.listen in ("", "0.0.0.0", "::") else api.listen
    if (shared := config.ring_file.with_name("cluster-address")).exists():
        host = shared.read_text().strip() or host
    return api.public_url.rstrip("/") or f"{'https' if has_tls else 'http'}://{tcp_address(host, api.port)}"


async def _control(
    config: ControllerConfig,
    keys: ClusterKeys,
    objects: ObjectStore,
    buckets: StoreBuckets,
    failover: Failover | None,
    stop: Stop,
    ready: Callable[[], None],
) -> None:
    """Be an active controller until told to stop."""
    is_urgent = failover is not None and failover.follows_crash
    engine = await trio.to_thread.run_sync(_open_database, config, is_urgent)  # the lease is renewed meanwhile
    database = Database(engine, replicated=failover.replicated if failover and config.failover == "automatic" else None)
    host_list = HostList(config.hosts_file, _service_ports(config))
    backup_default = BackupDefault(database, objects)
    backups = StoreBackups(objects, backup_default.settle)
    controller, cloud = _assemble(config, keys, objects, buckets, backups, database, host_list)
    async with open_parser_pool(), trio.open_nursery() as nursery:
        if failover is not None:
            nursery.start_soon(failover.replicate)
        await nursery.start(backup_default.run)
        await nursery.start(controller.run)
        if config.hosts_file is not None:
            await controller.add_default_flavors()
        nursery.start_soon(controller.monitor.run, cloud.tools.jobs)
        nursery.start_soon(keep_small, cloud.tools)
        identity = Identity(objects, keys, clock=cloud.tools.now_s)
        cloud.present_rights = partial(present_rights, identity)
        cloud.has_rights = partial(has_rights, identity)
        cloud.stacks.api_url = lambda: f"{_api_url(config)}/orchestration"
        nursery.start_soon(cloud.stacks.run)
        cloud.databases.repositories = LateRepositories(buckets)
        nursery.start_soon(cloud.databases.run)
        nursery.start_soon(run_replication, cloud.tools, Sites(objects, Sealer(keys, SEALING_PURPOSE)))
        sender = AlarmSender(AlertRecords(objects).settings, keys, controller.self_service.alarm_webhooks)
        nursery.start_soon(run_alarms, controller, cloud, PoolSecrets(keys), sender.send)
        nursery.start_soon(leave_cloud_figures, cloud, config.socket_dir, config.title)
        url = await nursery.start(ConsoleProxy(cloud.tools).run, config.console_address, config.console_port)
        operations = console_operations(cloud, url, config.console_url or url)
        operations["controller.jobs"] = partial(_job_statuses, cloud.tools)
        operations |= failover.operations() if failover else {}
        await nursery.start(serve_control, control_path(config.socket_dir, config.title), operations)
        relay = None
        if config.serves_api_port:
            await nursery.start(serve_api, load(ApiConfig, config.api_file), objects.cluster, cloud, stop)
        elif config.api_file.exists():
            app = LateApp()
            relay = relay_server(operations, url, app)
            await nursery.start(relay.run, config.socket_dir)
            nursery.start_soon(serve_relayed, load(ApiConfig, config.api_file), objects.cluster, cloud, app)
        if config.hosts_file is not None:
            nursery.start_soon(add_pool, cloud, host_list)
        if config.simulator:
            added = trio.Event()
            nursery.start_soon(_add_simulated, cloud, config.simulator, added)
            with trio.move_on_after(SIMULATOR_WAIT_S):
                await added.wait()
        ready()
        await (failover.until_relieved(stop) if failover else stop.wait())
        if relay is not None:
            await relay.drain()
        nursery.cancel_scope.cancel()
    with trio.move_on_after(GIVE_BACK_S_MAX):
        await trio.to_thread.run_sync(_give_leases_back, engine, controller.name, abandon_on_cancel=True)
    engine.dispose()


def _give_leases_back(engine: Engine, name: str) -> None:
    """Let a successor go on at once, and count no death. With failover, the last copy of the database follows."""
    try:
        with engine.begin() as connection:
            handover.after_clean_stop(connection, name)
    except DBAPIError as error:
        log.warning("the leases could not be given back", reason=str(error.orig))


async def _job_statuses(tools: Tools, _message: object) -> Answer:
    """Needs no database, so it also answers while that hangs."""
    return {"jobs": [asdict(job) for job in tools.jobs.statuses()]}


def _open_database(config: ControllerConfig, is_urgent: bool = False) -> Engine:
    """Open the controller's database, and for SQLite try to reclaim space; with `is_urgent`, only if that is quick."""
    try:
        engine = open_database(config.database or sqlite_url(config.data_dir / "controller.db"), one_connection=True)
    except SchedulerError as error:
        raise RingsteadError(str(error)) from error
    if sqlite_path(config):
        try:
            space.prepare(engine, may_take_long=not is_urgent)
        except (DBAPIError, OSError) as error:  # a controller on a full disk must start, so that things can be deleted
            log.warning("the database was not made smaller", reason=str(error))
    return engine


def cluster_mark(keys: ClusterKeys) -> str:
    """Return the id that marks VMs, disks and networks as this cluster's. No rotation changes it."""
    return hashlib.sha256(b"ringstead cluster id" + keys().first).hexdigest()[:16]


def _assemble(
    config: ControllerConfig,
    keys: ClusterKeys,
    objects: ObjectStore,
    buckets: StoreBuckets,
    backups: StoreBackups,
    database: Database,
    host_list: HostList,
) -> tuple[Controller, CloudService]:
    """The controller, and the service that takes requests for it. Neither runs yet."""
    cluster, engine = objects.cluster, database.engine
    images = StoreImages(objects)
    secrets = PoolSecrets(keys)
    claims = SqlClaims(engine, time.time)
    chooser = RingChooser(
        claims,
        time.monotonic,
        ring_seed=cluster.ring.seed,
        draw_seed=config.writer,
        settings=placement_settings(config),
    )
    access = Access(load_wire_key(config.cluster_key_file), client_context(config.cluster_key_file))
    hosts = ClusterHosts(access, host_list, partial(DatabaseNotes, database))
    drivers = table.DriverContext(cluster_mark(keys), (hosts,))

    def connect(record: PoolRecord, password: str) -> Hypervisor:
        return table.connect(record, password, drivers)

    def reconnect(record: PoolRecord) -> Hypervisor:
        with engine.begin() as connection:
            return connect(record, secrets.open(connection, record.id))

    tools = Tools(
        database,
        TrackedClaims(claims, chooser.apply),
        Pools(reconnect),
        chooser,
        images,
        lambda: objects.now_us() / 1e6,
        lambda: str(uuid.uuid4()),
        database_clock,
        backups=backups,
        buckets=buckets,
        metrics=StoreMetrics(objects),
        is_time_agreed=lambda: cluster.time.agreed_us() is not None,
        secrets=secrets,
        replica_buckets=partial(open_for_recovery, Sites(objects, Sealer(keys, SEALING_PURPOSE))),
        has_format_4=partial(has_format_4, cluster),
        has_format_5=partial(has_format_5, cluster),
        master_keys=MasterKeyInForce(config, objects, partial(_proxy_config, config)),
        encrypts_backups=EncryptsBackups(objects),
        site=ClusterMachineServices(config, objects, keys),
    )
    settings = controller_settings(config)
    topology = config.topology_file
    enter = None if topology is None else partial(cloud_topology.enter, topology)
    # Leases are held by name, and the controllers of different nodes have the same title.
    name = config.title if config.node == "127.0.0.1" else f"{config.title}@{config.node}"
    controller = Controller(
        name, tools, chooser, reconnect, settings, enter=enter, secrets=secrets, nodes=host_list.nodes
    )
    return controller, CloudService(controller, images, secrets, connect, may)


async def _add_simulated(cloud: CloudService, url: str, added: trio.Event) -> None:
    """Add the simulator's pools, one a zone, and a few flavors, unless there are pools. Then set `added`."""
    if await cloud.ask(OPERATOR, ListPools()):
        added.set()
        return
    if not await cloud.ask(OPERATOR, ListFlavors()):
        for flavor in FIRST_FLAVORS:
            await cloud.ask(OPERATOR, flavor)
    for _ in range(SIMULATOR_TRIES):
        try:
            masters = await trio.to_thread.run_sync(simulated_masters, url, abandon_on_cancel=True)
            known = {pool.name for pool in await cloud.ask(OPERATOR, ListPools())}
            for number, (name, address) in enumerate(masters, 1):
                if name not in known:
                    pool = AddPool(name, address, SIMULATOR_USER, SIMULATOR_PASSWORD, f"z{number}")
                    await cloud.ask(OPERATOR, pool)
        except (OSError, ValueError, KeyError, ServiceError) as error:
            log.info("the simulator is not there yet", reason=str(error))
            await trio.sleep(1.0)
        else:
            log.info("the simulator's pools are added", pools=len(masters))
            added.set()
            return


def simulated_masters(url: str) -> list[tuple[str, str]]:
    """Name and URL of the master of each pool of a simulator. Blocks. OSError, ValueError, KeyError."""
    import urllib3

    try:
        response = urllib3.request("GET", f"{url.rstrip('/')}/_sim/", timeout=5.0, retries=False)
        pools = response.json()["pools"]
    except urllib3.exceptions.HTTPError as error:
        raise OSError(f"{urlsplit(url).netloc}: {error}") from error
    return [(pool["name"], next(host["url"] for host in pool["hosts"] if host["master"])) for pool in pools]
