"""The kernel's end of a lease: a router's namespace passes no packet unless a ticket in nftables is alive.

Problem: an agent that is killed or stopped can withdraw nothing. A timeout alone is not enough: the agent can stall between
computing it and loading it, and would then open the gate after another host has taken over.

Idea: a ticket is a set element with a timeout, and has no effect yet. The agent loads it and then reads the clock. Only if
the ticket ends within the lease does it point the gate at that ticket. A stall at any instruction can only shorten the time.

The commands go through libnftables, since a process for each router every two seconds would cost too much.
"""

from __future__ import annotations

import ctypes
import errno
import math
import os
import secrets
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path
from typing import Final

import trio

from ringstead_common.messages import short
from scheduler.libvirt.network.namespaces import Namespace, ProgramFailed
from scheduler.libvirt.network.parts import Place

TABLE: Final = "ringstead_lease"
CLOSED: Final = -math.inf
LOADING_S: Final = 0.25
"""A ticket ends so much before its lease. Loading it must not take longer."""
_TIMER_S: Final = 0.02
"""The kernel's timers can be late by two of its ticks."""
_DESCRIPTOR_MAX: Final = 900
"""libnftables uses select(), which ends the process at a file descriptor above 1023. Near that, `nft` is run instead."""
_HOOKS: Final = {"inet": ("prerouting", "postrouting"), "arp": ("input", "output")}


def _in_each_table(*commands: str) -> str:
    """Return a script that runs these commands in each family's table. `@` stands for the table."""
    return "".join(each.replace("@", f"{family} {TABLE}", 1) + "\n" for family in _HOOKS for each in commands)


_CHAIN: Final = ("add table @", "add chain @ gate")
_TABLES: Final = _in_each_table(*_CHAIN, "add set @ tickets { typeof numgen random mod 1; flags timeout; }") + "".join(
    f"add chain {family} {TABLE} {hook} {{ type filter hook {hook} priority -500; policy drop; }}\n"
    f"flush chain {family} {TABLE} {hook}\n"
    f"add rule {family} {TABLE} {hook} jump gate\n"
    for family, hooks in _HOOKS.items()
    for hook in hooks
)


class Gate:
    """The guard of a router or load balancer. A new gate is closed, and one that is there stays as it is."""

    def __init__(self, place: Place) -> None:
        self._namespace = place.namespace

    async def apply(self, wanted: object) -> None:
        """See `Part.apply`."""
        await self._namespace.nft(_TABLES)


def set_gates(ends_s: Mapping[Namespace, float], clock: Callable[[], float] = time.monotonic) -> dict[Namespace, str]:
    """Let each namespace pass packets until shortly before its time, or close it if that is CLOSED.

    Returns why gates have stayed as they were. Call it in one trio thread at a time: libnftables is not thread-safe.
    """
    failures = {}
    # Closing a netlink socket waits until the kernel has freed the old rules. At the end, one wait serves all.
    with ExitStack() as stack:
        for namespace, until_s in ends_s.items():
            try:
                _set_gate(stack.enter_context(_nftables(namespace)), until_s, clock)
            except ProgramFailed as error:
                failures[namespace] = str(error)
            except OSError as error:
                if until_s != CLOSED or error.errno not in (errno.ENOENT, errno.EINVAL):  # it is gone, or never was
                    failures[namespace] = str(error)
    return failures


def _set_gate(run: Callable[[str], None], until_s: float, clock: Callable[[], float]) -> None:
    if until_s == CLOSED:
        run(_in_each_table(*_CHAIN, "flush chain @ gate"))
        return
    condition = ""
    if until_s != math.inf:
        ticket, timeout_ms = secrets.randbits(31), max(1, int((until_s - clock() - LOADING_S) * 1000))
        run(_in_each_table(f"create element @ tickets {{ {ticket} timeout {timeout_ms}ms }}"))
        if clock() + timeout_ms / 1000 + _TIMER_S > until_s:
            raise ProgramFailed("the host is too slow to renew the lease in nftables")
        condition = f"numgen random mod 1 offset {ticket} @tickets"  # nftables has no look-up of a constant
    run(_in_each_table("flush chain @ gate", f"add rule @ gate {condition} accept"))


@cache
def _library() -> ctypes.CDLL:
    try:
        library = ctypes.CDLL("libnftables.so.1")
    except OSError:
        raise ProgramFailed("the library libnftables is not installed") from None
    library.nft_ctx_new.restype = ctypes.c_void_p
    library.nft_ctx_get_error_buffer.restype = ctypes.c_char_p
    return library


def _next_descriptor() -> int:
    with Path(os.devnull).open("rb") as file:
        return file.fileno()


@contextmanager
def _nftables(namespace: Namespace) -> Iterator[Callable[[str], None]]:
    """A function that loads a script in one transaction."""
    if _next_descriptor() > _DESCRIPTOR_MAX:
        yield lambda script: trio.from_thread.run(namespace.nft, script)
        return
    library = _library()

    def run(script: str) -> None:
        if library.nft_run_cmd_from_buffer(context, script.encode()):
            error = library.nft_ctx_get_error_buffer(context).decode(errors="replace")
            raise ProgramFailed(f"nftables failed: {short(' '.join(error.split()), 400)}")

    with namespace.entered():
        context = ctypes.c_void_p(library.nft_ctx_new(0))
    try:
        library.nft_ctx_buffer_error(context)
        yield run
    finally:
        library.nft_ctx_free(context)
