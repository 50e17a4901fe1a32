"""The figures of a node's daemons and devices, as metrics: made from what each tells of itself.

Every daemon has the same five (backlog, age of the oldest, paused, rate, failures), so that one alert covers all of them,
and others of its own under its name. Every device of this machine has its state and what it holds; one that does not answer
is `up 0` and nothing else, since yesterday's figures are no figures. A fenced one answers, and serves reads from the files
that it has open, also when its directory is gone: it is up, and fenced. Each of the two has its own cause and its own alert.

Names follow Prometheus: base units, `_total` for what only grows (added by who shows it).
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import structlog
import trio

from proxy.monitoring.node_metrics import COUNTER, GAUGE, Family, leave, take_away
from replicator.daemons.daemon import Daemon
from replicator.peers import Peer, Peers
from ringstead.services.daemons.control import DaemonControl
from storage_node.polling import next_poll
from storage_node.wire.operations import FoundStatistics, GetStatistics, Statistics

WRITE_S: Final = 5.0
ASK_TIMEOUT_S: Final = 3.0
_COMMON: Final = ("backlog", "oldest_s", "paused")
_DEVICE: Final = (
    ("total_bytes", GAUGE, "Size of its file system."),
    ("free_bytes", GAUGE, "Free space on its file system."),
    ("log_bytes", GAUGE, "Size of its log."),
    ("log_live_bytes", GAUGE, "Live data in the device's log."),
    ("blob_bytes", GAUGE, "Size of its large objects."),
    ("object_count", GAUGE, "Objects."),
    ("tombstone_count", GAUGE, "Notes of deleted objects."),
    ("container_count", GAUGE, "Containers."),
    ("account_count", GAUGE, "Accounts."),
    ("row_count", GAUGE, "Rows of containers and accounts."),
    ("writes", COUNTER, "Writes that it answered."),
    ("syncs", COUNTER, "Syncs of its log."),
    ("sync_seconds", COUNTER, "Time that these took."),
    ("corrupt", COUNTER, "Reads by the storage process that found corrupt data."),
)

log = structlog.get_logger("ringstead.figures")


async def leave_figures(
    folder: Path, service: str, control: DaemonControl, peers: Peers, others: Callable[[], Sequence[Family]] = tuple
) -> None:
    """Leave them, with `others`, for the proxies of this machine, again and again until cancelled; then take them away."""
    failing = False
    try:
        while True:
            families = [*daemon_families(control), *await device_families(peers), *others()]
            try:
                await trio.to_thread.run_sync(leave, folder, service, families, time.time())
                failing = False
            except OSError as error:
                if not failing:
                    log.warning("the node's metrics file can't be written", folder=str(folder), reason=str(error))
                failing = True
            await next_poll(WRITE_S)
    finally:
        with suppress(OSError):
            take_away(folder, service)


# --------------------------------------------------------------------------------------------------------------- daemons


def daemon_families(control: DaemonControl) -> list[Family]:
    backlog = Family("ringstead_daemon_backlog", "Known items in the daemon's backlog.", GAUGE)
    oldest = Family("ringstead_daemon_oldest_seconds", "Age of the oldest item in the backlog.", GAUGE)
    paused = Family("ringstead_daemon_paused", "1 while an operator has paused the daemon.", GAUGE)
    rate = Family("ringstead_daemon_rate", "The daemon's rate limit, in the unit that the label names.", GAUGE)
    failures = Family("ringstead_daemon_failures", "How often the daemon failed and was restarted.", COUNTER)
    families = [backlog, oldest, paused, rate, failures]
    for name, daemon in control.daemons.items():
        statistics = daemon.statistics()
        backlog.add(statistics.backlog, daemon=name)
        oldest.add(statistics.oldest_s, daemon=name)
        paused.add(statistics.paused, daemon=name)
        failures.add(control.failures[name], daemon=name)
        for one in daemon.rates:
            rate.add(one.get(), daemon=name, rate=one.name)
        families += _own_families(daemon, statistics._asdict())
    return families


def _own_families(daemon: Daemon, statistics: dict[str, Any]) -> list[Family]:
    """Return as metrics the figures that only this daemon has. A list is counted, and a dictionary gets a label."""
    families = []
    rates = {rate.name for rate in daemon.rates}
    for field, value in statistics.items():
        if field in _COMMON or field in rates:
            continue
        name = f"ringstead_{daemon.name}_{_in_base_units(field)}"
        counter = field in daemon.counters
        text = f"`{field}` of `ringstead daemon {daemon.name}`" + (", since it started." if counter else ".")
        family = Family(name, text, COUNTER if counter else GAUGE)
        if isinstance(value, dict):
            for key, item in value.items():
                family.add(item, of=str(key))
        else:
            family.add(len(value) if isinstance(value, (tuple, list)) else value)
        families.append(family)
    return families


def _in_base_units(field: str) -> str:
    return f"{field.removesuffix('_s')}_seconds" if field.endswith("_s") else field


# --------------------------------------------------------------------------------------------------------------- devices


async def device_families(peers: Peers) -> list[Family]:
    """What the devices of this machine tell, asked all at once."""
    answers: dict[int, Statistics | None] = {}
    local = peers.local

    async def ask(peer: Peer) -> None:
        answer = await peer.client.call(GetStatistics(), timeout_s=ASK_TIMEOUT_S)
        answers[peer.device.id] = answer.statistics if isinstance(answer, FoundStatistics) else None

    async with trio.open_nursery() as nursery:
        for peer in local:
            nursery.start_soon(ask, peer)
    return families_of([(peer, answers.get(peer.device.id)) for peer in local])


def families_of(devices: Sequence[tuple[Peer, Statistics | None]]) -> list[Family]:
    """Figures of devices; None for one that does not answer."""
    up = Family("ringstead_device_up", "1 if the storage process serves the device, even if fenced.", GAUGE)
    fenced = Family("ringstead_device_fenced", "1 while the device is fenced and refuses writes.", GAUGE)
    full = Family("ringstead_device_full", "1 while the device is too full for new data.", GAUGE)
    filling = Family("ringstead_device_filling", "1 while the device may lack writes that it acknowledged.", GAUGE)
    others = [Family(f"ringstead_device_{field}", text, kind) for field, kind, text in _DEVICE]
    for peer, statistics in devices:
        device = peer.device
        labels = {"device": device.name, "region": str(device.region), "zone": str(device.zone)}
        up.add(statistics is not None, **labels)
        if statistics is None:
            continue
        fenced.add(bool(statistics.fenced), **labels)
        full.add(bool(statistics.full), **labels)
        filling.add(bool(statistics.filling), **labels)
        for family, (field, _, _) in zip(others, _DEVICE, strict=True):
            family.add(getattr(statistics, field), **labels)
    return [up, fenced, full, filling, *others]
