"""Reads an answer of `/rrd_updates`. Pure.

Names and units follow the plugins in xapi's `ocaml/xcp-rrdd/bin`, the format its `rrd_updates.ml`. A column is named
`AVERAGE:vm:UUID:cpu0`, rows come newest first, and what was not measured is `NaN`. xapi has already turned counters into
rates. XML is used because older releases write a JSON that is not valid.
"""

from __future__ import annotations

import math
import re
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass
from statistics import fmean
from typing import Final
from xml.etree.ElementTree import XML, ParseError

from defusedxml.ElementTree import fromstring

from scheduler.drivers.metrics import Load, Sample

KIB: Final = 1024
_CPU: Final = re.compile(r"cpu\d+")
"""The share of one processor. Old releases lack the sums `cpu_usage` and `cpu_avg`."""
_DISK_READ: Final = re.compile(r"vbd_([^_]+)_read")
_VM_RATES: Final = tuple(map(re.compile, (_DISK_READ.pattern, r"vbd_[^_]+_write", r"vif_\d+_rx", r"vif_\d+_tx")))
_NIC: Final = r"pif_(?!aggr_|bond|lo_)[^_]+"
"""xapi's own sum, `pif_aggr`, counts a bond and its members."""
_HOST_RATES: Final = tuple(map(re.compile, (r"read_[0-9a-f]{8}", r"write_[0-9a-f]{8}", f"{_NIC}_rx", f"{_NIC}_tx")))
"""A host has the disk traffic of its VMs, by the beginning of each SR's uuid. All are in bytes a second."""


@dataclass(frozen=True, slots=True)
class Updates:
    """`end_s` is the time of the host's newest row, by its own clock. `sample` is None without rows."""

    step_s: int
    end_s: int
    sample: Sample | None


def read_updates(body: bytes) -> Updates:
    """The averages over all rows. Raises ValueError."""
    try:
        # Without a declaration there is no entity to expand, and the parser in C is several times quicker.
        root = fromstring(body) if b"<!" in body or b"\x00" in body else XML(body)
    except (ParseError, LookupError) as error:
        raise ValueError(f"no XML: {error}") from None
    step_s, end_s = int(root.findtext("meta/step", "")), int(root.findtext("meta/end", ""))
    legend = [(entry.text or "").split(":", 3) for entry in root.iterfind("meta/legend/entry")]
    rows = [[float(value.text or "") for value in row.findall("v")] for row in root.iterfind("data/row")]
    if step_s <= 0 or any(len(row) != len(legend) for row in rows):
        raise ValueError("the rows do not fit the legend")
    if not rows:
        return Updates(step_s, end_s, None)
    host: dict[str, float] = {}
    vms: defaultdict[str, dict[str, float]] = defaultdict(dict)
    for (function, kind, uuid, name), column in zip(legend, zip(*rows, strict=True), strict=True):
        known = [value for value in column if math.isfinite(value) and value >= 0]
        if known and function == "AVERAGE" and kind in ("host", "vm"):
            (host if kind == "host" else vms[uuid])[name] = fmean(known)
    loads = {uuid: _vm_load(values) for uuid, values in vms.items()}
    disks = {
        (uuid, disk[1]): Load(read_bytes_per_s=values[disk[0]], written_bytes_per_s=values.get(f"vbd_{disk[1]}_write"))
        for uuid, values in vms.items()
        for disk in filter(None, map(_DISK_READ.fullmatch, values))
    }
    return Updates(step_s, end_s, Sample(step_s * len(rows), _host_load(host), loads, disks))


def _host_load(values: Mapping[str, float]) -> Load:
    total_kib, free_kib = values.get("memory_total_kib"), values.get("memory_free_kib")
    used_bytes = None if total_kib is None or free_kib is None else max(0.0, total_kib - free_kib) * KIB
    return Load(_sum(values, _CPU), used_bytes, *(_sum(values, pattern) for pattern in _HOST_RATES))


def _vm_load(values: Mapping[str, float]) -> Load:
    """Return a VM's load from one row of measurements.

    `memory` is in bytes, but the guest tools' `memory_internal_free` is in KiB.
    """
    memory_bytes, free_kib = values.get("memory"), values.get("memory_internal_free", 0.0)
    used_bytes = None if memory_bytes is None else max(0.0, memory_bytes - free_kib * KIB)
    return Load(_sum(values, _CPU), used_bytes, *(_sum(values, pattern) for pattern in _VM_RATES))


def _sum(values: Mapping[str, float], pattern: re.Pattern[str]) -> float | None:
    found = [value for name, value in values.items() if pattern.fullmatch(name)]
    return sum(found) if found else None
