"""The records of installers: what each has said, which machine it claims to be, and the order that waits for it.

They are in the database because a call can reach any controller. A task puts an order there, and a call picks it up.

Invariants:
- An order leaves only in the reply to the secret of its key, and a join token only to the boot that it was made for.
- Calls of strangers take bounded room, and push out no installer that is running or has an order.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from sqlalchemy import Connection

from ringstead_common.control_characters import replace_unprintable
from scheduler.formats import installer_protocol as protocol
from scheduler.formats.installer_protocol import Call, Caller, Inventory, Order
from scheduler.metal.recognition import bounded, owner_of
from scheduler.records import store
from scheduler.records.infrastructure.machines import InstallerRecord, InstallerStatus, MachinePortRecord, MachineRecord
from scheduler.records.secrets import PoolSecrets
from scheduler.transactions.operations import WrongStateForThis

RECORD_S: Final = 8.0
"""How often a call without news is recorded."""
RUNNING_S: Final = 30.0
"""An installer counts as running for this long after its last recorded call."""
KEPT_S: Final = 86400.0
INSTALLERS_MAX: Final = 500
DISMISSAL: Final = "unwanted/leave"
"""The id of the order that sends a machine on to its own system."""
_FIRST_BOOT: Final = "\n--- the first boot of its system ---\n"


def is_running(installer: InstallerRecord, now_s: float) -> bool:
    """Tell whether the installer's ramdisk has called lately, and has not been told to end."""
    is_ramdisk = installer.status.caller is Caller.RAMDISK
    has_called = abs(now_s - installer.seen_s) < RUNNING_S
    has_left = installer.status.report.order_id.endswith("/leave")
    return is_ramdisk and has_called and not has_left


@dataclass(frozen=True)
class Fleet:
    """All machines and running installers, as one transaction saw them.

    macs        the id of each known MAC's machine
    claimants   the running installers by the id of the machine that they claim to be; newcomers under ""
    """

    machines: list[MachineRecord]
    macs: Mapping[str, str]
    claimants: Mapping[str, list[InstallerRecord]]

    @classmethod
    def read(cls, connection: Connection, now_s: float) -> Fleet:
        """Read all machines and their MACs, and assign each running installer to its machine."""
        machines = store.all_of(connection, MachineRecord)
        macs = {port.mac: port.machine_id for port in store.all_of(connection, MachinePortRecord)}
        approved = {machine.approved_key: machine.id for machine in machines}
        claimants: dict[str, list[InstallerRecord]] = {}
        for installer in store.all_of(connection, InstallerRecord):
            if is_running(installer, now_s):
                owner = approved.get(installer.id) or owner_of(installer.status.inventory, machines, macs)
                claimants.setdefault(owner, []).append(installer)
        return cls(machines, macs, claimants)

    def installer_of(self, machine: MachineRecord) -> InstallerRecord | None:
        """Return the installer that runs on a machine: the approved one, or else the only one that claims it.

        An installer that was not heard since another began has ended.
        """
        claimants = self.claimants.get(machine.id, [])
        if not claimants:
            return None
        last_start_s = max(each.created_s for each in claimants)
        alive = [each for each in claimants if last_start_s <= each.seen_s + RECORD_S]
        approved = [each for each in alive if each.id == machine.approved_key]
        candidates = approved or alive
        return candidates[0] if len(candidates) == 1 else None


def record_call(connection: Connection, call: Call, now_s: float) -> InstallerRecord | None:
    """Store what an installer has said, and return its record, which its first call creates.

    A call without news is stored only every RECORD_S. Returns None for the system of an installation that is forgotten.
    Raises WrongStateForThis if there are too many installers.
    """
    key = protocol.key_of(call.secret)
    before = store.find(connection, InstallerRecord, key, lock=True)
    if before is None and call.caller is not Caller.RAMDISK:
        return None
    earlier_inventory = before.status.inventory if before else Inventory()
    status = InstallerStatus(
        caller=call.caller,
        boot_id="".join(filter(str.isalnum, call.boot_id[:64])),
        inventory=bounded(call.inventory) or earlier_inventory,
        report=bounded(call.report),
    )
    log_lines = call.log[-protocol.LOG_CHARACTERS_MAX :].splitlines()
    log = "\n".join(replace_unprintable(line, " ") for line in log_lines)
    if before is None:
        _make_room(connection, now_s)
        record = InstallerRecord(key, status, now_s, now_s, log=log)
        store.add(connection, record)
        return record
    if call.caller is not Caller.RAMDISK:  # the ramdisk's log stays
        ramdisk_log = before.log.partition(_FIRST_BOOT)[0]
        log = ramdisk_log[-protocol.LOG_CHARACTERS_MAX :] + _FIRST_BOOT + log
    if 0 <= now_s - before.seen_s < RECORD_S and status == before.status:
        return before
    changes: dict[str, Any] = {
        # If a wrong clock left its start in the future, it would count as newer than every later installer.
        "created_s": min(before.created_s, now_s),
        "seen_s": now_s,
        "status": status,
        "call_count": before.call_count + 1,
        "log": log,
    }
    store.change(connection, InstallerRecord, key, **changes)
    return replace(before, **changes)


def _make_room(connection: Connection, now_s: float) -> None:
    """Delete the records of old installers, so that one more fits. Raises WrongStateForThis if too many are in use."""
    known = sorted(store.all_of(connection, InstallerRecord), key=lambda each: each.seen_s)
    count = len(known)
    for each in known:
        is_old = now_s - each.seen_s > KEPT_S
        must_yield = count >= INSTALLERS_MAX and not is_running(each, now_s)
        has_work = each.order_id not in ("", DISMISSAL)
        if (is_old or must_yield) and not has_work:
            count -= store.remove(connection, InstallerRecord, each.id)
    if count >= INSTALLERS_MAX:
        raise WrongStateForThis(f"{INSTALLERS_MAX} installers are running already")


def note_ended(connection: Connection, installer: InstallerRecord) -> None:
    """Make an installer no longer count as running, so that a command which is repeated at once starts another."""
    store.change(connection, InstallerRecord, installer.id, seen_s=installer.seen_s - RUNNING_S)


def give_order(connection: Connection, secrets: PoolSecrets, key: str, order: Order) -> None:
    """Store an order, encrypted, for the installer with this key. The reply to its next call carries it."""
    sealed = secrets.seal_json(f"order of {key}", protocol.encode(order))
    store.change(connection, InstallerRecord, key, order_id=order.id, sealed_order=sealed)


def withdraw_order(connection: Connection, key: str) -> None:
    """Remove an installer's order. It stops working on it after its next call."""
    store.change(connection, InstallerRecord, key, order_id="", sealed_order=None)


def order_for(secrets: PoolSecrets, installer: InstallerRecord, call: Call) -> Order | None:
    """Return the installer's stored order, if this caller may have it.

    An order to join goes only to the boot of the installed system that it was made for. Others go only to the ramdisk.
    """
    if installer.sealed_order is None or call.caller is Caller.NODE:
        return None
    plain = secrets.open_json(f"order of {installer.id}", installer.sealed_order)
    order = protocol.decode(Order, plain)
    if order.join is None:
        return order if call.caller is Caller.RAMDISK else None
    is_for_this_boot = order.id.endswith(f"/{installer.status.boot_id}")
    return order if call.caller is Caller.SYSTEM and is_for_this_boot else None
