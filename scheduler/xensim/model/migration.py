"""What a storage migration would do, checked before anything is made. Nothing changes here.

The rules are those of `xapi_vm_migrate.ml` (`assert_can_migrate`, `migrate_send'`):

- `vdi_map` names every disk of the VM that is no CD, also for a move inside a pool, where a disk stays if it is mapped to
  the SR that it lies on;
- snapshots go along. A disk of theirs that is not mapped goes where the disk goes that it is a snapshot of, else to the
  other pool's default SR;
- inside a pool `vif_map` is empty; to another pool every VIF is mapped, or has the MAC of one that is;
- a disk with changed block tracking does not leave its SR, one of a snapshot included.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from scheduler.xensim.model import memory
from scheduler.xensim.model.allowed import bad_power_state, refusal
from scheduler.xensim.model.database import Row
from scheduler.xensim.model.failure import Failure

if TYPE_CHECKING:
    from scheduler.xensim.model.pool import Pool


@dataclass(frozen=True, slots=True)
class MigrationPlan:
    """A checked storage migration."""

    target: Pool
    host: Row
    members: Sequence[Row]
    """The VM, then its snapshots."""
    moves: Mapping[str, tuple[Row, Row]]
    """By VDI reference, the VDI and the SR that it goes to; VDIs that stay are not in it."""
    networks: Mapping[str, str]
    """By VIF, the network on the other side."""
    keep_original: bool

    def crosses(self, pool: Pool) -> bool:
        """Whether the VM leaves its pool."""
        return self.target is not pool


def make_plan(
    pool: Pool,
    site: Any,
    vm: Row,
    dest: Mapping[str, str],
    vdi_map: Mapping[str, str],
    vif_map: Mapping[str, str],
    options: Mapping[str, str],
) -> MigrationPlan:
    """What a migration would do. Raises the Failure that says why it cannot."""
    target, host = _destination(site, dest)
    copy = options.get("copy") == "true"
    if copy and target is pool:
        raise Failure("OPERATION_NOT_ALLOWED", "Copy mode is disallowed on intra pool storage migration")
    if copy and vm["power_state"] != "Halted" and options.get("force") != "true":
        raise bad_power_state(vm, "Halted")
    own = list(disks_of(pool, vm))
    for vdi in own:
        if vdi.ref not in vdi_map:
            raise Failure("VDI_NOT_IN_MAP", vdi.ref)
        if vdi["on_boot"] == "reset":
            raise Failure("VDI_ON_BOOT_MODE_INCOMPATIBLE_WITH_OPERATION")
    for reference in vdi_map:
        pool.database.get("VDI", reference)
    members = [vm] if copy else [vm, *pool.database.all("VM", vm["snapshots"])]
    moves = {}
    for vdi, sr in _places(pool, target, host, members, vdi_map):
        if target is pool and sr.ref == vdi["SR"]:
            continue
        if vdi["cbt_enabled"]:
            raise Failure("VDI_CBT_ENABLED", vdi.ref)
        if refused := refusal(pool, vdi, "mirror"):
            raise refused
        moves[vdi.ref] = (vdi, sr)
    for vdi in own:
        sr = target.database.get("SR", vdi_map[vdi.ref])
        if not memory.sees_sr(target, host, sr):
            raise Failure("VM_REQUIRES_SR", vm.ref, sr.ref)
    networks = _networks(pool, target, host, members, vif_map)
    return MigrationPlan(target, host, members, moves, networks, copy)


def disks_of(pool: Pool, vm: Row) -> Iterator[Row]:
    """The VDIs of a VM's VBDs that are no CDs."""
    for vbd, vdi in memory.disks_of(pool, vm):
        if vbd["type"] != "CD":
            yield vdi


def _destination(site: Any, dest: Mapping[str, str]) -> tuple[Pool, Row]:
    for key in ("host", "session_id", "master", "SM", "xenops"):
        if key not in dest:
            raise Failure("INVALID_VALUE", f"dest:{key}", "")
    target: Pool | None = site.pool_of_session(dest["session_id"])
    if target is None:
        raise Failure("SESSION_INVALID", dest["session_id"])
    host = target.database.get("host", dest["host"])
    target.reach(host)
    if not host["enabled"]:
        raise Failure("HOST_DISABLED", host.ref)
    return target, host


def _places(
    pool: Pool, target: Pool, host: Row, members: Sequence[Row], vdi_map: Mapping[str, str]
) -> Iterator[tuple[Row, Row]]:
    """Each VDI that belongs to the VM or its snapshots, and the SR where it will be."""
    for member in members:
        for vdi in disks_of(pool, member):
            mapped = vdi_map.get(vdi.ref) or vdi_map.get(vdi["snapshot_of"])
            yield vdi, target.database.get("SR", mapped or _default_sr(target, vdi))
        image = pool.database.find("VDI", member["suspend_VDI"])
        if image is None:
            continue
        here = pool.database.get("SR", image["SR"])
        if target is pool and memory.sees_sr(pool, host, here):
            yield image, here
        else:
            wish = target.database.find("SR", target.row["suspend_image_SR"]) or target.database.get(
                "SR", host["suspend_image_sr"]
            )
            yield image, wish


def _default_sr(target: Pool, vdi: Row) -> str:
    if target.database.find("SR", target.row["default_SR"]) is None:
        raise Failure("VDI_NOT_IN_MAP", vdi.ref)
    return str(target.row["default_SR"])


def _networks(
    pool: Pool, target: Pool, host: Row, members: Sequence[Row], vif_map: Mapping[str, str]
) -> dict[str, str]:
    database = pool.database
    if target is pool:
        if vif_map:
            raise Failure(
                "OPERATION_NOT_ALLOWED",
                "VIF mapping is not allowed for intra-pool migration - all VIFs must be on the same network",
            )
        for vif in database.all("VIF", members[0]["VIFs"]):
            _assert_seen(pool, host, members[0], database.get("network", vif["network"]))
        return {}
    by_mac = {database.get("VIF", ref)["MAC"]: network for ref, network in vif_map.items()}
    networks = {}
    for member in members:
        for vif in database.all("VIF", member["VIFs"]):
            reference = vif_map.get(vif.ref) or by_mac.get(vif["MAC"])
            if reference is None:
                raise Failure("VIF_NOT_IN_MAP", vif.ref)
            network = target.database.get("network", reference)
            _assert_seen(target, host, member, network)
            networks[vif.ref] = network.ref
    return networks


def _assert_seen(target: Pool, host: Row, vm: Row, network: Row) -> None:
    if not memory.sees_network(target, host, network):
        raise Failure("VM_REQUIRES_NETWORK", vm.ref, network.ref)
