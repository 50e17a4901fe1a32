"""Measurements, as `/rrd_updates` gives them: memory as it is booked, the rest invented.

Names, units and the choice of archive follow xapi's `xcp-rrdd`. Rows come newest first, with a column for each measure of
the host and its VMs. Load is drawn from the time and the object's UUID, so the same question has the same answer.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Final, TypeAlias

import orjson

from scheduler.xensim.model import memory
from scheduler.xensim.model.database import Row
from scheduler.xensim.model.pool import Pool

Column: TypeAlias = Callable[[int], float]
"""A measure's value at a time."""

ARCHIVES: Final = {5: 120, 60: 120, 3600: 168, 86400: 366}
"""By the seconds in a row: how many rows are kept."""
STEPS_S: Final = tuple(ARCHIVES)
ROWS_MAX: Final = max(ARCHIVES.values())
DISK_BYTES_PER_S: Final = 4 << 20
NIC_BYTES_PER_S: Final = 1 << 20


def updates(pool: Pool, host: Row, query: Mapping[str, str]) -> tuple[bytes, str]:
    """Return the body and content type for a host's measurements from `start` on. A negative one counts back from now."""
    now, start = int(pool.clock()), _number(query.get("start", "0"), 0)
    start += now if start < 0 else 0
    step = _archive(now, start, _number(query.get("interval", "0"), 0))
    end = now // step * step
    times = range(end, start - 1, -step)[: ARCHIVES[step]]
    columns = dict(_host_columns(pool, host)) if query.get("host") == "true" else {}
    for vm in pool.database.all("VM", host["resident_VMs"]):
        if query.get("vm_uuid", vm.uuid) == vm.uuid:
            columns |= {f"vm:{vm.uuid}:{name}": column for name, column in _vm_columns(pool, vm)}
    rows = [(time, [f"{column(time):.15g}" for column in columns.values()]) for time in times]
    legend = [f"{query.get('cf', 'AVERAGE')}:{name}" for name in columns]
    meta = {"start": start // step * step + step, "step": step, "end": end, "rows": len(rows), "columns": len(legend)}
    if "json" in query:
        data = [{"t": time, "values": values} for time, values in rows]
        return orjson.dumps({"meta": {**meta, "legend": legend}, "data": data}), "application/json"
    return _xml(meta, legend, rows), "text/xml"


def _archive(now: int, start: int, interval: int) -> int:
    """The step of the finest archive that is coarse enough and reaches back to `start`, or else of the coarsest."""
    finest = STEPS_S[0]
    newest, wanted = now // finest * finest, interval // finest * finest
    return next((step for step in STEPS_S if step >= wanted and start > newest - step * ARCHIVES[step]), STEPS_S[-1])


def _number(text: str, otherwise: int) -> int:
    try:
        return int(text)
    except ValueError:
        return otherwise


def _host_columns(pool: Pool, host: Row) -> Iterator[tuple[str, Column]]:
    database = pool.database
    total_bytes = database.get("host_metrics", host["metrics"])["memory_total"]
    cpus = [_drawn(f"{host.uuid} cpu {number}", 0.5) for number in range(int(host["cpu_info"].get("cpu_count", 1)))]
    columns = {
        "memory_total_kib": _constant(total_bytes / 1024),
        "memory_free_kib": _constant(max(0, memory.free_bytes(pool, host)) / 1024),
        "loadavg": _drawn(f"{host.uuid} load", 0.5),
        "cpu_avg": lambda time: sum(cpu(time) for cpu in cpus) / len(cpus),
        **{f"cpu{number}": cpu for number, cpu in enumerate(cpus)},
    }
    devices = sorted({pif["device"] for pif in database.all("PIF", host["PIFs"]) if pif["physical"]})
    for way in ("rx", "tx"):
        nics = {f"pif_{each}_{way}": _drawn(f"{host.uuid} {each} {way}", 8 * NIC_BYTES_PER_S) for each in devices}
        columns |= {**nics, f"pif_aggr_{way}": partial(_sum, list(nics.values()))}
    for pbd in database.all("PBD", host["PBDs"]):
        sr = database.get("SR", pbd["SR"])
        if pbd["currently_attached"] and sr["content_type"] != "iso":
            for way in ("read", "write"):
                columns[f"{way}_{sr.uuid[:8]}"] = _drawn(f"{host.uuid} {sr.uuid} {way}", 4 * DISK_BYTES_PER_S)
    return ((f"host:{host.uuid}:{name}", column) for name, column in columns.items())


def _vm_columns(pool: Pool, vm: Row) -> Iterator[tuple[str, Column]]:
    database, busy = pool.database, vm["power_state"] == "Running"
    yield "memory", _constant(vm["memory_target"])
    if database.find("VM_guest_metrics", vm["guest_metrics"]) is not None:
        yield "memory_internal_free", _constant(vm["memory_target"] / 1024 * (0.3 + _share(vm.uuid) / 2))
    for number in range(vm["VCPUs_at_startup"]):
        yield f"cpu{number}", _drawn(f"{vm.uuid} cpu {number}", 0.5 * busy)
    for vbd in database.all("VBD", vm["VBDs"]):
        if vbd["currently_attached"] and not vbd["empty"]:
            for way in ("read", "write"):
                yield f"vbd_{vbd['device']}_{way}", _drawn(f"{vbd.uuid} {way}", DISK_BYTES_PER_S * busy)
    for vif in database.all("VIF", vm["VIFs"]):
        if vif["currently_attached"]:
            for way in ("rx", "tx"):
                yield f"vif_{vif['device']}_{way}", _drawn(f"{vif.uuid} {way}", NIC_BYTES_PER_S * busy)


def _constant(value: float) -> Column:
    return lambda time: value


def _sum(columns: list[Column], time: int) -> float:
    return sum(column(time) for column in columns)


def _drawn(name: str, top: float) -> Column:
    """Return invented measurements from 0 to `top`: a wave of twenty minutes, with noise."""
    phase = _share(name) * math.tau
    return lambda time: top * (0.3 + 0.3 * math.sin(phase + time * math.tau / 1200) + 0.4 * _share(f"{name}@{time}"))


def _share(text: str) -> float:
    """A number from 0 to 1 that depends on nothing else."""
    return int.from_bytes(hashlib.blake2b(text.encode(), digest_size=4).digest(), "big") / (1 << 32)


def _xml(meta: Mapping[str, int], legend: list[str], rows: list[tuple[int, list[str]]]) -> bytes:
    parts = ["<xport><meta>", *(f"<{name}>{value}</{name}>" for name, value in meta.items())]
    parts += ["<legend>", *(f"<entry>{entry}</entry>" for entry in legend), "</legend></meta><data>"]
    for time, values in rows:
        parts.append(f"<row><t>{time}</t>{''.join(f'<v>{value}</v>' for value in values)}</row>")
    parts.append("</data></xport>")
    return "".join(parts).encode()
