"""Server diagnostics. Ringstead measures sums, so each list of details has one entry for all devices of its kind."""

from __future__ import annotations

from ringstead.api.compute.servers import find_server
from ringstead.api.compute.versions import PREFIX, at_least
from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.routes import Routes, Rule
from scheduler.drivers.metrics import Load
from scheduler.lifecycle.metrics.history import Totals
from scheduler.networks.operations.status import ServerStatus
from scheduler.requests.servers import ShowServer
from scheduler.requests.stats import ShowServerStats

routes = Routes(PREFIX + "/servers/{server}/diagnostics")


def _whole(value: float | None, factor: float = 1) -> int | None:
    return None if value is None else round(value * factor)


@routes.get("", Rule.READER)
async def _show(call: Call) -> Json:
    server = await find_server(call)
    record = server.record
    stats, _ = await call.ask(ShowServerStats(record.id, record.project))
    if stats.state not in ("active", "paused"):
        raise ApiError(409, f"server {record.name} is {stats.state}; only a running server has diagnostics")
    load, totals = stats.load or Load(), stats.totals or Totals()
    cpu = {"time": _whole(totals.cpu_s, 1e9), "utilisation": _whole(load.cpus, 100 / stats.vcpus)}
    disk = {"read_bytes": _whole(totals.read_bytes), "write_bytes": _whole(totals.written_bytes)}
    nic = {
        "rx_octets": _whole(totals.received_bytes),
        "tx_octets": _whole(totals.sent_bytes),
        "rx_rate": _whole(load.received_bytes_per_s),
        "tx_rate": _whole(load.sent_bytes_per_s),
    }
    memory = {"maximum": record.memory_mib, "used": _whole(load.memory_bytes, 2**-20)}
    if not at_least(call, 48):  # before, each driver had keys of its own
        groups = {"cpu": cpu, "disk": disk, "nic": nic, "memory": memory}
        return {f"{group}_{name}": value for group, values in groups.items() for name, value in values.items()}
    status = (await call.ask(ShowServer(record.id, record.project)))[0].status or ServerStatus()
    uncounted = [f"{way}_{what}" for way in ("rx", "tx") for what in ("packets", "errors", "drop")]
    return {
        "state": "paused" if stats.state == "paused" else "running",
        "driver": server.traits.driver,
        "hypervisor": {"emulation": "qemu"}.get(server.traits.hypervisor, server.traits.hypervisor),
        "hypervisor_os": None,
        "uptime": status.uptime_s,
        "config_drive": server.config_drive,
        "num_cpus": stats.vcpus,
        "num_disks": len(status.disks),
        "num_nics": len(status.cards),
        "memory_details": memory,
        "cpu_details": [{"id": None, **cpu}],
        "disk_details": [{**disk, **dict.fromkeys(("read_requests", "write_requests", "errors_count"))}],
        "nic_details": [{"mac_address": None, **nic, **dict.fromkeys(uncounted)}] if status.cards else [],
    }
