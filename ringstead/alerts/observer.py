"""Asks the cluster for the conditions of alerts: the findings of `status`, a controller's failover, and VM storage's trend.

Invariant: what could not be asked is unknown. If nothing could, that is a condition itself.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Final

import structlog
import trio

from proxy.monitoring.health.verdict import Level
from proxy.store.model import StoreError
from proxy.store.store import ObjectStore
from ringstead.alerts.conditions import CONTROLLER_FAILOVER, has_no_proxy, observation_of, of_controller_failover
from ringstead.alerts.debounce import Condition, Observation
from ringstead.alerts.records import in_time
from ringstead.alerts.storage_trend import STORAGE_FILLING, StorageTrend
from ringstead.control_data.stored_database import StoredDatabase
from ringstead.health.survey import survey_cluster
from ringstead.settings.config import ServiceConfig
from ringstead_common.cluster_keys import ClusterKeys

OBSERVE_S_MAX: Final = 120.0

log = structlog.get_logger("ringstead.alerts")


class Observer:
    def __init__(self, config: ServiceConfig, store: ObjectStore, cluster_key: bytes | ClusterKeys) -> None:
        self._config = config
        self._store = store
        self._database = StoredDatabase(store, cluster_key)
        self._trend = StorageTrend(store)

    async def observe(self, delay_s: float) -> Observation:
        """Observe the cluster. Never raises."""
        try:
            with trio.fail_after(OBSERVE_S_MAX):
                return await self._observe(delay_s)
        except Exception:  # a defect must not look like a healthy cluster
            log.exception("the cluster's state could not be judged")
            text, remedy = "the cluster's state can't be judged", f"see the daemons' log on {self._config.node}"
            condition = Condition("unknown:", Level.FEWER_COPIES, text, remedy, delay_s)
            return Observation([condition], lambda _: False, outage=text)

    async def _observe(self, delay_s: float) -> Observation:
        """Survey the cluster, and return its conditions, with which of them could be checked at all."""
        health, now_s = await survey_cluster(self._config, self._store), self._store.now_us() / 1e6
        findings, unknown = list(health.findings), {CONTROLLER_FAILOVER, STORAGE_FILLING}
        away = [one for one in health.machines.members if one.number in health.machines.hosts.maintenance]
        in_maintenance = {name for one in away for name in (one.name, one.place.address)}
        with suppress(StoreError), in_time():
            if (head := await self._database.head()) is not None and head.failed_over:
                findings += of_controller_failover(*head.failed_over, now_s)
            unknown.remove(CONTROLLER_FAILOVER)
        with suppress(StoreError):
            findings += await self._trend.findings(health.cloud.storages if health.cloud else (), now_s)
            unknown.remove(STORAGE_FILLING)

        def knows(key: str) -> bool:
            kind, _, subject = key.partition(":")
            return kind not in unknown and health.knows(f"storage-full:{subject}" if kind == STORAGE_FILLING else key)

        seen = observation_of(findings, knows, in_maintenance, delay_s)
        crashed = [report.crashed for _, report in health.machines.others if report]
        return replace(seen, outage="no proxy runs") if has_no_proxy(health.machines.services, crashed) else seen
