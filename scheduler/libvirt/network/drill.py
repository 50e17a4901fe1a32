"""Cuts this machine off from the other nodes, for `zone rehearse`.

Invariant: the addresses are elements of a set with a timeout, so the kernel ends the cut even if every process dies.
"""

from __future__ import annotations

from contextlib import suppress
from ipaddress import ip_address
from typing import Final

import trio

from scheduler.libvirt.agent.channel import Channel
from scheduler.libvirt.calls.node_network import CutOff
from scheduler.libvirt.network.namespaces import HOST
from scheduler.libvirt.wire import BROKEN

_TABLE: Final = "inet ringstead_drill"
_REMOVE: Final = f"add table {_TABLE}\ndelete table {_TABLE}\n"


def cut_script(call: CutOff) -> str:
    """The script for nftables."""
    addresses = {ip_address(each) for each in call.addresses}
    one, other = call.kept_ports
    timeout_s = max(call.duration_s, 1)  # 0 would mean for ever
    lines = [f"add table {_TABLE}"]
    for hook in ("input", "output"):
        lines += [
            f"add chain {_TABLE} {hook} {{ type filter hook {hook} priority -400; }}",
            f"add rule {_TABLE} {hook} tcp sport . tcp dport {{ {one:d} . {other:d}, {other:d} . {one:d} }} accept",
        ]
    for version, ip in ((4, "ip"), (6, "ip6")):
        name = f"peers{version}"
        lines += [
            f"add set {_TABLE} {name} {{ type ipv{version}_addr; timeout {timeout_s:d}s; }}",
            *(f"add element {_TABLE} {name} {{ {ip_address(a.packed)} }}" for a in addresses if a.version == version),
            f"add rule {_TABLE} input {ip} saddr @{name} drop",
            f"add rule {_TABLE} output {ip} daddr @{name} drop",
        ]
    return _REMOVE + "\n".join(lines)


async def cut_off(_: object, call: CutOff, channel: Channel) -> None:
    try:
        await HOST.nft(cut_script(call))
        with suppress(*BROKEN), trio.move_on_after(call.duration_s):
            await (await channel.tunnel()).receive_some(1)
    finally:
        with trio.CancelScope(shield=True):
            await end_cut()


async def end_cut() -> None:
    """Remove the rules that cut this machine off, also those that a killed agent has left."""
    await HOST.nft(_REMOVE)
