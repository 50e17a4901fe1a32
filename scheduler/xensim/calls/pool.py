"""Messages about the pool as a whole."""

from __future__ import annotations

from scheduler.xensim.model.database import Row
from scheduler.xensim.model.failure import Failure
from scheduler.xensim.model.messages import message
from scheduler.xensim.model.pool import Call


@message("pool.sync_database() -> void")
def sync_database(call: Call) -> None:
    """Write the records to all hosts, which is done anyhow."""


@message("pool.designate_new_master(host: host ref) -> void")
def designate_new_master(call: Call, host: Row) -> None:
    """Make another host answer for the pool from now on. Sessions end with the old one."""
    call.pool.reach(host)
    if host is call.pool.master:
        return
    call.pool.promote(host)


@message("pool.recover_slaves() -> host ref set")
def recover_slaves(call: Call) -> list[Row]:
    """The hosts that were told of a new master: they all know."""
    return [host for host in call.database.rows("host") if host is not call.pool.master]


@message("pool.get_license_state(self: pool ref) -> (string -> string) map")
def get_license_state(call: Call, pool: Row) -> dict[str, str]:
    """Return a fixed answer: nothing here is licensed."""
    return {"edition": "xcp-ng", "expiry": "never"}


@message("pool.certificate_list() -> string set")
def certificate_list(call: Call) -> list[str]:
    """Return an empty list: no certificate was installed."""
    return []


@message("pool.ha_failover_plan_exists(n: int) -> bool", asynchronous=False)
def ha_failover_plan_exists(call: Call, count: int) -> bool:
    """Raise Failure HA_NOT_ENABLED: high availability is not served."""
    raise Failure("HA_NOT_ENABLED")


@message(
    "pool.get_guest_secureboot_readiness(self: pool ref) -> enum pool_guest_secureboot_readiness", asynchronous=False
)
def get_guest_secureboot_readiness(call: Call, pool: Row) -> str:
    """Answer `ready`, unless the pool's `other_config` has `sim:no-uefi-certificates`."""
    return "not_ready" if "sim:no-uefi-certificates" in pool["other_config"] else "ready"
