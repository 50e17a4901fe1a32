"""Which master key the hosts wrap their disks' keys with. Pure.

Problem: a host that lacks a disk's master key cannot serve it. Keys reach the hosts at different times, some by hand. And a
restored keyring, or a controller with old key files, can take an earlier key for the one in force.

Idea: the choice starts from what the hosts were last told, and moves only forwards.

Invariants:
- A key replaces another only after every host of the ring has reported it. A silent host is judged by its last report.
- The first key waits only for the hosts that answer, because no disk is created without it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass

from scheduler.drivers.replication import COPY_KEYS, MasterKeyIds
from scheduler.libvirt.view import Seen, View


@dataclass(frozen=True, slots=True)
class Wrapping:
    """The master key for the ring's configuration."""

    master_id: str
    """Empty if each host is to keep the one that it has."""
    awaited_id: str = ""
    """The key that would be chosen if all hosts had it."""
    lacking: tuple[Seen, ...] = ()
    """The hosts that hold it up."""


def choose_wrapping(keys: MasterKeyIds, told: Collection[str], hosts: Iterable[Seen]) -> Wrapping:
    """Choose the master key. `told` has those of the hosts' configurations, and `hosts` all hosts of the ring."""
    places = {key: (row, column) for row, ids in enumerate(keys.rows) for column, key in enumerate(ids)}
    if unknown := set(told) - places.keys():  # this controller's key files are behind
        return Wrapping(unknown.pop() if len(unknown) == 1 else "")
    present = max(told, key=places.__getitem__, default="")
    if not keys.in_force:
        return Wrapping(present)
    rows, columns = zip(*(places[key] for key in (keys.in_force, *told)), strict=True)
    wanted = keys.rows[max(rows)][max(columns)]
    if wanted == present:
        return Wrapping(present)
    counted = [seen for seen in hosts if present or not seen.problem]
    if lacking := tuple(seen for seen in counted if wanted not in seen.report.master_ids):
        return Wrapping(present, wanted, lacking)
    return Wrapping(wanted)


def wrapping_problems(view: View, keys: MasterKeyIds, wrapping: Wrapping, *, encrypts: bool) -> Iterator[str]:
    """Say what keeps disks from getting the master key in force. A ring that encrypts nothing has no such problem."""
    if not encrypts and not view.wrapped_counts:
        return
    if keys.problem and not wrapping.master_id:
        yield f"no encrypted disk can be created: the master key in force is unknown ({keys.problem})"
    effect = "disks keep an earlier master key" if wrapping.master_id else "no encrypted disk can be created"
    # A host's report shows a new key up to a minute after the host has got it.
    copy_keys = f"wait a minute after a rotation; if this lasts, {COPY_KEYS}" if wrapping.master_id else COPY_KEYS
    for seen in wrapping.lacking:
        name = seen.report.host.name
        remedy = "bring it back, or remove it from the cluster" if seen.problem else copy_keys
        yield f"{effect} until host {name} has master key {wrapping.awaited_id}: {remedy}"
    if wrapping.master_id and view.wrapped_counts.keys() - {wrapping.master_id}:
        yield "some disks' keys are still wrapped by an earlier master key: each needs a majority of its copies"
    for host, seen in view.hosts.items():
        is_named = not seen.report.ring_config or seen.problem or host in view.keyless
        if not is_named and seen.report.knows_checksums:
            for key in sorted(view.needed_master_ids.difference(seen.report.master_ids)):
                yield f"host {seen.report.host.name} lacks master key {key}, which disks need: {COPY_KEYS}"
