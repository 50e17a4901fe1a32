"""Tables of nftables as values, and how they are kept loaded.

Problem: rules change while packets flow, and someone else can flush them.

Idea: one transaction replaces the sets and chains that differ. What `nft` listed after the last load shows whether a table
was touched since; then all of its contents are replaced.

Rejected: deleting a table and adding it again. Its hooks would be replaced too, and a packet could pass the new hook before
the transaction and the old one after it, when each is empty.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import trio

from scheduler.libvirt.network.namespaces import Namespace

_SETS: Final = re.compile(r"^\t(set|map) (\S+) \{", re.MULTILINE)
_CHAINS: Final = re.compile(r"^\tchain (\S+) \{", re.MULTILINE)
_USED: Final = re.compile(r"@([\w-]+)(?!\S)")
"""A set in a rule. A raw payload, such as `@th,0,16`, is none."""
_COUNTS: Final = re.compile(r"\s*# count \d+")
"""Newer versions of nft list the number of elements in a set. Traffic changes it, so it is not compared."""


@dataclass(frozen=True, slots=True)
class Table:
    """`sets` has declarations from `named_set`, and `chains` has the lines of each chain by its name."""

    sets: Sequence[str]
    chains: Mapping[str, Sequence[str]]


def named_set(name: str, kind: str, elements: Iterable[str]) -> str:
    """A set, or a map if `kind` has a colon. `kind` is the line that begins with `type` or `typeof`."""
    unique, lines = dict.fromkeys(elements), [kind]
    if unique and "interval" not in kind:
        lines.append(f"size {len(unique)}")  # the kernel then takes a faster hash table, which cannot grow
    if unique:
        lines.append(f"elements = {{ {', '.join(unique)} }}")
    return f"{'map' if ':' in kind else 'set'} {name} {{ {'; '.join(lines)}; }}"


def hook(name: str, priority: int) -> str:
    """The first line of a base chain."""
    return f"type filter hook {name} priority {priority}; policy accept;"


def replacement(name: str, table: Table | None, listing: str, old: Table | None) -> str:
    """The script that turns what `listing` shows into `table`. `name` includes the family.

    `old` is what the kernel has, if that is known. Its sets and chains stay if they are equal, and use no set that goes.
    """
    if table is None:
        return f"add table {name}\ndelete table {name}\n"
    old = old or Table((), {})
    kept_sets = {each.split(" ", 2)[1] for each in set(old.sets) & set(table.sets)}
    kept_chains = {
        chain
        for chain, rules in table.chains.items()
        if old.chains.get(chain) == rules and kept_sets.issuperset(_USED.findall("\n".join(rules)))
    }
    chains = [each for each in _CHAINS.findall(listing) if each not in kept_chains]
    lines = [
        *(() if listing else (f"create table {name}",)),  # it fails if the table is there, and only the listing failed
        *(f"flush chain {name} {each}" for each in chains),
        *(f"delete {kind} {name} {each}" for kind, each in _SETS.findall(listing) if each not in kept_sets),
        *(f"delete chain {name} {each}" for each in chains if each not in table.chains),
        f"table {name} {{",
        *(each for each in table.sets if each.split(" ", 2)[1] not in kept_sets),
    ]
    for chain, rules in table.chains.items():
        if chain not in kept_chains:
            lines += [f"chain {chain} {{", *rules, "}"]
    return "\n".join([*lines, "}\n"])


class Loader:
    """Keeps some tables of one namespace."""

    def __init__(self, namespace: Namespace) -> None:
        self._namespace = namespace
        self._loaded: dict[str, tuple[Table | None, str]] = {}

    async def load(self, tables: Mapping[str, Table | None]) -> None:
        """Load those tables that differ from the kernel's.

        They are keyed by family and name. None removes a table. Raises ProgramFailed and OSError.
        """
        scripts = {}
        for name, table in tables.items():
            if table is None and self._loaded.get(name) == (None, ""):
                continue
            listing = await self._list(name)
            if table is None and not listing:
                self._loaded[name] = (None, "")
            elif self._loaded.get(name) != (table, listing):
                old, listed = self._loaded.pop(name, (None, ""))
                known = old if listed == listing else None
                scripts[name] = await trio.to_thread.run_sync(replacement, name, table, listing, known)
        if scripts:
            await self._namespace.nft("".join(scripts.values()))
        for name in scripts:
            if listing := await self._list(name):
                self._loaded[name] = (tables[name], listing)

    async def _list(self, name: str) -> str:
        """Return nft's listing of a table, without counts and the elements of sets. Empty if there is no such table."""
        listing = await self._namespace.run("nft", "--terse", "list", "table", *name.split(), check=False)
        return _COUNTS.sub("", listing)
