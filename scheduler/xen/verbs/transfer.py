"""Disks' bytes, in and out of a pool: PUT `/import_raw_vdi`, GET `/export_raw_vdi`.

These are plain HTTP beside XenAPI, with habits of their own. A host that does not reach the SR answers 302 with one
that does, before it has read the body. A host that takes the body answers 200 *at once*, before it has read it
either, so the status says nothing about the outcome: that is in a task, made beforehand and named in the query. An
export that breaks off simply ends; there, too, the task tells. It knows only what the host has sent, so the length of a
raw disk and the footer of a VHD are checked as well.

So an import sends the head, then pieces, and looks before each piece whether an answer is there: a redirect starts
again at the other host (an image can be opened again), an error ends it, a 200 is taken for what it is worth.
Redirects are followed only to hosts of the pool, and never from https to http: the query carries the session.

An export can be silent for a long time before its first byte: where the control domain reads the disk over NBD, vhd-tool
first runs a helper process for each GiB (`nbd_input.ml`). That is waited for while the task is pending and the host answers.

One piece of a large image is in memory at a time, and costs one call in a thread. Any other read or write has STALL_S; a
cancelled transfer shuts its connection down and cancels its task.
"""

from __future__ import annotations

import http.client
import math
import ssl
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial
from typing import Any, TypeVar
from urllib.parse import urlencode, urlsplit

import trio

from ringstead_common.trio_waiting import polls
from scheduler.drivers.hypervisor import HypervisorError, ImageFormat, ImageSource, Progress, Refused, Unreachable
from scheduler.xen.api.connection import HostConnection
from scheduler.xen.api.errors import CallFailed, NoAnswer, NotPermitted, failure, without_secrets
from scheduler.xen.api.settings import Address, BadPoolSettings
from scheduler.xen.api.tasks import EVENT_S_MAX, nothing
from scheduler.xen.pool.context import Context
from scheduler.xen.pool.facts import number, text

Result = TypeVar("Result")
PIECE_BYTES = 1 << 20
AT_ONCE_BYTES_MAX = 4 << 20
"""An image up to this size, such as a config drive, is sent with one call in a thread."""
STALL_S = 60.0
GRACE_S = 2.0
"""What a step gets beyond STALL_S before its connection is shut down from outside."""
SLOWEST_BYTES_PER_S = 256 << 10
START_S_MAX = 600.0
"""A transfer as a whole may take START_S_MAX and its size at SLOWEST_BYTES_PER_S: a trickle is a stall, too."""
FILL_S = 1.0
"""After this time a piece is handed on with the next bytes that come, even if it is not full."""
SILENT_S_PER_GIB = 15.0
"""What an export may take to its first byte, on top of START_S_MAX: time to read the whole disk once."""
WATCH_S = 10.0
"""How often the task and the host of a silent export are checked."""
REDIRECTS_MAX = 3
VERDICT_S_MAX = 300.0
"""How long a pool may take to finish its task after the last byte: it flushes to the SR."""
BROKEN_S_MAX = 5.0
"""How long to wait for its word on a transfer that broke off."""
VERDICT_POLL_S = 0.2
VHD_FOOTER_BYTES = 512
"""A dynamic VHD begins with a copy of the footer that it ends with."""


class _Redirected(Exception):
    def __init__(self, location: str) -> None:
        super().__init__("redirected")
        self.location = location


class _Answered:
    """A socket's stand-in that gives `http.client` the reader which has already been looked into."""

    def __init__(self, reader: Any) -> None:
        self._reader = reader

    def makefile(self, _mode: str) -> Any:
        return self._reader


