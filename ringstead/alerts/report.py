"""What `ringstead status` and `ringstead notify alerts` say about alerts, also when the store can't be read or written."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

import trio

from proxy.monitoring.health.verdict import Level
from proxy.store.model import StoreError
from proxy.store.store import ObjectStore
from ringstead.alerts.records import AlertRecords
from ringstead.alerts.sender import Known
from ringstead.errors import ClusterDown
from ringstead.processes.control import ask, control_path
from ringstead.processes.findings import Finding

ASK_S_MAX: Final = 2.0
UNWATCHED_S: Final = 300.0
"""A claim that is older than this should have been taken over long ago."""
_UNWATCHED: Final = "no node has checked for alerts in the last minutes"


@dataclass(frozen=True)
class AlertReport:
    targets: list[str]
    open_count: int
    problems: dict[str, str]
    """By destination, for those that alerts wait for."""
    watched: bool
    muted_until_s: float | None
    heartbeats: dict[str, str] = field(default_factory=dict)
    """By name: why it has stopped; empty while it runs."""

    @classmethod
    def of(cls, known: Known, now_s: float) -> AlertReport:
        settings, ledger = known.settings, known.ledger
        watched = now_s - max(known.shared.heartbeat_s, known.own.heartbeat_s) < UNWATCHED_S
        return cls(
            sorted(settings.targets.keys() - settings.heartbeats.keys()),
            sum(alert.is_open for alert in ledger.alerts.values()),
            known.undelivered,
            watched,
            settings.muted_until_s if settings.muted_until_s > now_s else None,
            {name: ledger.problems.get(name, "") if watched else _UNWATCHED for name in sorted(settings.heartbeats)},
        )

    @property
    def findings(self) -> list[Finding]:
        """What `status` says is wrong with the delivery of alerts and heartbeats.

        Their level does not change its exit code: the data is as safe as before.
        """
        remedy = "repair the receiver, or run `ringstead notify alerts add --replace`"
        said = [(f"alerts can't be delivered to {name}: {why}", remedy) for name, why in self.problems.items()]
        if not self.watched and (self.targets or self.heartbeats):
            said.append((_UNWATCHED, "see the daemons' log"))
        else:
            stopped = [f"the heartbeat to {name} has stopped: {why}" for name, why in self.heartbeats.items() if why]
            said += [(text, "it resumes within a minute after that is repaired") for text in stopped]
        return [Finding(Level.ATTENTION, text, remedy, kind="alerts") for text, remedy in said]


async def read_known(socket_dir: Path, store: ObjectStore) -> Known | None:
    """The store's records over what this machine's daemons know. None if neither can tell."""
    known, records = None, AlertRecords(store)
    with suppress(StoreError), trio.move_on_after(ASK_S_MAX):
        if not (settings := await records.settings()).targets:
            return Known(settings)
        known = Known(settings, await records.ledger())
    with suppress(ClusterDown):
        answer = await trio.to_thread.run_sync(ask, control_path(socket_dir, "daemons"), "alerts", ASK_S_MAX)
        if "known" in answer and (local := Known.of(answer["known"])).settings.targets:
            return replace(known, own=local.own) if known else local
    return known
