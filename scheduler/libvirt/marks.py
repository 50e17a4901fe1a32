"""The marks of tasks as hosts keep them, and what they add up to. Pure.

Problem: a pool must witness each stage of a destructive task (docs/decisions/pools-witness-tasks.md), and libvirt hosts
share no record. A host that was silent comes back with marks that were replaced long ago, and those would hold good tasks.

Idea: several hosts get every mark, and the pool has the marks of any host that answers. A replaced mark stays as a
tombstone until all hosts that it was sent to have the tombstone too. So a dead host costs a few tombstones, not one a task.

Invariant: a mark is hidden only by a write that has added its successor on the same host, or after the successor is stored.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class MarkEntry:
    """One mark on one host. `witnesses` are the names of the hosts that may show it."""

    text: str
    witnesses: tuple[str, ...]
    replaced: bool = False


@dataclass(frozen=True, slots=True)
class Change:
    """What each host is to do, in one write."""

    put: tuple[MarkEntry, ...]
    forget: tuple[str, ...]


def current(seen: Mapping[str, Sequence[MarkEntry]]) -> list[str]:
    """The pool's marks, from the entries of the hosts that answer."""
    entries = [entry for each in seen.values() for entry in each]
    return sorted({entry.text for entry in entries} - {entry.text for entry in entries if entry.replaced})


def plan(
    seen: Mapping[str, Sequence[MarkEntry]],
    silent: Collection[str],
    mark: str,
    replaced: Collection[str],
    targets: Iterable[str] | None = None,
) -> Change:
    """Add `mark`, replace others, pass tombstones on, and forget those that have done their work.

    `targets` are the hosts that are to get the mark, if not all of `seen`.
    """
    by_text: dict[str, list[MarkEntry]] = {mark: [MarkEntry(mark, tuple(seen if targets is None else targets))]}
    for entry in (entry for each in seen.values() for entry in each):
        by_text.setdefault(entry.text, []).append(entry)
    put, forget = [], []
    for text, entries in sorted(by_text.items()):
        tombstones = [set(entry.witnesses) for entry in entries if entry.replaced]
        witnesses = {name for entry in entries if not entry.replaced for name in entry.witnesses}
        witnesses |= set.intersection(*tombstones) if tombstones else set()
        if text == mark and text not in replaced:
            put.append(MarkEntry(text, tuple(sorted(witnesses))))
        elif text in replaced or tombstones:
            showing = {name for name, each in seen.items() if text in current({name: each})}
            if waiting := showing | witnesses.intersection(silent):
                put.append(MarkEntry(text, tuple(sorted(waiting)), replaced=True))
            else:
                forget.append(text)
    return Change(tuple(put), tuple(forget))


def limited_to(change: Change, entries: Iterable[MarkEntry]) -> Change:
    """The change for a host that keeps its entries up to date, but gets no new ones."""
    texts = {entry.text for entry in entries}
    return Change(tuple(entry for entry in change.put if entry.text in texts), change.forget)


def applied(entries: Iterable[MarkEntry], change: Change) -> tuple[MarkEntry, ...]:
    kept = {entry.text: entry for entry in entries if not (entry.replaced and entry.text in change.forget)}
    return tuple((kept | {entry.text: entry for entry in change.put}).values())
