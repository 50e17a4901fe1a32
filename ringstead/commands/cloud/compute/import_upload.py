"""Sends an export straight to its server's host, so the controller carries none of it and may restart meanwhile."""

from __future__ import annotations

import os
import socket
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import click
import trio
import xxhash

from ringstead.commands.access import cluster_settings
from ringstead.commands.cloud.following import Progress
from ringstead.errors import RingsteadError
from ringstead.settings.cluster_key import load_wire_key
from ringstead.settings.wire_tls import client_context
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.images.reader import CutShort
from scheduler.libvirt.calls.imports import Arrived, ImportDisks, PauseImport
from scheduler.libvirt.wire import PIECE_BYTES, Access, Agent, first_error, is_unknown_call
from scheduler.server_import.local_files import Part, Span, chunks, split
from scheduler.server_import.machine import BadFile

REDRAW_S: Final = 0.25


class Upload:
    """One file. Raises RingsteadError."""

    def __init__(self, parts: Sequence[Part], data: Path, config: Path | None, *, quiet: bool) -> None:
        key_file = cluster_settings(data, config).cluster_key_file
        self._access = Access(load_wire_key(key_file), client_context(key_file))
        self._parts, self._quiet = parts, quiet
        self._size_bytes, self._sent_bytes = sum(map(len, parts)), 0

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
            with first_error():
                return trio.run(run)
        except (HypervisorError, BadFile, OSError) as error:
            raise RingsteadError(str(error)) from None
        except BaseExceptionGroup:  # `first_error` has taken every other
            raise KeyboardInterrupt from None
        finally:
            progress.clear()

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
        if not self._quiet:
            click.echo(text, err=True)

    async def _send(self, stream: trio.abc.Stream) -> None:
        with suppress(ConnectionError, trio.BrokenResourceError):
            for part in split(self._parts, self._sent_bytes)[1]:
                if isinstance(part, Span) and isinstance(stream, trio.SocketStream):
                    await self._send_file(stream, part)
                    continue
                for chunk in chunks([part]):
                    await stream.send_all(chunk)
                    self._sent_bytes += len(chunk)

    async def _send_file(self, stream: trio.SocketStream, span: Span) -> None:
        if stream.socket.family == socket.AF_UNIX:  # TCP tunes its own buffer
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4 * PIECE_BYTES)
        offset, end = span.offset, span.offset + span.size_bytes
        with open(span.open(), "rb") as file:  # noqa: ASYNC230 (the command has nothing else to do meanwhile)
            while offset < end:
                await stream.wait_send_all_might_not_block()
                with suppress(BlockingIOError):
                    count = os.sendfile(
                        stream.socket.fileno(), file.fileno(), offset, min(end - offset, 8 * PIECE_BYTES)
                    )
                    if not count:
                        raise CutShort(str(span.path))
                    offset += count
                    self._sent_bytes += count

    async def _show(self, progress: Progress, host: str) -> None:
        """A log gets a line for each tenth."""
        first_bytes, began_s = self._sent_bytes, time.monotonic()
        while not self._quiet:
            share, left_bytes = self._sent_bytes / self._size_bytes, self._size_bytes - self._sent_bytes
            line = f"importing to {host}: {int(share * 10) * 10}%"
            if not left_bytes:
                line = f"importing to {host}: syncing the disks"
            elif sys.stderr.isatty() and self._sent_bytes > first_bytes:
                rate = (self._sent_bytes - first_bytes) / (time.monotonic() - began_s)
                minutes, seconds = divmod(round(left_bytes / rate), 60)
                line = (
                    f"importing to {host}: {int(share * 100)}% ({rate / 2**20:.0f} MiB/s, {minutes}:{seconds:02} left)"
                )
            progress.show(line)
            await trio.sleep(REDRAW_S)
