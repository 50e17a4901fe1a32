"""The least processor time that an upload can take in plain Python. `bench.erasure --floor` compares ours with it.

    python bench/upload_floor.py FOLDER copies|ec MIB COUNT

One process stands for the proxy: it receives, computes the MD5, encodes, checksums and sends. One process for each device
receives, checksums, writes directly, and syncs a file for each object. All use blocking calls and large buffers. There is no
HTTP, no metadata and no quorum. The client's time is not counted.
"""

from __future__ import annotations

import argparse
import hashlib
import mmap
import os
import socket
from collections.abc import Callable, Sequence
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from resource import RUSAGE_CHILDREN, getrusage
from typing import Final

import xxhash
from pyeclib.ec_iface import ECDriver

MIB: Final = 1 << 20
BLOCK_BYTES: Final = 4096
"""Direct writes are multiples of this."""

Split = Callable[[bytes], Sequence[bytes]]
"""Turns a MiB into one piece for each device."""


def connection() -> tuple[socket.socket, socket.socket]:
    """Return the sending and the receiving end of a TCP connection on loopback."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        sender = socket.create_connection(listener.getsockname())
        receiver, _ = listener.accept()
    return sender, receiver


def run_proxy(client: socket.socket, devices: Sequence[socket.socket], split: Split, size_mib: int, count: int) -> None:
    for _ in range(count):
        md5 = hashlib.md5()
        for _ in range(size_mib):
            data = client.recv(MIB, socket.MSG_WAITALL)
            md5.update(data)
            for device, piece in zip(devices, split(data), strict=True):
                xxhash.xxh3_64_digest(piece)
                device.sendall(piece)


def run_device(proxy: socket.socket, prefix: Path, piece_bytes: int, size_mib: int, count: int) -> None:
    padding_bytes = -piece_bytes % BLOCK_BYTES
    buffer = memoryview(mmap.mmap(-1, piece_bytes + padding_bytes))
    for number in range(count):
        file = os.open(f"{prefix}-{number}", os.O_WRONLY | os.O_CREAT | os.O_DIRECT)
        for _ in range(size_mib):
            proxy.recv_into(buffer, piece_bytes, socket.MSG_WAITALL)
            xxhash.xxh3_64_digest(buffer)
            os.write(file, buffer)
        os.fdatasync(file)
        os.close(file)


def three_copies(data: bytes) -> list[bytes]:
    return [data] * 3


def cpu_ms_per_mib(folder: Path, split: Split, size_mib: int, count: int) -> float:
    """Upload `count` objects into the folder, and return the processor time of the proxy and the devices."""
    data = os.urandom(MIB)
    pieces = split(data)
    client, front = connection()
    senders, receivers = zip(*(connection() for _ in pieces), strict=True)
    jobs = [partial(run_proxy, front, senders, split)]
    for index, receiver in enumerate(receivers):
        jobs.append(partial(run_device, receiver, folder / str(index), len(pieces[0])))
    processes = [get_context("fork").Process(target=job, args=(size_mib, count), daemon=True) for job in jobs]
    before = getrusage(RUSAGE_CHILDREN)
    for process in processes:
        process.start()
    client.settimeout(60)  # a device that has failed takes no more
    for _ in range(size_mib * count):
        client.sendall(data)
    for process in processes:
        process.join(60)
        if process.exitcode != 0:
            raise SystemExit("a process has failed, so nothing was measured")
    after = getrusage(RUSAGE_CHILDREN)
    cpu_s = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    return cpu_s * 1000 / (size_mib * count)


def main() -> None:
    parser = argparse.ArgumentParser(description="Measure the least processor time of an upload.")
    parser.add_argument("folder", type=Path)
    parser.add_argument("mode", choices=("copies", "ec"))
    parser.add_argument("mib", type=int, help="the size of an object")
    parser.add_argument("count", type=int, help="the number of objects")
    arguments = parser.parse_args()
    split: Split = three_copies
    if arguments.mode == "ec":
        split = ECDriver(k=4, m=2, ec_type="isa_l_rs_cauchy").encode
    print(f"{cpu_ms_per_mib(arguments.folder, split, arguments.mib, arguments.count):.1f} ms a MiB")


if __name__ == "__main__":
    main()
