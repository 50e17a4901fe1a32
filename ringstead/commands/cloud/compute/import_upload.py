"""Sends an export straight to its server's host, so the controller carries none of it and may restart meanwhile."""

from __future__ import annotations

import os
import socket
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import click
import trio
import xxhash

from ringstead.commands.access import cluster_settings
from ringstead.commands.progress import Progress
from ringstead.errors import RingsteadError
from ringstead.settings.cluster_key import load_wire_key
from ringstead.settings.wire_tls import client_context
from ringstead_common.duration_text import clock_duration
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.images.reader import CutShort
from scheduler.libvirt.calls.imports import Arrived, ImportDisks, PauseImport
from scheduler.libvirt.wire import PIECE_BYTES, Access, Agent, first_error, is_unknown_call
from scheduler.server_import.local_files import Part, Span, chunks, split
from scheduler.server_import.machine import BadFile

REDRAW_S: Final = 0.25


class Upload:
    """The upload of one exported VM, which is made of `parts`, to a host. Its methods raise RingsteadError."""

    def __init__(self, parts: Sequence[Part], data: Path, config: Path | None, *, quiet: bool) -> None:
        key_file = cluster_settings(data, config).cluster_key_file
        self._access = Access(load_wire_key(key_file), client_context(key_file))
        self._parts = parts
        self._quiet = quiet
        self._size_bytes = sum(map(len, parts))
        self._sent_bytes = 0

    def send(self, host: str, address: str, server_id: str, fingerprint: str, project: str = "") -> str:
        """Send what the host lacks of the file. Returns why the host has refused it, or nothing."""
        agent = Agent(host, address, self._access)
        progress = Progress()

        async def run() -> str:
            after = await self._arrived(agent, PauseImport(server_id, fingerprint, self._size_bytes))
            call = ImportDisks(server_id, fingerprint, self._size_bytes, project, can_resume=True, after=after)
            self._sent_bytes = after.size_bytes if after else 0
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._show, progress, host)
                damage = await agent.call_with(call, self._send)
                nursery.cancel_scope.cancel()
            return damage

        try:
            with progress, first_error():
                return trio.run(run)
        except (HypervisorError, BadFile, OSError) as error:
            raise RingsteadError(str(error)) from None
        except BaseExceptionGroup:  # `first_error` has taken every other
            raise KeyboardInterrupt from None

    async def _arrived(self, agent: Agent, call: PauseImport) -> Arrived | None:
        """Ask what an earlier attempt has sent. None unless that is the beginning of this very file."""
        try:
            arrived = await agent.call(call)
        except HypervisorError as error:
            if is_unknown_call(error, call):
                return None
            raise
        if not arrived.size_bytes:
            return None
        self._say(f"comparing the {arrived.size_bytes >> 20:,} MiB that {agent.name} has, to send only the rest")
        digest = xxhash.xxh3_128()
        for chunk in chunks(split(self._parts, arrived.size_bytes)[0]):
            digest.update(chunk)
        if digest.hexdigest() != arrived.digest:
            self._say("the file has changed, so all of it is sent again")
            return None
        return arrived

    def _say(self, text: str) -> None:
        """Print a remark on standard error, unless the upload is quiet."""
        if not self._quiet:
            click.echo(text, err=True)

    async def _send(self, stream: trio.abc.Stream) -> None:
        """Write what was not sent yet to the host's stream. If the host closes it, its answer says why."""
        with suppress(ConnectionError, trio.BrokenResourceError):
            for part in split(self._parts, self._sent_bytes)[1]:
                if isinstance(part, Span) and isinstance(stream, trio.SocketStream):
                    await self._send_file(stream, part)
                    continue
                for chunk in chunks([part]):
                    await stream.send_all(chunk)
                    self._sent_bytes += len(chunk)

    async def _send_file(self, stream: trio.SocketStream, span: Span) -> None:
        """Send a range of a file with `sendfile`, so that its bytes are not copied through this process."""
        if stream.socket.family == socket.AF_UNIX:  # TCP tunes its own buffer
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4 * PIECE_BYTES)
        offset = span.offset
        end = span.offset + span.size_bytes
        with open(span.open(), "rb") as file:  # noqa: ASYNC230 (the command has nothing else to do meanwhile)
            while offset < end:
                await stream.wait_send_all_might_not_block()
                with suppress(BlockingIOError):
                    wanted_bytes = min(end - offset, 8 * PIECE_BYTES)
                    count = os.sendfile(stream.socket.fileno(), file.fileno(), offset, wanted_bytes)
                    if not count:
                        raise CutShort(str(span.path))
                    offset += count
                    self._sent_bytes += count

    async def _show(self, progress: Progress, host: str) -> None:
        """Show the upload's progress until cancelled. Outside a terminal, there is a line for each tenth."""
        first_bytes = self._sent_bytes
        began_s = time.monotonic()
        while not self._quiet:
            share = self._sent_bytes / self._size_bytes
            left_bytes = self._size_bytes - self._sent_bytes
            if not left_bytes:
                text = "syncing the disks"
            elif progress.is_on_terminal and self._sent_bytes > first_bytes:
                bytes_per_s = (self._sent_bytes - first_bytes) / (time.monotonic() - began_s)
                time_left = clock_duration(round(left_bytes / bytes_per_s), in_minutes=True)
                text = f"{int(share * 100)}% ({bytes_per_s / 2**20:.0f} MiB/s, {time_left} left)"
            else:
                text = f"{int(share * 10) * 10}%"
            progress.show(f"importing to {host}: {text}")
            await trio.sleep(REDRAW_S)
