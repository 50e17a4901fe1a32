"""From XenAPI's records to what `server show` says about a guest. Pure.

Guests write their own metrics, so addresses are parsed and text is cut and made printable before it reaches a terminal.
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Final

from ringstead_common.control_characters import replace_unprintable
from scheduler.drivers.networking import GuestDisk, GuestFacts, NicFacts
from scheduler.xen.networking.nics import vifs_of
from scheduler.xen.pool.cache import PoolCache
from scheduler.xen.pool.facts import mapping, number, reported_addresses, text, vbds_of
from scheduler.xen.pool.tags import Record

DATA_PREFIX: Final = "vm-data/ringstead/"
"""A pool passes on only keys below `vm-data` (xenopsd, `allowed_xsdata_prefixes`)."""
REPORT_PREFIX: Final = "ringstead-"
"""Of the keys that a guest writes below `control`. A pool watches these and lists them in `VM_guest_metrics.other`
(`xapi_guest_agent.ml`). They take precedence over `vm-data`, where agents of release 0.2 report."""


def guest_facts(cache: PoolCache, vm: Record, filter_problem: str) -> GuestFacts:
    """One VM. A pool keeps the metrics of a halted VM; they are left out."""
    runs = text(vm, "power_state") in ("Running", "Paused")
    metrics = cache.record("VM_guest_metrics", text(vm, "guest_metrics")) if runs else None
    version = mapping(metrics, "PV_drivers_version")
    nics = (
        NicFacts(
            mac,
            text(cache.record("network", text(vif, "network")), "name_label"),
            vif.get("currently_attached") is True,
            tuple(dict.fromkeys(reported_addresses(mapping(metrics, "networks"), text(vif, "device")))),
        )
        for mac, (_, vif) in vifs_of(cache, vm).items()
    )
    return GuestFacts(
        cards=tuple(nics),
        disks=tuple(_disk(cache, vbd) for _, vbd in vbds_of(cache, vm)),
        tools=_printable(".".join(version[part] for part in ("major", "minor", "micro") if part in version), 40),
        system=_printable(mapping(metrics, "os_version").get("name", "").partition("|")[0], 100),
        started_s=_started_s(cache.record("VM_metrics", text(vm, "metrics")) or {}) if runs else 0.0,
        data={
            key.removeprefix(prefix): _printable(value, 2048)
            for prefix, values in (
                (DATA_PREFIX, mapping(vm, "xenstore_data")),
                (REPORT_PREFIX, mapping(metrics, "other")),
            )
            for key, value in values.items()
            if key.startswith(prefix)
        },
        filter_problem=filter_problem,
    )


def _disk(cache: PoolCache, vbd: Record) -> GuestDisk:
    vdi = cache.record("VDI", text(vbd, "VDI"))
    storage = text(cache.record("SR", text(vdi, "SR")), "name_label")
    return GuestDisk(text(vbd, "device"), text(vdi, "name_label"), number(vdi, "virtual_size"), storage)


def _printable(written: str, length_max: int) -> str:
    return replace_unprintable(written[:length_max], "?")


def _started_s(metrics: Record) -> float:
    try:
        started = datetime.fromisoformat(str(metrics.get("start_time")))
    except ValueError:
        return 0.0
    return max(0.0, started.replace(tzinfo=started.tzinfo or UTC).timestamp())
