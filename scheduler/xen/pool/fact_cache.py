"""The facts of a pool's VMs and disks, kept from one inventory to the next.

Problem: an inventory is taken every few seconds, and in a busy pool something has always changed. Computing all facts anew
would make each build cost more with every server that exists.

Idea: events replace records and never change them. So facts stay true while the records that they were read from are the
same, which is quick to check. Hosts, SRs and networks change with every build, so only their UUIDs and names are compared.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Generic, TypeVar

from scheduler.xapi_records import Record, refs, text
from scheduler.xen.pool.ownership import Owned
from scheduler.xen.pool.picture import Picture

Facts = TypeVar("Facts")


class FactCache(Generic[Facts]):
    """For one class of objects. `sources` must list every other record that `compute` reads more of than UUID and name."""

    def __init__(
        self,
        compute: Callable[[Picture, Record, str, str], Facts],
        sources: Callable[[Picture, Record], object] = lambda _picture, _record: None,
    ) -> None:
        self._compute = compute
        self._sources = sources
        self._names: object = None
        self._kept: dict[str, tuple[object, Facts]] = {}

    def facts(self, picture: Picture, cluster: str, records: Mapping[str, Record]) -> tuple[Facts, ...]:
        """The facts of these records. Those of all others are forgotten."""
        names = cluster, _names(picture)
        earlier = self._kept if names == self._names else {}
        claims = picture.claims if isinstance(picture, Owned) else {}
        self._names, self._kept = names, {}
        for ref, record in records.items():
            sources, kept = (record, claims.get(ref), self._sources(picture, record)), earlier.get(ref)
            facts = kept[1] if kept and kept[0] == sources else self._compute(picture, record, cluster, ref)
            self._kept[ref] = sources, facts
        return tuple(facts for _, facts in self._kept.values())


def vm_sources(picture: Picture, vm: Record) -> object:
    """The records that `facts.vm_facts` reads beside the VM's own."""
    vbds = list(map(picture.table("VBD").get, refs(vm, "VBDs")))
    vdis = [picture.record("VDI", text(vbd, "VDI")) for vbd in vbds]
    vifs = list(map(picture.table("VIF").get, refs(vm, "VIFs")))
    return vbds, vdis, vifs, picture.record("VM_guest_metrics", text(vm, "guest_metrics"))


def _names(picture: Picture) -> object:
    return [
        (ref, record.get("uuid"), record.get("name_label"))
        for name in ("pool", "host", "SR", "network")
        for ref, record in picture.table(name).items()
    ]
