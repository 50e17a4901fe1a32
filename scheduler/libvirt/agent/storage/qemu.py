"""Running `qemu-img` and `qemu-nbd`. Formats are always given, so QEMU never guesses one."""

from __future__ import annotations

import os
import socket
import subprocess
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final

import trio

from scheduler.drivers.hypervisor import HypervisorError, NextSr, Refused, TryAgain
from scheduler.libvirt.agent.storage.base import QemuImage

OPEN_S_MAX: Final = 120.0
CLOSE_S_MAX: Final = 30.0
_WRITE_BACK_S: Final = 0.2
_ACTIVATED: Final = 'LISTEN_FDS=1 LISTEN_PID=$$ exec qemu-nbd "$@" 3<&0 </dev/null'
"""Socket activation: the server takes a listening socket that already has its one client."""


def qcow2(path: Path) -> QemuImage:
    """One of our qcow2 files. Its header gives the format of its backing file."""
    return QemuImage(f"driver=qcow2,file.driver=file,file.filename={str(path).replace(',', ',,')}", file=path)


async def img(*arguments: str | Path) -> bytes:
    """What `qemu-img` prints. Raises NextSr if the storage is full, TryAgain if the file is in use, Refused."""
    try:
        done = await trio.run_process(["qemu-img", *arguments], capture_stdout=True, capture_stderr=True, check=False)
    except FileNotFoundError:
        raise Refused("qemu-img is missing; install the package qemu-utils") from None
    if done.returncode:
        raise _failure(done.stderr or f"qemu-img ended with status {done.returncode}".encode())
    return done.stdout


async def commit(path: Path) -> None:
    """Write a layer into its backing file, durably. The layer stays as it is."""
    await img("commit", "-q", "-d", "-t", "writeback", "--image-opts", qcow2(path).options)


def _failure(errors: bytes) -> HypervisorError:
    """Return the error for what a failed QEMU tool has printed. Only its words tell the causes apart."""
    text = " ".join(errors.decode(errors="replace").split())[:400]
    if "No space left" in text or "quota exceeded" in text:
        return NextSr(text)
    if '" lock' in text or "lock byte" in text:
        return TryAgain(text)
    return Refused(text)


@asynccontextmanager
async def served(image: QemuImage, *options: str, writable: bool = False) -> AsyncIterator[trio.SocketStream]:
    """A connection to a `qemu-nbd` that has the disk open. Raises as `img`.

    Nobody else can connect, and the server ends with the connection, so it does not outlive a killed agent.
    """
    mode = ("--cache=writeback", "--discard=unmap") if writable else ("--read-only",)
    command = ["sh", "-c", _ACTIVATED, "qemu-nbd", *mode, *options, *image.arguments, "--image-opts", image.options]
    with socket.socket(socket.AF_UNIX) as listening, socket.socket(socket.AF_UNIX) as client:
        with tempfile.TemporaryDirectory(dir="/tmp") as folder:  # not TMPDIR: a socket's path must be short
            listening.bind(f"{folder}/nbd")
            listening.listen()
            client.connect(f"{folder}/nbd")
        with tempfile.TemporaryFile() as errors:
            with trio.CancelScope(shield=True):
                process = await trio.lowlevel.open_process(
                    command, stdin=listening.fileno(), stdout=subprocess.DEVNULL, stderr=errors
                )
            listening.close()
            stream = trio.SocketStream(trio.socket.socket(fileno=client.detach()))
            try:
                if not await _greets(stream):
                    errors.seek(0)
                    raise _failure(errors.read(4096) or b"qemu-nbd did not open the disk")
                yield stream
            finally:
                await _end(stream, process)


async def write_back(file: Path) -> None:
    """Keep sending what is written to a file on to its drive. Runs until cancelled.

    QEMU syncs a qcow2 file for each 512 MiB that it allocates, and its client would wait for all of that at once.
    """

    def start_writing() -> None:
        with suppress(OSError), file.open("rb") as opened:  # QEMU's own sync reports an error
            os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    while True:
        await trio.sleep(_WRITE_BACK_S)
        await trio.to_thread.run_sync(start_writing, abandon_on_cancel=True)


async def _greets(stream: trio.SocketStream) -> bool:
    with trio.move_on_after(OPEN_S_MAX):
        try:
            return bool(await stream.socket.recv(1, socket.MSG_PEEK))
        except ConnectionError:
            return False
    return False


async def _end(stream: trio.SocketStream, process: trio.Process) -> None:
    with trio.CancelScope(shield=True):
        await stream.aclose()
        process.terminate()  # QEMU closes its files properly on SIGTERM
        with trio.move_on_after(CLOSE_S_MAX):
            await process.wait()
        process.kill()
        await process.wait()
