"""The host as a witness of tasks: a file of marks for each cluster id. It needs no libvirt."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio

from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.files import read_record, write_record
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.vms import checked_id
from scheduler.libvirt.calls.marks import ReadMarks, WriteMarks
from scheduler.libvirt.marks import MarkEntry, applied


@dataclass(frozen=True)
class Stored:
    entries: tuple[MarkEntry, ...] = ()


def _path(host: Host, owner: str) -> Path:
    return host.settings.folder / f"marks-{checked_id(owner)}.json"


async def read_marks(host: Host, call: ReadMarks, channel: Channel) -> tuple[MarkEntry, ...]:
    stored = await trio.to_thread.run_sync(read_record, _path(host, call.owner), Stored)
    return () if stored is None else stored.entries


async def write_marks(host: Host, call: WriteMarks, channel: Channel) -> tuple[MarkEntry, ...]:
    async with host.locks[f"marks of {call.owner}"]:
        entries = applied(await read_marks(host, ReadMarks(call.owner), channel), call.change)
        await trio.to_thread.run_sync(write_record, _path(host, call.owner), Stored(entries))
    return entries


HANDLERS: Final[Handlers] = {ReadMarks: read_marks, WriteMarks: write_marks}
