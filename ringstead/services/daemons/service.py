"""The service `daemons`: all background work of one node in one process.

Problem: what makes replicas agree, keeps bytes right, totals exact and tombstones few has to run on every node, beside the
devices and beside the clients, on machines with two processors and little memory.

Idea: one process a node for all of it. The daemons share the rings in force and the connections to all devices (`Peers`),
and take turns in one thread. A process each would cost 35 MiB and a connection to every device
five times over. Its one advantage is that a daemon that fails does not stop the others, and control.py ensures that as well.

What acts on objects as a client would (expirer, lifecycle, reaper, aborter, and the auditor where a listing lacks an
object) goes through the proxy's own store, connected for good beside the peers: what is to be decided there by majority,
locks and conditions is decided in one place.

A new daemon is a class in `replicator/` with a method `daemon()` that describes it, and a line in assembly.py. It runs
in a copy of a cluster only if settings/isolation.py names it.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

import structlog
import trio

from proxy.monitoring.health.room_history import RoomHistory
from proxy.monitoring.health.watch import HealthWatch, rebuilder_counts, replicator_backlog
from proxy.monitoring.node_metrics import Family
from proxy.reports.inventory import Inventories
from proxy.reports.notifier import Notifier
from proxy.sites.link_run import SiteSettings
from proxy.sites.registry import SEALING_PURPOSE
from proxy.sites.service import Sites
from proxy.store.encryption.sealing import Sealer
from proxy.store.replicas.cluster import Cluster
from proxy.store.store import ObjectStore
from replicator.contention import Contention
from replicator.daemons.aborter import AborterSettings
from replicator.daemons.auditor import AuditorSettings
from replicator.daemons.collector import CollectorSettings
from replicator.daemons.converter import ConverterSettings
from replicator.daemons.daemon import Daemon
from replicator.daemons.expirer import ExpirerSettings
from replicator.daemons.lifecycle import LifecycleSettings
from replicator.daemons.queue_worker import QueueWorker, WorkerSettings
from replicator.daemons.reaper import ReaperSettings
from replicator.daemons.rebuilder import RebuilderSettings
from replicator.daemons.reclaimer import ReclaimSettings
from replicator.daemons.replicator import ReplicatorSettings
from replicator.daemons.updater import UpdaterSettings
from replicator.memory import Memory
from replicator.peers import Peers
from ring.generations import Generations, finish
from ringstead.alerts.service import AlertService
from ringstead.control_data.scheduled.service import BackupService
from ringstead.errors import ClusterBusy, ConfigError
from ringstead.processes.audit_collector import AuditCollector
from ringstead.processes.control import Answer, control_path, serve_control
from ringstead.processes.life import Stop
from ringstead.rings.following import RingFollower
from ringstead.rings.in_force import addresses
from ringstead.rings.spread import sources_of
from ringstead.services.daemons.assembly import DaemonSettings, make_mirror, make_store_daemons
from ringstead.services.daemons.control import DaemonControl
from ringstead.services.daemons.drive_figures import DriveFigures
from ringstead.services.daemons.link_figures import leave_link_figures
from ringstead.services.daemons.node_figures import leave_figures
from ringstead.services.daemons.state import DaemonState
from ringstead.settings.cluster_key import cluster_keys, is_copy, load_wire_key
from ringstead.settings.config import DaemonsConfig
from ringstead.settings.isolation import daemon_runs
from ringstead.settings.master_keys import MasterKeyFile
from ringstead.settings.wire_tls import client_context
from storage_node.cluster_time import MajorityClock

log = structlog.get_logger("ringstead.daemons")


async def run_daemons(config: DaemonsConfig, stop: Stop, ready: Callable[[], None]) -> None:
    """Run this node's daemons until told to stop. Raises RingsteadError where it cannot begin."""
    follower = RingFollower(config, absent_too=True)
    peers = Peers(
        follower.rings[0],
        load_wire_key(config.cluster_key_file),
        address_of=addresses(config),
        local_devices=follower.local_devices(),
        ssl_context=client_context(config.cluster_key_file),
        memory=Memory(config.state_file.with_name(f"{config.state_file.stem}-memory.json")),
    )
    peers.adopt(follower.rings, follower.local_devices())
    cluster = Cluster(
        follower.rings,
        load_wire_key(config.cluster_key_file),
        MajorityClock(config.writer),
        addresses(config),
        follower.local_devices(),
        is_copy=is_copy(config.cluster_key_file),
        ssl_context=client_context(config.cluster_key_file),
    )
    sources = partial(sources_of, cluster.replicas)
    store = ObjectStore(cluster, master_keys=MasterKeyFile(config).load)
    daemons = _make_daemons(config, peers, follower.generations, store)
    control = DaemonControl(daemons, DaemonState(config.state_file))
    health = HealthWatch(
        cluster,
        partial(replicator_backlog, config.socket_dir, time.time),
        lambda: follower.problem,
        store,
        partial(rebuilder_counts, config.socket_dir, time.time),
    )

    drives = DriveFigures(config.devices_dir)

    def other_families() -> list[Family]:
        return [*health.families(), *drives.families]

    async def rings(_: Mapping[str, Any]) -> Answer:
        return {"epochs": [ring.epoch for ring in follower.rings], "ring_problem": follower.problem}

    async with trio.open_nursery() as nursery:
        await nursery.start(peers.run)
        await nursery.start(cluster.run)
        await follower.catch_up((peers, cluster), sources)
        nursery.start_soon(partial(follower.run, connectivity=cluster.connectivity), (peers, cluster), sources)
        await nursery.start(control.run)
        nursery.start_soon(partial(health.run, shown=bool(config.metrics_listen)))  # proxies show their own
        nursery.start_soon(RoomHistory(store).run)
        nursery.start_soon(drives.run)
        nursery.start_soon(leave_figures, config.socket_dir, config.title, control, peers, other_families)
        nursery.start_soon(leave_link_figures, config.socket_dir, config.title, _sites(config, store))
        if config.metrics_listen and not cluster.is_copy:  # the port is the original's
            await serve_metrics(nursery, config)
        operations = {**control.operations(), "rings": rings}
        if daemon_runs("alerts", in_copy=cluster.is_copy):
            alerts = AlertService(config, store, cluster_keys(config.cluster_key_file))
            operations["alerts"] = alerts.describe
            nursery.start_soon(alerts.run)
        if daemon_runs("control-backups", in_copy=cluster.is_copy):
            nursery.start_soon(BackupService(config, store).run)
        await nursery.start(serve_control, control_path(config.socket_dir, config.title), operations)
        await nursery.start(AuditCollector(store, config.socket_dir, config.title).run)
        ready()
        await stop.wait()
        nursery.cancel_scope.cancel()


