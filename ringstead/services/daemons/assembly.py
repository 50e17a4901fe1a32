"""Puts together the daemons that look after stored data. The service and the simulator both call this.

Each daemon is given one of two times (storage_node.cluster_time). What deletes by age gets the time that a majority of the
machines has reached. What only repairs gets the best guess, because repair must go on without a majority.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from proxy.conversion.work import ConversionWork
from proxy.removal.orphans import AGE_S
from proxy.sites.link_run import SiteSettings
from proxy.sites.registry import LINKS_MAX
from proxy.sites.service import Sites
from proxy.sites.work import SiteWork
from proxy.store.bodies.freeing import Freeing
from proxy.store.bodies.group_repair import GroupRepair
from proxy.store.bodies.presence import is_gone
from proxy.store.bodies.rewriting import replace_fragment
from proxy.store.store import ObjectStore
from replicator.budget import RepairBudget
from replicator.daemons.aborter import Aborter, AborterSettings
from replicator.daemons.auditor import Auditor, AuditorSettings
from replicator.daemons.collector import Collector, CollectorSettings
from replicator.daemons.converter import Converter, ConverterSettings
from replicator.daemons.expirer import Expirer, ExpirerSettings
from replicator.daemons.lifecycle import Lifecycle, LifecycleSettings
from replicator.daemons.queue_worker import QueueWorker, WorkerSettings
from replicator.daemons.reaper import Reaper, ReaperSettings
from replicator.daemons.rebuilder import Rebuilder, RebuilderSettings
from replicator.daemons.reclaimer import Reclaimer, ReclaimSettings
from replicator.daemons.replicator import Replicator, ReplicatorSettings
from replicator.daemons.updater import Updater, UpdaterSettings
from replicator.pace import Pace
from replicator.peers import Peers
from ring.moves import MoveOrders
from ringstead.services.daemons.store_daemons import (
    StoreDeletedAccounts,
    StoreQueue,
    StoreRules,
    StoreUploads,
    mend_row,
    mend_versions,
)


@dataclass(frozen=True)
class DaemonSettings:
    replicator: ReplicatorSettings = field(default_factory=ReplicatorSettings)
    auditor: AuditorSettings = field(default_factory=AuditorSettings)
    updater: UpdaterSettings = field(default_factory=UpdaterSettings)
    expirer: ExpirerSettings = field(default_factory=ExpirerSettings)
    lifecycle: LifecycleSettings = field(default_factory=LifecycleSettings)
    aborter: AborterSettings = field(default_factory=AborterSettings)
    reaper: ReaperSettings = field(default_factory=ReaperSettings)
    reclaimer: ReclaimSettings = field(default_factory=ReclaimSettings)
    orphan_age_s: float = AGE_S
    """How old an object of a deleted container must be before the auditor removes it."""
    rebuilder: RebuilderSettings = field(default_factory=RebuilderSettings)
    collector: CollectorSettings = field(default_factory=CollectorSettings)
    converter: ConverterSettings = field(default_factory=ConverterSettings)


class StoreDaemons(NamedTuple):
    """One node's daemons. Each has `run()` and `daemon()`."""

    replicator: Replicator
    auditor: Auditor
    updater: Updater
    expirer: Expirer
    lifecycle: Lifecycle
    aborter: Aborter
    reaper: Reaper
    reclaimer: Reclaimer
    rebuilder: Rebuilder
    collector: Collector
    converter: Converter


def make_store_daemons(
    peers: Peers,
    store: ObjectStore,
    settings: DaemonSettings,
    *,
    on_moved: Callable[[int], None] = lambda _: None,
    move_orders: Callable[[], MoveOrders] = MoveOrders,
    lifecycle_file: Path | None = None,
    shuffle: Callable[[list[Any]], None] = random.shuffle,
) -> StoreDaemons:
    """The daemons of one node, on the clock of `store`. The keyword arguments go to `Replicator` and `Lifecycle`."""
    clock, now_us, reached_us = store.cluster.clock, store.now_us, store.reached_us
    rules = StoreRules(store, int(settings.lifecycle.day_s * 1_000_000), reached_us)
    freeing = Freeing(store.cluster, settings.collector.grace_s)
    repair = GroupRepair(
        store.cluster,
        freeing,
        settle_s=settings.rebuilder.settle_s,
        delay_s=settings.rebuilder.delay_s,
        critical_delay_s=settings.rebuilder.critical_delay_s,
    )
    budget = RepairBudget(peers, move_orders, store.cluster.time.shared_us)
    rebuilder = Rebuilder(peers, repair, settings.rebuilder, budget=budget, shuffle=shuffle)
    return StoreDaemons(
        Replicator(
            peers,
            clock,
            settings.replicator,
            now_us=now_us,
            reached_us=reached_us,
            on_moved=on_moved,
            move_orders=move_orders,
            shuffle=shuffle,
            fragments_moved=rebuilder.has_moved,
            budget=budget,
        ),
        Auditor(
            peers,
            settings.auditor,
            relist=partial(mend_row, store, now_us=reached_us, orphan_age_s=settings.orphan_age_s),
            relist_versions=partial(mend_versions, store),
            replace_fragment=partial(replace_fragment, store.cluster),
            is_gone=partial(is_gone, store.cluster),
            now_us=now_us,
        ),
        Updater(peers, clock, settings.updater, store.catalogs.pending.notice),
        Expirer(StoreQueue(store, reached_us), settings.expirer, now_us=reached_us),
        Lifecycle(peers, rules, settings.lifecycle, path=lifecycle_file, now_us=reached_us, transitions=rules),
        Aborter(peers, StoreUploads(store, reached_us), settings.aborter),
        Reaper(StoreDeletedAccounts(store, reached_us), settings.reaper, now_us=reached_us),
        Reclaimer(peers, settings.reclaimer, now_us=reached_us),
        rebuilder,
        Collector(peers, freeing, settings.collector),
        Converter(ConversionWork(store), settings.converter, now_us=now_us),
    )


def make_mirror(sites: Sites, settings: SiteSettings, keys_per_s: float) -> QueueWorker:
    """The daemon that replicates buckets to other sites."""
    worker = WorkerSettings(
        name="mirror",
        text="Replicates buckets to other sites.",
        waits="changes that the other site does not have yet",
        unit="keys",
        units_per_s=keys_per_s,
        interval_s=settings.interval_s,
        retry_s_max=15.0,
        parallel=LINKS_MAX,
    )
    work = SiteWork(sites, settings, Pace)
    return QueueWorker(work, worker, sites.store.now_us, lambda: work.has_links)
