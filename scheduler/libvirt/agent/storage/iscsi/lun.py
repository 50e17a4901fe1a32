"""The agent's own session with a LUN, through libiscsi, the initiator that QEMU uses.

A `qemu-io` process for each block would be too slow, and libiscsi has no packaged Python binding. So this
calls a few of its functions with ctypes. Their structures stay opaque, apart from the head of `scsi_sense`. The library
never blocks here: trio waits for its socket, so every call has a deadline and no thread can get stuck.
"""

from __future__ import annotations

import ctypes
import select
import socket
import struct
from collections.abc import Callable
from contextlib import suppress
from ctypes import c_char_p, c_int, c_void_p
from functools import cache
from typing import Any, Final

import trio

from scheduler.drivers.hypervisor import NextSr, Refused
from scheduler.drivers.storage import StorageSpec, split_address

PORT: Final = 3260
INITIATOR: Final = "iqn.2008-11.org.linux-kvm:ringstead"
ANSWER_S_MAX: Final = 8.0
WRITE_S_MAX: Final = 60.0
TRANSFER_BYTES_MAX: Final = 256 << 10
ATTEMPTS_MAX: Final = 8
_SONAMES: Final = tuple(f"libiscsi.so.{number}" for number in range(12, 6, -1))
_CALLBACK: Final = ctypes.CFUNCTYPE(None, c_void_p, c_int, c_void_p, c_void_p)
_NORMAL_SESSION: Final = 2
_NO_DATA, _DATA_IN, _DATA_OUT = 0, 1, 2
_GOOD, _CHECK_CONDITION, _BUSY, _TASK_SET_FULL = 0x00, 0x02, 0x08, 0x28
_ILLEGAL_REQUEST, _UNIT_ATTENTION = 0x5, 0x6
_FORCE_UNIT_ACCESS: Final = 0x08
_SYNCHRONIZE_CACHE: Final = struct.pack(">B9x", 0x35)
_FUNCTIONS: Final[dict[str, tuple[Any, ...]]] = {
    "iscsi_create_context": (c_void_p, c_char_p),
    "iscsi_destroy_context": (c_int, c_void_p),
    "iscsi_set_targetname": (c_int, c_void_p, c_char_p),
    "iscsi_set_session_type": (c_int, c_void_p, c_int),
    "iscsi_set_initiator_username_pwd": (c_int, c_void_p, c_char_p, c_char_p),
    "iscsi_set_isid_random": (c_int, c_void_p, c_int, c_int),
    "iscsi_set_noautoreconnect": (None, c_void_p, c_int),
    "iscsi_full_connect_async": (c_int, c_void_p, c_char_p, c_int, _CALLBACK, c_void_p),
    "iscsi_scsi_command_async": (c_int, c_void_p, c_int, c_void_p, _CALLBACK, c_void_p, c_void_p),
    "iscsi_get_fd": (c_int, c_void_p),
    "iscsi_which_events": (c_int, c_void_p),
    "iscsi_service": (c_int, c_void_p, c_int),
    "iscsi_get_error": (c_char_p, c_void_p),
    "scsi_create_task": (c_void_p, c_int, c_char_p, c_int, c_int),
    "scsi_task_add_data_in_buffer": (c_int, c_void_p, c_int, c_void_p),
    "scsi_task_add_data_out_buffer": (c_int, c_void_p, c_int, c_void_p),
    "scsi_task_get_status": (c_int, c_void_p, c_void_p),
    "scsi_free_scsi_task": (None, c_void_p),
}
"""The type of the result, and those of the arguments."""


class SessionLost(NextSr):
    """The target does not answer. A write that was under way may still take effect."""


class CommandFailed(Refused):
    """The LUN answered with an error."""

    def __init__(self, message: str, sense_key: int) -> None:
        super().__init__(message)
        self.sense_key = sense_key


@cache
def _library() -> ctypes.CDLL:
    for soname in _SONAMES:
        try:
            library = ctypes.CDLL(soname)
        except OSError:
            continue
        for name, (result, *arguments) in _FUNCTIONS.items():
            function = getattr(library, name)
            function.restype = result
            function.argtypes = arguments
        return library
    raise Refused("libiscsi is missing; install qemu-block-extra")