def _make_daemons(config: DaemonsConfig, peers: Peers, generations: Generations, store: ObjectStore) -> list[Daemon]:
    """Return all background daemons that this node runs. A copy of a cluster leaves some out."""
    daemons = make_store_daemons(
        peers,
        store,
        _settings_of(config),
        on_moved=lambda epoch: _end_move(generations, epoch),
        move_orders=lambda: generations.state.orders,
        lifecycle_file=config.state_file.with_name(f"{config.state_file.stem}-lifecycle.json"),
    )
    made = [*(daemon.daemon() for daemon in daemons), *_reporting_daemons(config, store), _site_daemon(config, store)]
    return [daemon for daemon in made if daemon_runs(daemon.name, in_copy=store.cluster.is_copy)]


def _settings_of(config: DaemonsConfig) -> DaemonSettings:
    return DaemonSettings(
        ReplicatorSettings(
            interval_s=config.replicator_interval_s,
            bytes_per_s=config.replicator_bytes_per_s,
            device_bytes_per_s=config.replicator_device_bytes_per_s,
            move_s_min=config.replicator_move_s,
            reclaim_age_s=config.reclaimer_age_s,
        ),
        AuditorSettings(
            entries_per_s=config.auditor_entries_per_s,
            bytes_per_s=config.auditor_bytes_per_s,
            interval_s=config.auditor_interval_s,
        ),
        UpdaterSettings(
            interval_s=config.updater_interval_s,
            containers_per_s_max=config.updater_containers_per_s,
            updates_per_s_max=config.updater_updates_per_s,
        ),
        ExpirerSettings(
            interval_s=config.expirer_interval_s,
            objects_per_s_max=config.expirer_objects_per_s,
            delay_s=config.expirer_delay_s,
        ),
        LifecycleSettings(
            day_s=config.lifecycle_day_s,
            interval_s=config.lifecycle_interval_s,
            objects_per_s_max=config.lifecycle_objects_per_s,
            rows_per_s_max=config.lifecycle_rows_per_s,
            bytes_per_s_max=config.lifecycle_bytes_per_s,
        ),
        AborterSettings(
            age_s=config.aborter_age_s,
            interval_s=config.aborter_interval_s,
            uploads_per_s_max=config.aborter_uploads_per_s,
        ),
        ReaperSettings(
            delay_s=config.reaper_delay_s,
            interval_s=config.reaper_interval_s,
            objects_per_s_max=config.reaper_objects_per_s,
        ),
        ReclaimSettings(
            age_s=config.reclaimer_age_s,
            interval_s=config.reclaimer_interval_s,
            entries_per_s=config.reclaimer_entries_per_s,
        ),
        rebuilder=RebuilderSettings(
            interval_s=config.rebuilder_interval_s,
            delay_s=config.rebuilder_delay_s,
            critical_delay_s=config.rebuilder_critical_delay_s,
            bytes_per_s=config.rebuilder_bytes_per_s,
            device_bytes_per_s=config.rebuilder_device_bytes_per_s,
            work_s_per_s=config.rebuilder_work_s_per_s,
        ),
        collector=CollectorSettings(
            sweep_interval_s=config.collector_interval_s,
            grace_s=config.collector_grace_s,
            bodies_per_s=config.collector_bodies_per_s,
            sweep_bodies_per_s=config.collector_sweep_bodies_per_s,
        ),
        converter=ConverterSettings(interval_s=config.converter_interval_s, bytes_per_s=config.converter_bytes_per_s),
    )


