"""Conntrack entries follow a port when it migrates, and do not pass to the next port that gets its address.

Problem: a host that does not know a connection takes its next packet for an opening one, which the groups may not allow.

Idea: the entries travel as options of the program `conntrack`. Of their marks only OPENED_HERE is kept, so the new host's
rules judge each connection again.

A host to which the router has moved may know a connection already, but backwards: it took the first packet that it saw for
the opening one. The import removes such entries.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import cache, partial
from ipaddress import ip_address, ip_network
from typing import Final

from ringstead_common.messages import short
from scheduler.drivers.hypervisor import Refused
from scheduler.drivers.network_plan import Port
from scheduler.libvirt.calls.networks import Connection
from scheduler.libvirt.network.daemons import replace_file
from scheduler.libvirt.network.firewall.groups import OPENED_HERE
from scheduler.libvirt.network.local import LocalNetwork
from scheduler.libvirt.network.namespaces import Namespace, ProgramFailed
from scheduler.libvirt.network.parts import Place

CONNECTIONS_MAX: Final = 100_000
"""The connections of one server in a migration. So many fit into one call."""
_ENTRY: Final = re.compile(
    r"-t \d+ -u [A-Z_,]+ (?P<key>(?P<ends>-s (?P<source>[0-9a-f.:]+) -d (?P<destination>[0-9a-f.:]+))"
    r" -r [0-9a-f.:]+ -q [0-9a-f.:]+ -p \w+( --([sd]port|(src|dst)key|reply-(port|key)-(src|dst)|icmp(v6)?-\w+) \w+)*)"
    r"( --(state|role|orig-vtag|reply-vtag) \w+)*",
    re.ASCII,
)


async def export_connections(namespace: Namespace, port: Port) -> list[Connection]:
    """The connections from or to the port's addresses. Raises ProgramFailed and OSError."""
    networks = [ip_network(each, strict=False) for each in (*port.addresses, *(pair.cidr for pair in port.pairs))]
    is_own = cache(lambda address: any(ip_address(address) in network for network in networks))
    return [
        Connection(port.mac, entry[0], is_opened_here and is_own(entry["source"]))
        for is_opened_here in (True, False)
        for entry in await _entries(namespace, is_opened_here)
        if is_own(entry["source"]) or is_own(entry["destination"])
    ]


async def import_connections(namespace: Namespace, port: Port, connections: Sequence[Connection]) -> None:
    """Add a migrated port's connections to the namespace's conntrack table. Raises Refused and OSError."""
    lines, outgoing, backwards = [], set(), set()
    for connection in connections:
        if (entry := _ENTRY.fullmatch(connection.entry)) is None:
            raise Refused(f"{short(connection.entry)!r} is not a conntrack entry")
        lines.append(f"-A {entry[0]} -m {OPENED_HERE if connection.is_outgoing else 0}")
        backwards.add((entry["destination"], entry["source"]))
        if connection.is_outgoing:
            outgoing.add(entry["key"])
    known = await _entries(namespace, False)
    wrong = {_filter_of(entry, port) for entry in known if (entry["source"], entry["destination"]) in backwards}
    await _run(namespace, [f"-D {each} -m 0/{OPENED_HERE}" for each in wrong])
    await _run(namespace, lines)
    # An entry was here already if the other end is. An update reads the whole table, so one covers two addresses.
    unmarked = {entry["ends"] for entry in await _entries(namespace, False) if entry["key"] in outgoing}
    await _run(namespace, [f"-U {ends} -m {OPENED_HERE}/{OPENED_HERE}" for ends in unmarked])


def _filter_of(entry: re.Match[str], port: Port) -> str:
    """Each deletion reads the whole table, so one covers a fixed address. The import restores that port's other entries."""
    ends = (("-s", entry["source"]), ("-d", entry["destination"]))
    return next((f"{option} {address}" for option, address in ends if address in port.addresses), entry["ends"])


class DepartedAddresses:
    """A part that takes OPENED_HERE from the connections of a fixed address when its port leaves.

    The next port with the address would otherwise get their replies, whatever its ingress rules say. The entries stay,
    because the other end may be here.
    """

    def __init__(self, place: Place) -> None:
        self._namespace = place.namespace
        self._path = place.folder / "filtered-addresses"

    async def apply(self, wanted: LocalNetwork) -> None:
        now = {f"{port.mac},{address}" for port in wanted.ports if port.filtered for address in port.addresses}
        before = set(self._path.read_text().split()) if self._path.exists() else set()
        if now != before:
            await _run(self._namespace, [f"-U -s {each.partition(',')[2]} -m 0/{OPENED_HERE}" for each in before - now])
            replace_file(self._path, "\n".join(now))


async def _entries(namespace: Namespace, is_opened_here: bool) -> list[re.Match[str]]:
    mark = f"{OPENED_HERE if is_opened_here else 0}/{OPENED_HERE}"
    listed = await namespace.run("conntrack", "--dump", "--mark", mark, "--output", "save")
    return [entry for line in listed.splitlines() if (entry := _ENTRY.search(line))]


async def _run(namespace: Namespace, lines: Sequence[str]) -> None:
    if lines:
        load = partial(namespace.run, "conntrack", "--load-file", "-", text="\n".join(lines) + "\n")
        try:
            await load()
        except ProgramFailed:  # conntrack 1.4.7 sometimes reports a "Protocol error" on a busy machine
            await load()
