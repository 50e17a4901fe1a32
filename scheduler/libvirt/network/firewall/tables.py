"""Tables of nftables as values, and how they are kept loaded.

Problem: rules change while packets flow, and someone else can flush them.

Idea: one transaction replaces the contents of each table that differs. What `nft` listed after the last load shows whether
a table was touched since.

Rejected: deleting a table and adding it again. Its hooks would be replaced too, and a packet could pass the new hook before
the transaction and the old one after it, when each is empty.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from scheduler.libvirt.network.namespaces import Namespace

_DECLARED: Final = re.compile(r"^\t(set|map|chain) (\S+) \{", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Table:
    """`sets` has declarations from `named_set`, and `chains` has the lines of each chain by its name."""

    sets: Sequence[str]
    chains: Mapping[str, Sequence[str]]


def named_set(name: str, kind: str, elements: Iterable[str]) -> str:
    """A set, or a map if `kind` has a colon. `kind` is the line that begins with `type` or `typeof`."""
    listed = ", ".join(dict.fromkeys(elements))
    return f"{'map' if ':' in kind else 'set'} {name} {{ {kind}; {f'elements = {{ {listed} }}; ' if listed else ''}}}"


def hook(name: str, priority: int) -> str:
    """The first line of a base chain."""
    return f"type filter hook {name} priority {priority}; policy accept;"


def replacement(name: str, table: Table | None, listing: str) -> str:
    """The script that turns what `listing` shows into `table`. `name` includes the family."""
    if table is None:
        return f"add table {name}\ndelete table {name}\n"
    present = _DECLARED.findall(listing)
    lines = [
        f"add table {name}",
        f"flush table {name}",
        *(f"delete {kind} {name} {each}" for kind, each in present if kind != "chain"),
        *(f"delete chain {name} {each}" for kind, each in present if kind == "chain" and each not in table.chains),
        f"table {name} {{",
        *table.sets,
        *(line for chain, rules in table.chains.items() for line in (f"chain {chain} {{", *rules, "}")),
        "}\n",
    ]
    return "\n".join(lines)


class Loader:
    """Keeps some tables of one namespace."""

    def __init__(self, namespace: Namespace) -> None:
        self._namespace = namespace
        self._loaded: dict[str, tuple[Table | None, str]] = {}

    async def load(self, tables: Mapping[str, Table | None]) -> None:
        """By family and name. None removes a table. Raises ProgramFailed and OSError."""
        scripts = {}
        for name, table in tables.items():
            if table is None and self._loaded.get(name) == (None, ""):
                continue
            listing = await self._list(name)
            if table is None and not listing:
                self._loaded[name] = (None, "")
            elif self._loaded.get(name) != (table, listing):
                self._loaded.pop(name, None)
                scripts[name] = replacement(name, table, listing)
        if scripts:
            await self._namespace.nft("".join(scripts.values()))
        for name in scripts:
            if listing := await self._list(name):
                self._loaded[name] = (tables[name], listing)

    async def _list(self, name: str) -> str:
        """Without the elements of sets. Empty if there is no such table."""
        return await self._namespace.run("nft", "--terse", "list", "table", *name.split(), check=False)