class TransferConnection:
    """The blocking half of one transfer: a connection whose answer can be looked for while the body is being sent."""

    def __init__(self, connection: HostConnection) -> None:
        self._connection = connection
        self._reader: Any = None
        self._response: http.client.HTTPResponse | None = None
        self.patience_s = 0.0
        """How much longer than STALL_S the first byte of the answer's body may take."""

    def abort(self) -> None:
        """Make the transfer fail now. Any thread may call this."""
        self._connection.abort()

    def _time(self) -> None:
        self._connection.extend(time.monotonic() + STALL_S + self.patience_s)

    def begin(self, method: str, target: str, length: int | None) -> None:
        """Send the request's head."""
        self._time()
        self._connection.putrequest(method, target, skip_accept_encoding=True)
        self._connection.putheader("User-Agent", "ringstead")
        self._connection.putheader("Connection", "close")
        if length is not None:
            self._connection.putheader("Content-Length", str(length))
        self._connection.endheaders()
        self._reader = self._connection.sock.makefile("rb")

    def send(self, piece: bytes) -> None:
        """Send a piece of the body. Raises OSError."""
        self._time()
        self._connection.sock.sendall(piece)

    def send_pieces(self, pieces: Sequence[bytes], is_last: bool) -> http.client.HTTPResponse | None:
        """Send until an answer comes that is not 200. Returns the answer if it has come, and waits for it if `is_last`."""
        for piece in pieces:
            if self._response is None and self.has_answer() and self.answer().status != 200:
                break
            self.send(piece)
        return self.answer() if is_last else self._response

    def has_answer(self) -> bool:
        """Whether the other side has begun to answer, or hung up."""
        self._connection.sock.setblocking(False)
        try:
            return len(self._reader.peek(1)) > 0
        except (BlockingIOError, ssl.SSLWantReadError):
            return False
        except OSError:
            return True
        finally:
            self._time()

    def answer(self) -> http.client.HTTPResponse:
        """Wait for the head of the answer."""
        if self._response is None:
            self._time()
            response = http.client.HTTPResponse(_Answered(self._reader), method="GET")  # type: ignore[arg-type]
            response.begin()
            self._response = response
        return self._response

    def read(self) -> bytes:
        """A piece of the answer's body; empty at its end. Raises IncompleteRead if it broke off where its end can be
        seen."""
        self._time()
        response = self.answer()
        parts = [response.read1(PIECE_BYTES)]
        if not parts[0] and response.length:
            raise http.client.IncompleteRead(b"", response.length)
        self.patience_s = 0.0
        self._time()
        # TLS hands out one record of at most 16 KiB at a time.
        left, until = PIECE_BYTES - len(parts[0]), time.monotonic() + FILL_S
        while parts[-1] and left and time.monotonic() < until:
            parts.append(response.read1(left))
            left -= len(parts[-1])
        return b"".join(parts)

    def close(self) -> None:
        if self._response is not None:  # first, because it flushes the reader
            self._response.close()
        if self._reader is not None:
            self._reader.close()
        self._connection.close()


