"""Runs a node's `AlertSender` in the process of its daemons, on the real store, disk and network.

Without a target it reads one record now and then. The code that looks at the cluster is loaded only on a node that sends.
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

import structlog
import trio

from proxy.store.store import ObjectStore
from ring.durable import SealError, replace_file
from ringstead.alerts.debounce import Observation
from ringstead.alerts.delivery import deliver
from ringstead.alerts.ledger import Alert
from ringstead.alerts.messages import Message
from ringstead.alerts.outcome import Outcome
from ringstead.alerts.records import AlertRecords, pack, plain, unpack
from ringstead.alerts.sender import AlertSender, Known
from ringstead.alerts.settings import AlertSettings, Destination
from ringstead.processes.control import Answer
from ringstead.settings.config import DaemonsConfig
from ringstead_common.cluster_keys import ClusterKeys
from storage_node.polling import next_poll

if TYPE_CHECKING:
    from ringstead.alerts.observer import Observer

UNSET_POLL_S: Final = 10.0

log = structlog.get_logger("ringstead.alerts")


class AlertService:
    """One node's alerts (a `ringstead.alerts.sender.Surroundings`)."""

    def __init__(self, config: DaemonsConfig, store: ObjectStore, cluster_key: bytes | ClusterKeys) -> None:
        self._config = config
        self._store = store
        self._cluster_key = cluster_key
        self._file = config.state_file.with_name(f"{config.state_file.stem}.alerts")
        self._saved = self._load()
        self.sender = AlertSender(f"{config.node} {secrets.token_hex(4)}", self._saved, AlertRecords(store), self)

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            while True:
                may_go_on = trio.Event()
                nursery.start_soon(self._run_round, may_go_on)
                await may_go_on.wait()
                settings = self.sender.known.settings
                await next_poll(settings.round_s if settings.targets else UNSET_POLL_S)

    async def _run_round(self, may_go_on: trio.Event) -> None:
        try:
            await self.sender.run_round(on_sending=may_go_on.set)
        except Exception:  # the daemons share this process
            log.exception("alerts could not be sent")
        may_go_on.set()

    async def describe(self, _: Mapping[str, Any]) -> Answer:
        """The answer for the control socket: commands ask here for what the store may lack."""
        return {"known": plain(self.sender.known)}

    def now_s(self) -> float:
        return self._store.now_us() / 1e6

    def rank(self) -> int:
        answering = {replica.device.node for replica in self._store.cluster.replicas.values() if replica.reachable}
        return sum(node < self._config.node for node in answering)

    async def save(self, known: Known) -> None:
        """See Surroundings. A renewed claim alone is not worth a sync."""
        known = replace(known, shared=replace(known.shared, heartbeat_s=0.0), own=replace(known.own, heartbeat_s=0.0))
        if known != self._saved:
            try:
                await trio.to_thread.run_sync(replace_file, self._file, pack(known))
                self._saved = known
            except OSError as error:
                log.warning("this node's copy of the alerts can't be written", reason=str(error))

    async def observe(self, settings: AlertSettings) -> Observation:
        return await self._observer.observe(settings.delay_s)

    async def deliver(self, settings: AlertSettings, destination: Destination, alerts: Sequence[Alert]) -> Outcome:
        message = Message(settings.cluster_name, self._config.node, alerts)
        outcome = await deliver(destination, message, self._cluster_key)
        if outcome.problem:
            event = "the heartbeat failed" if destination.target.is_heartbeat else "alerts were not delivered"
            log.warning(event, target=destination.name, reason=outcome.problem)
        elif news := [alert.id for alert in alerts if alert.is_owed_to(destination.name)]:
            log.info("alerts were delivered", target=destination.name, ids=news)
        return outcome

    @cached_property
    def _observer(self) -> Observer:
        from ringstead.alerts.observer import Observer

        return Observer(self._config, self._store, self._cluster_key)

    def _load(self) -> Known:
        try:
            return Known.of(unpack(self._file.read_bytes()))
        except FileNotFoundError:
            pass
        except (OSError, SealError) as error:
            log.warning("this node's copy of the alerts is ignored", file=str(self._file), reason=str(error))
        return Known()
