"""Keeps the names and addresses of hosts out of what members of a project read.

Problem: refusals and the errors of tasks are written for operators. They name hosts, and quote what a host's programs say.

Idea: such a text is a chain of clauses, from the general to the particular, with colons between them. A member gets
"a host" for "host NAME", and the chain ends at the first clause that could still identify a host.

Rejected: replacing known names wherever they occur. A member could then test guesses by giving them to a network.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import Final

from scheduler.drivers.hypervisor import HostFacts

WITHHELD: Final = "a host has a problem; an administrator sees which"
_A_HOST: Final = "a host"
_ADDRESS: Final = r"\d\.\d+\.\d+\.\d|[0-9a-f]:[0-9a-f]*:|\S:[\d/]"
"""An IP address, a name with a port, or a URL."""
IDS: Final = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")


def with_names(text: str, names: Mapping[str, str]) -> str:
    """The text with these names for their ids. Claims and placement know most things only by id."""
    return re.sub(rf"(?<= ){IDS.pattern}(?![\w/])", lambda found: names.get(found[0]) or found[0], text)


def without_hosts(text: str, hosts: Collection[HostFacts]) -> str:
    """The text for a member. It stays as it is up to the first clause that is about a host or a pool."""
    words = {word for host in hosts for word in (host.name, host.uuid, host.address) if word}
    known = "|".join(map(re.escape, sorted(words, key=len, reverse=True))) or "(?!)"
    # A host that has not reported yet is not among the known ones.
    named = re.compile(rf"\bhost (?:{known})(?![\w-])|(?:^|(?<=\bo[fn] ))host \S+")
    telling = re.compile(rf"{_ADDRESS}|(?<![\w-])(?:{known})(?![\w-])")
    kept: list[str] = []
    is_about_hosts = False
    for clause in text.split(": "):
        shown, count = named.subn(_A_HOST, clause)
        is_about_hosts = is_about_hosts or count > 0 or clause.startswith("pool ")
        if is_about_hosts and (shown == _A_HOST or telling.search(shown)):  # the host's own words follow a bare name
            return ": ".join((*kept, WITHHELD))
        kept.append(shown)
    return ": ".join(kept)
