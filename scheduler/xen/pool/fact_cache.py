"""The facts of a pool's VMs and disks, kept from one inventory to the next.

Problem: an inventory is taken every few seconds, and in a busy pool something has always changed. Computing all facts anew
would make each build cost more with every server that exists.

Idea: events replace records and never change them. So facts stay true while the records that they were read from are the
same, which is quick to check. Hosts, SRs and networks change with every build, so only their UUIDs and names are compared.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Generic, TypeVar

from scheduler.formats.xapi_records import Record, refs, text
from scheduler.xen.pool.cache import PoolCache
from scheduler.xen.pool.ownership import Owned

Facts = TypeVar("Facts")


class FactCache(Generic[Facts]):
    """A cache for one class. `sources` must list every other record that `compute` reads more of than UUID and name."""

    def __init__(
        self,
        compute: Callable[[PoolCache, Record, str, str], Facts],
        sources: Callable[[PoolCache, Record], object] = lambda _cache, _record: None,
    ) -> None:
        self._compute = compute
        self._sources = sources
        self._names: object = None
        self._kept: dict[str, tuple[object, Facts]] = {}

    def facts(self, cache: PoolCache, cluster: str, records: Mapping[str, Record]) -> tuple[Facts, ...]:
        """The facts of these records. Those of all others are forgotten."""
        names = cluster, _names(cache)
        earlier = self._kept if names == self._names else {}
        claims = cache.claims if isinstance(cache, Owned) else {}
        self._names = names
        self._kept = {}
        for ref, record in records.items():
            sources, kept = (record, claims.get(ref), self._sources(cache, record)), earlier.get(ref)
            facts = kept[1] if kept and kept[0] == sources else self._compute(cache, record, cluster, ref)
            self._kept[ref] = sources, facts
        return tuple(facts for _, facts in self._kept.values())


def vm_sources(cache: PoolCache, vm: Record) -> object:
    """The records that `facts.vm_facts` reads beside the VM's own."""
    vbds = list(map(cache.table("VBD").get, refs(vm, "VBDs")))
    vdis = [cache.record("VDI", text(vbd, "VDI")) for vbd in vbds]
    vifs = list(map(cache.table("VIF").get, refs(vm, "VIFs")))
    return vbds, vdis, vifs, cache.record("VM_guest_metrics", text(vm, "guest_metrics"))


def _names(cache: PoolCache) -> object:
    return [
        (ref, record.get("uuid"), record.get("name_label"))
        for name in ("pool", "host", "SR", "network")
        for ref, record in cache.table(name).items()
    ]