class Lun:
    """A session with an iSCSI LUN, which logs in when it is first used, and again after an error.

    Offsets and lengths are multiples of `block_bytes`.
    """

    def __init__(self, spec: StorageSpec, session_id: int = 0) -> None:
        """Prepare the session. `session_id` has 40 bits; 0 is a random one.

        At a login, the target ends the session with the same id and its commands (RFC 7143, 6.3.5). So with a fixed id, a
        write that has timed out cannot overtake a later one.
        """
        self._session_id = session_id
        self.name = f"LUN {spec.lun} of {spec.target}"
        self.size_bytes = self.block_bytes = 0
        """As of the last `measure`."""
        self._spec = spec
        self._context: int | None = None
        self._lock = trio.Lock()
        self._status: int | None = None
        self._error = ""
        self._callback = _CALLBACK(self._finished)

    async def measure(self) -> None:
        """Read its size. This also replaces a session that the target has closed for being idle."""
        read_capacity = struct.pack(">BB8xI2x", 0x9E, 0x10, 32)
        had_session = self._context is not None
        try:
            answer = await self._command(read_capacity, length=32)
        except SessionLost as error:
            if not had_session or isinstance(error.__cause__, trio.TooSlowError):
                raise
            answer = await self._command(read_capacity, length=32)
        last_block, block_bytes = struct.unpack_from(">QI", answer)
        if block_bytes not in (512, 4096):
            raise Refused(f"{self.name} has blocks of {block_bytes} bytes; only 512 and 4096 are supported")
        self.size_bytes = (last_block + 1) * block_bytes
        self.block_bytes = block_bytes

    async def read(self, offset: int, length: int) -> bytes:
        """Send the SCSI command READ (16)."""
        pieces = []
        for start in range(offset, offset + length, TRANSFER_BYTES_MAX):
            count = min(TRANSFER_BYTES_MAX, offset + length - start)
            pieces.append(await self._command(self._block_command(0x88, start, count), length=count))
        return b"".join(pieces)

    async def write(self, offset: int, data: bytes) -> None:
        """Write at the offset with WRITE (16), padded with zeros to whole blocks. It is durable when this returns."""
        data += bytes(-len(data) % self.block_bytes)
        for start in range(0, len(data), TRANSFER_BYTES_MAX):
            await self._write(offset + start, data[start : start + TRANSFER_BYTES_MAX])

    async def erase(self, offset: int, length: int) -> None:
        """Make these bytes zeros, durably. Only what has data is written, so a thin LUN does not fill up."""
        for start in range(offset, offset + length, TRANSFER_BYTES_MAX):
            zeros = bytes(min(TRANSFER_BYTES_MAX, offset + length - start))
            with suppress(CommandFailed):  # a bad sector is overwritten
                if await self.read(start, len(zeros)) == zeros:
                    continue
            await self._write(start, zeros)
        await self._unless_illegal(_SYNCHRONIZE_CACHE, b"")  # zeros that were read may be only in the cache

    async def _write(self, offset: int, data: bytes) -> None:
        """Write durably with one command, or with a flush after it.

        Forcing one write to the medium spares the guests a flush of the whole cache, but a LUN need not offer it.
        """
        if not await self._unless_illegal(self._block_command(0x8A, offset, len(data), _FORCE_UNIT_ACCESS), data):
            await self._command(self._block_command(0x8A, offset, len(data)), data, within_s=WRITE_S_MAX)
            await self._unless_illegal(_SYNCHRONIZE_CACHE, b"")

    async def _unless_illegal(self, cdb: bytes, data: bytes) -> bool:
        try:
            await self._command(cdb, data, within_s=WRITE_S_MAX)
        except CommandFailed as error:
            if error.sense_key != _ILLEGAL_REQUEST:
                raise
            return False
        return True

    async def close(self) -> None:
        """End the session, after the command that is under way."""
        with trio.CancelScope(shield=True):
            async with self._lock:
                self._drop()

    def _block_command(self, opcode: int, offset: int, length: int, flags: int = 0) -> bytes:
        assert offset % self.block_bytes == length % self.block_bytes == 0, (offset, length)
        return struct.pack(">BBQI2x", opcode, flags, offset // self.block_bytes, length // self.block_bytes)

    async def _command(self, cdb: bytes, data: bytes = b"", length: int = 0, within_s: float = ANSWER_S_MAX) -> bytes:
        async with self._lock:
            if self._context is None:
                await self._log_in()
            for attempt in range(ATTEMPTS_MAX):
                status, sense_key, answer = await self._send(cdb, data, length, within_s)
                if status == _GOOD:
                    return answer
                if status in (_BUSY, _TASK_SET_FULL):
                    await trio.sleep(0.05 * attempt)
                elif sense_key != _UNIT_ATTENTION:
                    break
            raise CommandFailed(f"{self.name}: {self._error or f'SCSI status {status:#x}'}", sense_key)

    async def _send(self, cdb: bytes, data: bytes, length: int, within_s: float) -> tuple[int, int, bytes]:
        library, size = _library(), len(data) or length
        buffer, sense = ctypes.create_string_buffer(data, size or 1), (c_int * 16)()
        task = library.scsi_create_task(len(cdb), cdb, _DATA_OUT if data else _DATA_IN if length else _NO_DATA, size)
        try:
            if size:
                add = library.scsi_task_add_data_out_buffer if data else library.scsi_task_add_data_in_buffer
                add(task, size, buffer)
            status = await self._await(
                lambda: library.iscsi_scsi_command_async(
                    self._context, self._spec.lun, task, self._callback, None, None
                ),
                within_s,
                lambda status: 0 <= status <= 0xFF,
            )
            library.scsi_task_get_status(task, sense)
            return status, sense[1] if status == _CHECK_CONDITION else 0, buffer.raw[:length]
        finally:
            library.scsi_free_scsi_task(task)

    async def _log_in(self) -> None:
        library, spec = _library(), self._spec
        name, port = split_address(spec.addresses[0])
        try:  # the library would look the name up itself, and block
            family, *_, address = (await trio.socket.getaddrinfo(name, None, type=socket.SOCK_STREAM))[0]
        except (OSError, UnicodeError) as error:
            raise SessionLost(f"the portal {name} has no address: {error}") from error
        portal = f"[{address[0]}]:{port or PORT}" if family == socket.AF_INET6 else f"{address[0]}:{port or PORT}"
        self._context = context = library.iscsi_create_context((spec.initiator or INITIATOR).encode())
        library.iscsi_set_targetname(context, spec.target.encode())
        library.iscsi_set_session_type(context, _NORMAL_SESSION)
        library.iscsi_set_noautoreconnect(context, 1)  # it would try for ever
        if self._session_id:
            library.iscsi_set_isid_random(context, self._session_id >> 16, self._session_id & 0xFFFF)
        if spec.user:
            library.iscsi_set_initiator_username_pwd(context, spec.user.encode(), spec.secret.encode())
        await self._await(
            lambda: library.iscsi_full_connect_async(context, portal.encode(), spec.lun, self._callback, None),
            ANSWER_S_MAX,
            lambda status: status == _GOOD,
        )

    async def _await(self, begin: Callable[[], int], within_s: float, keeps_session: Callable[[int], bool]) -> int:
        """Begin an operation of libiscsi, and wait for its status.

        Whatever goes wrong ends the session, so the library holds no pointer to a task or buffer afterwards.
        """
        where = f"{self.name} at {self._spec.addresses[0]}"
        self._forget_answer()
        try:
            with trio.fail_after(within_s):
                result = begin()
                while result >= 0 and self._status is None:
                    result = _library().iscsi_service(self._context, await self._events())
            if self._status is None or not keeps_session(self._status):
                raise SessionLost(f"{where}: {self._error or self._last_error() or 'the connection was closed'}")
        except BaseException as error:
            self._drop()
            if isinstance(error, trio.TooSlowError):
                raise SessionLost(f"{where} has not answered for {within_s:.0f} s") from error
            raise
        return self._status

    async def _events(self) -> int:
        descriptor, wanted = _library().iscsi_get_fd(self._context), _library().iscsi_which_events(self._context)
        if descriptor < 0 or not wanted:
            await trio.sleep(0.1)
            return 0
        await (trio.lowlevel.wait_writable if wanted & select.POLLOUT else trio.lowlevel.wait_readable)(descriptor)
        poll = select.poll()
        poll.register(descriptor, wanted)
        return sum(events for _, events in poll.poll(0))

    def _forget_answer(self) -> None:
        self._status = None
        self._error = ""

    def _finished(self, _context: int, status: int, _data: int, _private: int) -> None:
        if self._status is None and self._context is not None:
            self._error = self._last_error() if status else ""
            self._status = status

    def _last_error(self) -> str:
        return " ".join((_library().iscsi_get_error(self._context) or b"").decode(errors="replace").split())

    def _drop(self) -> None:
        context = self._context
        self._context = None
        if context is not None:
            _library().iscsi_destroy_context(context)
