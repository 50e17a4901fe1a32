"""What a storage migration is told about disks and interfaces. Pure.

The rules are xapi's (`xapi_vm_migrate.ml`):

- `vdi_map` names every disk of the VM, also those that stay where they are, else VDI_NOT_IN_MAP;
- `vif_map` is empty inside a pool. To another pool it names a network for each interface, those of snapshots included,
  unless their address is that of one that is named;
- snapshots go along, their disks to where the disks go that they were taken of;
- a disk with changed block tracking does not leave its SR, else VDI_CBT_ENABLED. On a snapshot's disk nobody can switch
  it off (`xapi_vdi.ml`, `check_operation_error`).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from scheduler.drivers.hypervisor import Gone, Migration, MigrationTicket, Refused
from scheduler.xen.pool.cache import PoolCache
from scheduler.xen.pool.facts import attached_hosts, refs, text, uuid_of, vbds_of
from scheduler.xen.pool.tags import Record

OURS = "ringstead "
"""What the keys of a ticket begin with that are not the pool's."""


def there(ticket: MigrationTicket, kind: str, uuid: str) -> str:
    """The receiving pool's reference of an SR or network. Raises Gone."""
    ref = ticket.token.get(f"{OURS}{kind} {uuid}")
    if ref is None:
        raise Gone(f"{kind} {uuid} is not in the receiving pool")
    return ref


def snapshots_of(cache: PoolCache, vm: Record) -> Iterator[Record]:
    """A VM's snapshots, whoever took them."""
    for ref in refs(vm, "snapshots"):
        snapshot = cache.record("VM", ref)
        if snapshot is not None:
            yield snapshot


def disk_map(cache: PoolCache, vm: Record, wanted: Mapping[str, str], host: str) -> dict[str, str]:
    """Return, for each disk of a VM, the SR where it will be.

    That is as `wanted`; else where it is, if the receiving `host` (empty in another pool) reaches that; else beside
    those that move. Raises Refused.
    """
    found = dict(wanted)
    for _, vbd in vbds_of(cache, vm):
        vdi = cache.record("VDI", text(vbd, "VDI"))
        own = text(vdi, "SR")
        if text(vbd, "VDI") in found:
            continue
        if host and host in attached_hosts(cache, cache.record("SR", own) or {}):
            found[text(vbd, "VDI")] = own
        elif wanted:
            found[text(vbd, "VDI")] = next(iter(wanted.values()))
        else:
            raise Refused(f"disk {text(vdi, 'name_label')!r} ({text(vdi, 'uuid')}) has no storage at the destination")
    return found


def network_map(
    cache: PoolCache, vm: Record, migration: Migration, ticket: MigrationTicket, pool: str
) -> dict[str, str]:
    """Map each interface of a VM and its snapshots to its network in the receiving pool.

    Raises Refused, naming what it lacks.
    """
    mapped: dict[str, str] = {}
    addresses = set()
    for member in (vm, *snapshots_of(cache, vm)):
        for ref in refs(member, "VIFs"):
            vif = cache.record("VIF", ref)
            uuid = uuid_of(cache, "network", text(vif, "network"))
            if uuid in migration.networks:
                mapped[ref] = there(ticket, "network", migration.networks[uuid])
                addresses.add(text(vif, "MAC"))
            elif member is vm or text(vif, "MAC") not in addresses:
                name = text(cache.record("network", text(vif, "network")), "name_label")
                whose = "" if member is vm else f"; snapshot {text(member, 'name_label')!r} of the server is on it"
                raise Refused(f"pool {pool}: the receiving pool has no network {name!r} ({uuid}){whose}")
    return mapped


def tracked(cache: PoolCache, vm: Record, leaving: set[str], pool: str) -> list[str]:
    """The disks among those that leave their SRs that have changed block tracking. Raises Refused for a snapshot with it."""
    for snapshot in snapshots_of(cache, vm):
        for _, vbd in vbds_of(cache, snapshot):
            vdi = cache.record("VDI", text(vbd, "VDI")) or {}
            if vdi.get("cbt_enabled") is True and text(vdi, "snapshot_of") in leaving:
                raise Refused(
                    f"pool {pool}: snapshot {text(snapshot, 'name_label')!r} ({text(snapshot, 'uuid')}) has changed block"
                    f" tracking, as backup tools leave it, and no pool moves such a disk: delete that snapshot first",
                    "VDI_CBT_ENABLED",
                )
    return [ref for ref in leaving if (cache.record("VDI", ref) or {}).get("cbt_enabled") is True]