def _reporting_daemons(config: DaemonsConfig, store: ObjectStore) -> list[Daemon]:
    """Return the daemons that send buckets' events and write their inventory reports."""
    events = Notifier(store.events.targets, cluster_keys(config.cluster_key_file))
    notifier = QueueWorker(
        events,
        WorkerSettings(
            name="notifier",
            text="Sends buckets' events to webhooks and brokers.",
            waits="events that their target has not confirmed",
            unit="events",
            units_per_s=config.notifier_events_per_s,
            interval_s=config.notifier_interval_s,
            retry_s_max=30.0,
            parallel=16,
        ),
        store.now_us,
        lambda: events.has_targets,
    )
    inventory = QueueWorker(
        Inventories(store, int(config.lifecycle_day_s * 1_000_000)),
        WorkerSettings(
            name="inventory",
            text="Writes buckets' inventory reports.",
            waits="reports that are due",
            unit="rows",
            units_per_s=config.inventory_rows_per_s,
            interval_s=config.lifecycle_interval_s,
            retry_s_max=3600.0,
            parallel=2,
        ),
        store.now_us,
    )
    return [notifier.daemon(), inventory.daemon()]


def _sites(config: DaemonsConfig, store: ObjectStore) -> Sites:
    return Sites(store, Sealer(cluster_keys(config.cluster_key_file), SEALING_PURPOSE))


def _site_daemon(config: DaemonsConfig, store: ObjectStore) -> Daemon:
    settings = SiteSettings(
        config.mirror_interval_s,
        config.mirror_comparison_interval_s,
        transfers=config.mirror_transfers,
        back_off=Contention().back_off,
    )
    return make_mirror(_sites(config, store), settings, config.mirror_keys_per_s).daemon()


def _end_move(generations: Generations, epoch: int) -> None:
    """All data lies where the ring of that epoch says: the older rings are let go of."""
    try:
        finish(generations.path, epoch)
    except OSError as error:
        log.error("the previous rings can't be retired", reason=str(error))


async def serve_metrics(nursery: trio.Nursery, config: DaemonsConfig) -> None:
    """Show what the services of this machine have left, at an address of its own. Raises RingsteadError.

    The HTTP server is loaded only where it is wanted.
    """
    from proxy.forwarding import host_of, is_forwarded, may_hide_client
    from proxy.http.listeners import open_listeners
    from proxy.http.message import Request, Response
    from proxy.http.server import HttpServer
    from proxy.monitoring.metrics import node_page, servers_page, wants_legacy
    from proxy.networks import is_within, parse_networks

    trusted = parse_networks(config.server_metrics_networks)

    async def show(request: Request) -> Response:
        if request.method not in ("GET", "HEAD") or request.path != b"/metrics":
            return Response(404, [(b"Content-Type", b"text/plain; charset=utf-8")], b"there is /metrics\n")
        kind = (b"Content-Type", b"text/plain; version=0.0.4; charset=utf-8")
        page = await node_page(config.socket_dir, legacy=wants_legacy(request.query))
        relayed = is_forwarded(request.headers) or may_hide_client(request.headers)
        if not relayed and is_within(host_of(request.client), trusted):
            page += await servers_page(config.socket_dir)
        return Response(200, [kind], page)

    host, _, port = config.metrics_listen.rpartition(":")
    if not host or not port.isdecimal() or not 1 <= int(port) <= 65535:
        raise ConfigError(f"metrics_listen {config.metrics_listen!r}: expected IP:PORT")
    try:
        listeners = open_listeners(host.strip("[]"), int(port))
    except OSError as error:
        raise ClusterBusy(f"{config.metrics_listen}: {error.strerror or error}") from error
    await nursery.start(HttpServer(show).serve, listeners)
