"""Changed block tracking, and the networks over which NBD is served (`xapi_vdi.ml`, `xapi_network.ml`).

Simulated guests have no write path to log, so two snapshots are compared byte by byte; one whose data were destroyed keeps
its file for that, and no message reads it. As in a pool, snapshots can be compared only if tracking was on all the time
between them: each period has an id in `sm_config`, which snapshots inherit.
"""

from __future__ import annotations

import base64
from typing import Any, Final

from scheduler.xensim.model import storage
from scheduler.xensim.model.allowed import attached
from scheduler.xensim.model.database import Row
from scheduler.xensim.model.failure import Failure
from scheduler.xensim.model.jobs import Steps
from scheduler.xensim.model.messages import message
from scheduler.xensim.model.pool import Call

BLOCK_BYTES: Final = 64 << 10
DATA_DESTROY_WAIT_S: Final = 4
_PERIOD: Final = "xensim-cbt-period"


@message("VDI.enable_cbt(self: VDI ref) -> void")
def enable_cbt(call: Call, vdi: Row) -> None:
    """Note from now on which blocks of a disk change, as backup tools want it."""
    with call.doing(vdi, "enable_cbt"):
        if not vdi["cbt_enabled"]:
            call.database.set(vdi, cbt_enabled=True, sm_config={**vdi["sm_config"], _PERIOD: call.pool.new_uuid()})


@message("VDI.disable_cbt(self: VDI ref) -> void")
def disable_cbt(call: Call, vdi: Row) -> None:
    """Forget which blocks changed, and note it no more."""
    with call.doing(vdi, "disable_cbt"):
        call.database.set(vdi, cbt_enabled=False)


@message("VDI.list_changed_blocks(vdi_from: VDI ref, vdi_to: VDI ref) -> string")
def list_changed_blocks(call: Call, older: Row, newer: Row) -> str:
    """A bit for each 64 KiB, in base64."""
    with call.doing(newer, "list_changed_blocks"):
        periods = {vdi["sm_config"].get(_PERIOD) if vdi["cbt_enabled"] else None for vdi in (older, newer)}
        if older is newer or None in periods or len(periods) > 1:
            raise Failure("SR_BACKEND_FAILURE_460", "", "Failed to calculate changed blocks for given VDIs.", "")
        disks, keys = call.pool.disks, (storage.key_of(older), storage.key_of(newer))
        count = newer["virtual_size"] // BLOCK_BYTES
        extents = [extent for key in keys for extent in disks.extents(key)]
        written = {
            at for start, end in extents for at in range(start // BLOCK_BYTES, min(count, -(-end // BLOCK_BYTES)))
        }
        bitmap = bytearray(count // 8)
        with disks.open(keys[0]) as before, disks.open(keys[1]) as after:
            for index in written:
                if before.read(index * BLOCK_BYTES, BLOCK_BYTES) != after.read(index * BLOCK_BYTES, BLOCK_BYTES):
                    bitmap[index // 8] |= 0x80 >> index % 8
    return base64.b64encode(bitmap).decode()


@message("VDI.data_destroy(self: VDI ref) -> void")
def data_destroy(call: Call, vdi: Row) -> Steps:
    """Free a snapshot's space, and keep what `list_changed_blocks` needs. It waits briefly for a disk that is plugged."""
    for _ in range(DATA_DESTROY_WAIT_S):
        if attached(call.pool, vdi):
            yield from call.spend(1.0)
    call.database.get("VDI", vdi.ref)  # it may have been destroyed meanwhile
    with call.doing(vdi, "data_destroy"):
        storage.adjust(call.pool, call.database.get("SR", vdi["SR"]), 0, -vdi["physical_utilisation"])
        call.database.set(vdi, type="cbt_metadata", physical_utilisation=0)


@message("VDI.get_nbd_info(self: VDI ref) -> vdi_nbd_server_info record set", asynchronous=False)
def get_nbd_info(call: Call, vdi: Row) -> list[dict[str, Any]]:
    """The hosts that reach the disk and are on a network for NBD."""
    if vdi["type"] == "cbt_metadata":
        raise Failure("VDI_INCOMPATIBLE_TYPE", vdi.ref, "cbt_metadata")
    pool, database = call.pool, call.database
    serving = {pif["host"] for pif in database.rows("PIF") if database.get("network", pif["network"])["purpose"]}
    assert call.session is not None
    export = f"/{vdi.uuid}?session_id={call.session.ref}"
    return [
        {"exportname": export, **pool.nbd_servers[host.ref]()}
        for host in storage.hosts_of(pool, database.get("SR", vdi["SR"]))
        if host.ref in serving and host.ref in pool.nbd_servers
    ]


@message("network.add_purpose(self: network ref, value: enum network_purpose) -> void")
def add_purpose(call: Call, network: Row, value: str) -> None:
    """Serve NBD on it. A pool does so either with TLS or without."""
    for other in call.database.rows("network"):
        for purpose in other["purpose"]:
            if purpose != value:
                raise Failure("NETWORK_INCOMPATIBLE_PURPOSES", value, purpose)
    call.database.set(network, purpose=(value,))


@message("network.remove_purpose(self: network ref, value: enum network_purpose) -> void")
def remove_purpose(call: Call, network: Row, value: str) -> None:
    call.database.set(network, purpose=tuple(each for each in network["purpose"] if each != value))
