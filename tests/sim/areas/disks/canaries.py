"""Bugs that the area must find: at least one for each invariant of the disk service."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from typing import Any
from unittest.mock import patch

from scheduler.libvirt.ring_disks import writer
from scheduler.libvirt.ring_disks.copy import Copy
from scheduler.libvirt.ring_disks.messages import WRITE
from scheduler.libvirt.ring_disks.repair import Repair
from scheduler.libvirt.ring_disks.session import Session
from scheduler.libvirt.ring_disks.stream import Stream
from tests.sim.area import Canary

KILL, POWER, BLACKOUT = "a process is killed", "a machine loses power", "all machines lose power"
CUT, SLOW = "a machine is cut off", "a machine's network is slow"


def _bug(
    name: str, seed: int, owner: object, attribute: str, wrong: Callable[..., Any], kinds: tuple[str, ...], *steps: str
) -> Canary:
    """`wrong` replaces a function, and gets the real one as its first argument."""

    def replaced() -> AbstractContextManager[object]:
        real = getattr(owner, attribute)
        function = lambda *arguments, **options: wrong(real, *arguments, **options)  # noqa: E731 - it must bind as a method
        return patch.object(owner, attribute, property(function) if isinstance(real, property) else function)

    hosts = "abcd" if "replace_copy" in steps else "abc"
    focus = {"hosts": hosts, "fault gap": 2.5, "request gap": 0.1, "steps": dict.fromkeys(steps or ("find",), 1)}
    return Canary(name, (seed,), replaced=replaced, kinds=kinds, focus=focus, heal_s=120.0)


def _nothing(*arguments: object, **options: object) -> None:
    pass


def _promise_in_memory(real, copy, *arguments):
    with patch.object(copy, "_save", partial(setattr, copy, "_header")):
        return real(copy, *arguments)


def _swaps_at_once(real, record, current):
    changed = real(record, current)
    return real(changed, current)


def _reads_from_learners(real, stream, head, got, index):
    if stream._targets:
        stream._targets[-1].send(head, b"", partial(stream._on_read, head, got, index))
    else:
        real(stream, head, got, index)


def _forgets_stamps(real, copy, *arguments):
    if copy._writer not in ("", arguments[-1]):
        copy._stamps.doubt()
    return real(copy, *arguments)


def _reorders_writes(real, session, requests):
    writes = [request for request in requests if request[0] == WRITE]
    order = iter(writes[::-1] if session._hello.store == "b" else writes)
    return real(session, [next(order) if request[0] == WRITE else request for request in requests])


async def _scrubs_nothing(real, *arguments):
    return 0, 0


CANARIES = (
    _bug("a flush syncs nothing", 1, Copy, "flush", _nothing, (BLACKOUT,)),
    _bug("a promise is not stored", 1, Copy, "promise", _promise_in_memory, (KILL, POWER)),
    _bug("two members change at once", 1, writer, "next_members", _swaps_at_once, (CUT,), "replace_copy"),
    _bug("a copy that is behind serves reads", 1, Stream, "_read", _reads_from_learners, (KILL, CUT)),
    _bug("a handover compares blocks", 1, Copy, "promise", _forgets_stamps, (SLOW,)),
    _bug("one copy reorders writes", 1, Session, "_apply_all", _reorders_writes, (SLOW,)),
    _bug("a scrub repairs nothing", 1, Repair, "scrub_page", _scrubs_nothing, (SLOW,)),
)