class Transfers:
    def __init__(self, context: Context) -> None:
        self._context = context
        self._limit = trio.CapacityLimiter(8)
        self._waiting_limit = trio.CapacityLimiter(64)
        """Threads for silent exports, which would hold up all other transfers."""

    async def put(self, vdi: str, source: ImageSource, progress: Progress = nothing) -> None:
        """Fill a VDI from an image.

        Raises Refused if the pool says that the image is none, NextSr if the SR fills up, NoAnswer when the outcome
        is unknown.
        """
        async with self._task("import", vdi, source.format) as (task, base, query), self._in_time(source.size_bytes):
            address, target = base, f"/import_raw_vdi?{query}"
            for _ in range(REDIRECTS_MAX + 1):
                try:
                    await self._put_at(address, target, source, progress)
                    await self._verdict(task, "import_raw_vdi", VERDICT_S_MAX)
                    return
                except Unreachable:
                    await self._verdict(task, "import_raw_vdi", BROKEN_S_MAX)  # it may know why
                    raise
                except _Redirected as to:
                    address, target = self._redirect(base, to.location)
            raise NoAnswer(f"pool {self._context.name}: an import is in a redirect loop")

    @asynccontextmanager
    async def get(self, vdi: str, image_format: ImageFormat, length: int | None) -> AsyncIterator[AsyncIterator[bytes]]:
        """The bytes of a VDI, checked at their end to be all; `length` is what a raw disk must have."""
        async with self._task("export", vdi, image_format) as (task, base, query):
            address, target = base, f"/export_raw_vdi?{query}"
            size_bytes = number(self._context.follower.cache.record("VDI", vdi), "virtual_size")
            for _ in range(REDIRECTS_MAX + 1):
                connection = await self._begin(address, "GET", target, None)
                connection.patience_s = START_S_MAX + SILENT_S_PER_GIB * size_bytes / (1 << 30)
                try:
                    try:
                        self._check(await self._watched(connection, connection.answer, address, task))
                    except _Redirected as to:
                        address, target = self._redirect(base, to.location)
                        continue
                    async with aclosing(self._pieces(connection, address, task, image_format, length)) as pieces:
                        yield pieces
                    return
                finally:
                    await self._close(connection)
            raise NoAnswer(f"pool {self._context.name}: an export is in a redirect loop")

    async def _watched(
        self, connection: TransferConnection, step: Callable[[], Result], address: Address, task: str
    ) -> Result:
        """A step that may be silent for long. It is given up when its task fails or its host stops answering."""
        results: list[Result] = []
        problems: list[HypervisorError] = []

        async def take_step() -> None:
            results.append(await self._do(connection, step))

        async def first_to_end(work: Callable[[], Awaitable[None]]) -> None:
            try:
                await work()
            except HypervisorError as error:
                problems.append(error)
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(first_to_end, take_step)
            nursery.start_soon(first_to_end, partial(self._watch, address, task))
        if problems:
            raise problems[0]
        return results[0]

    async def _watch(self, address: Address, task: str) -> None:
        """Watch an export's task and host. It ends only by raising why the export will send nothing."""
        while True:
            await trio.sleep(WATCH_S)
            if await self._has_succeeded(task, "export_raw_vdi"):
                await trio.sleep(STALL_S)  # its bytes may still be on their way
                raise NoAnswer(f"pool {self._context.name}: a transfer stands still")
            if not await self._context.follower.answers_at(address):
                raise NoAnswer(f"pool {self._context.name}: {address} stopped answering before it sent the disk")

    @asynccontextmanager
    async def _in_time(self, size_bytes: int) -> AsyncIterator[None]:
        try:
            with trio.fail_after(START_S_MAX + size_bytes / SLOWEST_BYTES_PER_S):
                yield
        except trio.TooSlowError:
            raise NoAnswer(f"pool {self._context.name}: a transfer of {size_bytes} bytes is too slow") from None

    async def _pieces(
        self, connection: TransferConnection, address: Address, task: str, image_format: ImageFormat, length: int | None
    ) -> AsyncGenerator[bytes, None]:
        piece = await self._watched(connection, connection.read, address, task)
        seen, began = 0, trio.current_time()
        head = tail = b""
        while piece:
            seen += len(piece)
            head += piece[: VHD_FOOTER_BYTES - len(head)]
            tail = (tail + piece[-VHD_FOOTER_BYTES:])[-VHD_FOOTER_BYTES:]
            if trio.current_time() - began > START_S_MAX + seen / SLOWEST_BYTES_PER_S:
                raise NoAnswer(f"pool {self._context.name}: an export is too slow")
            yield piece
            piece = await self._do(connection, connection.read)
        if length is not None and seen != length:
            with suppress(NoAnswer):  # the head is sent before the disk is attached, so only the task knows why
                await self._export_verdict(task, BROKEN_S_MAX)
            raise NoAnswer(f"pool {self._context.name}: an export was interrupted after {seen} of {length} bytes")
        await self._export_verdict(task, VERDICT_S_MAX)
        if image_format == "vhd" and (seen <= VHD_FOOTER_BYTES or tail != head):
            raise NoAnswer(
                f"pool {self._context.name}: an export was interrupted after {seen} bytes, before its VHD footer"
            )

    async def _export_verdict(self, task: str, seconds: float) -> None:
        """Wait for an export's result like `_verdict`.

        A lost connection and an unreadable disk are both VDI_IO_ERROR, so that is worth another try.
        """
        try:
            await self._verdict(task, "export_raw_vdi", seconds)
        except CallFailed as error:
            if error.code != "VDI_IO_ERROR":
                raise
            raise NoAnswer(f"{error}: an export was interrupted") from None

    async def _put_at(self, address: Address, target: str, source: ImageSource, progress: Progress) -> None:
        connection, sent = await self._begin(address, "PUT", target, source.size_bytes), 0
        waiting: list[bytes] = []
        answer: http.client.HTTPResponse | None = None
        try:
            try:
                async with source.open() as pieces:
                    async for piece in pieces:
                        waiting.append(piece)
                        sent += len(piece)
                        if sent < source.size_bytes <= AT_ONCE_BYTES_MAX:
                            continue
                        answer = await self._do(connection, connection.send_pieces, waiting, sent == source.size_bytes)
                        if answer is not None:
                            self._check(answer)
                        waiting = []
                        progress(sent / max(source.size_bytes, 1))
            except Unreachable:
                # Hung up in the middle: most likely there is an answer that says why, or where to.
                self._check(await self._do(connection, connection.answer))
                raise
            if sent != source.size_bytes:
                raise Refused(f"the image has {sent} bytes instead of the announced {source.size_bytes}")
            if answer is None:
                self._check(await self._do(connection, connection.answer))
            connection.close()  # no thread is left in it
        except BaseException:
            await self._close(connection)
            raise

    async def _close(self, connection: TransferConnection) -> None:
        connection.abort()
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(connection.close, limiter=self._limit)

    async def _begin(self, address: Address, method: str, target: str, length: int | None) -> TransferConnection:
        """A connection on which the head of a request is sent."""
        session = self._context.session

        async def attempt() -> TransferConnection:
            deadline = time.monotonic() + session.settings.connect_timeout_s
            connection = TransferConnection(session.connection(address, deadline))
            try:
                await self._do(connection, connection.begin, method, target, length)
            except BaseException:
                await self._close(connection)
                raise
            return connection

        return await self._context.follower.following_renewal(attempt)

    async def _do(self, connection: TransferConnection, step: Callable[..., Result], *args: Any) -> Result:
        """One blocking step in a thread. Raises NoAnswer, PoolUnreachable, CertificateRefused."""
        limit = self._waiting_limit if connection.patience_s else self._limit
        try:
            with trio.fail_after(STALL_S + connection.patience_s + GRACE_S):
                return await trio.to_thread.run_sync(step, *args, abandon_on_cancel=True, limiter=limit)
        except trio.TooSlowError:
            connection.abort()
            raise NoAnswer(f"pool {self._context.name}: a transfer stands still") from None
        except (OSError, http.client.HTTPException, ValueError) as error:
            what = without_secrets(f"{error!r:.200}")
            raise NoAnswer(f"pool {self._context.name}: a transfer broke off: {what}") from None
        except trio.Cancelled:
            connection.abort()
            raise

    def _check(self, response: http.client.HTTPResponse) -> None:
        status, pool = response.status, self._context.name
        if status == 200:
            return
        if status in (301, 302, 303, 307, 308):
            raise _Redirected(response.getheader("Location") or "")
        if status in (401, 403):
            raise NotPermitted(f"pool {pool}: a transfer of a disk is refused with HTTP status {status}")
        raise CallFailed(
            f"pool {pool}: a transfer of a disk failed with HTTP status {status} {str(response.reason)[:80]}"
        )

    def _redirect(self, base: Address, location: str) -> tuple[Address, str]:
        parts = urlsplit(location)
        try:
            # xapi names no port, so within one scheme the pool's own port is meant.
            same = parts.scheme in ("", base.scheme)
            address = base.beside(parts.netloc if same else f"{parts.scheme}://{parts.netloc}")
        except BadPoolSettings:
            raise NoAnswer(f"pool {self._context.name}: a redirect has no valid location") from None
        hosts = {text(host, "address") for host in self._context.follower.cache.table("host").values()}
        hosts |= {known.host for known in self._context.session.whereabouts.all()}
        names = {base.beside(host).host for host in hosts if host}
        if address.host not in names or (base.scheme == "https" and address.scheme != "https"):
            raise Refused(
                f"pool {self._context.name}: redirects a disk to {address}, which is not one of its hosts; not followed"
            )
        return address, f"{parts.path}?{parts.query}"

    @asynccontextmanager
    async def _task(self, what: str, vdi: str, image_format: ImageFormat) -> AsyncIterator[tuple[str, Address, str]]:
        """A task for the pool to report to, the master's address, and the query of a transfer.

        The task is cancelled if the block is left by an error, and cleared away.
        """
        address, session_id, task = await self._context.session.call_with_login("task.create", f"ringstead {what}", "")
        query = {"session_id": session_id, "task_id": task, "vdi": vdi, "format": image_format}
        try:
            yield str(task), address, urlencode(query, safe=":")
        except BaseException:
            with trio.CancelScope(deadline=trio.current_time() + 5, shield=True):
                await self._try("task.cancel", task)
            raise
        finally:
            with trio.CancelScope(deadline=trio.current_time() + 5, shield=True):
                await self._try("task.destroy", task)

    async def _try(self, method: str, task: str) -> None:
        try:
            await self._context.call(method, task, timeout_s=5)
        except HypervisorError:
            return  # it ended by itself; pools clear it away a day later

    async def _verdict(self, task: str, what: str, seconds: float) -> None:
        """Wait up to `seconds` for a task to succeed. Raises what went wrong, or NoAnswer."""
        with trio.move_on_after(seconds):
            await self._context.follower.ended_task(task, min(EVENT_S_MAX, seconds / 2))
            async for _ in polls(math.inf, VERDICT_POLL_S):
                if await self._has_succeeded(task, what):
                    return
        raise NoAnswer(f"pool {self._context.name}: {what} did not finish")

    async def _has_succeeded(self, task: str, what: str) -> bool:
        """Return whether a task has succeeded; False while it is pending. Raises what it failed with."""
        context = self._context
        record = await context.follower.ended_task(task, 0.0) or await context.call("task.get_record", task)
        status = text(record, "status")
        if status in ("failure", "cancelled"):
            info = record.get("error_info")
            raise failure(info if isinstance(info, list) and info else ["INTERNAL_ERROR", what], self._context.name)
        return status == "success"
