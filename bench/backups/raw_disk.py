"""The raw disk that Ringstead and restic back up: the demo image, grown, with large files in its root file system.

The files are made of this machine's libraries, so they compress as programs do. Each repetition of that sample has its
byte values permuted anew, so that nothing can be deduplicated.
"""

from __future__ import annotations

import errno
import os
import random
import re
import struct
import subprocess
import zlib
from collections.abc import Iterator
from functools import cache
from itertools import islice
from pathlib import Path
from typing import Final

from bench.systems.base import SystemFailed, program
from scheduler.images.demo.build import ROOT_AT, SECTOR_BYTES

MIB: Final = 1 << 20
PAGE_BYTES: Final = 4096
"""A block of the file system."""
SMALL_FILE: Final = "/data/note.txt"
SMALL_CONTENT: Final = b"One small file among large ones.\n" * 30
_SAMPLE_MIB: Final = 32
_FILE_BYTES_MAX: Final = 512 * MIB
_PARTITION_SIZE_AT: Final = 458
_EXTENT: Final = re.compile(r"\d+ - +\d+ +(\d+) - +(\d+)")
"""A file's blocks and the disk's, as debugfs lists them."""
_ZEROS_CHECKSUM: Final = zlib.crc32(bytes(MIB))


@cache
def _sample() -> tuple[bytes, ...]:
    """Return pieces of 1 MiB, with at most half a MiB of each library."""

    def parts() -> Iterator[bytes]:
        for path in sorted(Path("/usr/lib").glob("*/lib*.so.*")):
            if not path.is_symlink():
                with path.open("rb") as file:
                    yield file.read(MIB // 2)

    data = b"".join(islice(parts(), 1000))
    if len(data) < _SAMPLE_MIB * MIB:
        raise SystemFailed(f"/usr/lib has fewer than {_SAMPLE_MIB} MiB of libraries for the sample data")
    return tuple(data[start : start + MIB] for start in range(0, _SAMPLE_MIB * MIB, MIB))


def sample_data(chance: random.Random) -> Iterator[bytes]:
    """Yield pieces of 1 MiB for ever."""
    while True:
        table = bytes(chance.sample(range(256), 256))
        yield from (piece.translate(table) for piece in _sample())


def run(*command: str | Path, given: str = "", **environment: str) -> str:
    """Run a program, and return what it prints. Raises SystemFailed."""
    variables = {**os.environ, **environment}
    done = subprocess.run(command, input=given, env=variables, capture_output=True, text=True, check=False)
    if done.returncode:
        raise SystemFailed(f"{' '.join(map(str, command))}: {done.stderr.strip() or done.stdout.strip()}")
    return done.stdout


class RawDisk:
    """A sparse file that boots. Methods raise SystemFailed."""

    def __init__(self, path: Path, image: Path, size_bytes: int) -> None:
        self.path = path
        self.size_bytes = size_bytes
        self.files_bytes = 0
        self._files: list[str] = []
        self._chance = random.Random(0)
        self._checksums: dict[int, int] = {}
        self._device = f"{path}?offset={ROOT_AT}"
        run(program("qemu-img"), "convert", "-f", "qcow2", "-O", "raw", image, path)
        with path.open("r+b") as file:
            file.truncate(size_bytes)
            file.seek(_PARTITION_SIZE_AT)
            file.write(struct.pack("<I", (size_bytes - ROOT_AT) // SECTOR_BYTES))
        self._grow_file_system()
        self._change("mkdir /data")
        self._add_file(SMALL_FILE, iter([SMALL_CONTENT]))

    def _grow_file_system(self) -> None:
        """Grow it in a file of its own: resize2fs would cut the disk off at the file system's size."""
        partition = self.path.with_suffix(".partition")
        with self.path.open("r+b") as disk, partition.open("w+b") as file:
            for offset, data in _pieces(disk.fileno()):
                if offset >= ROOT_AT:
                    os.pwrite(file.fileno(), data, offset - ROOT_AT)
            file.truncate(self.size_bytes - ROOT_AT)
            run(program("resize2fs"), "-f", partition, RESIZE2FS_FORCE_LAZY_ITABLE_INIT="1")
            for offset, data in _pieces(file.fileno()):
                os.pwrite(disk.fileno(), data, offset + ROOT_AT)
        partition.unlink()

    def _change(self, command: str) -> None:
        run(program("debugfs"), "-w", "-R", command, self._device)

    def _add_file(self, name: str, pieces: Iterator[bytes]) -> None:
        source = self.path.with_suffix(".file")
        with source.open("wb") as file:
            file.writelines(pieces)
        self._change(f"write {source} {name}")
        if f"Size: {source.stat().st_size}\n" not in run(program("debugfs"), "-R", f"stat {name}", self._device):
            raise SystemFailed(f"debugfs has not written {name}")  # it exits with 0 after an error
        source.unlink()

    def fill_to(self, files_bytes: int) -> None:
        """Add large files until they have that many bytes, in whole MiB."""
        while (size_bytes := min(_FILE_BYTES_MAX, files_bytes - self.files_bytes)) >= MIB:
            self._files.append(f"/data/{len(self._files)}.bin")
            self._add_file(self._files[-1], islice(sample_data(self._chance), size_bytes // MIB))
            self.files_bytes += size_bytes

    def scatter(self, count: int) -> list[tuple[int, bytes]]:
        """Overwrite so many pages of the large files with random bytes. Return their offsets and data."""
        commands = "".join(f"dump_extents -l {name}\n" for name in self._files)
        extents = _EXTENT.findall(run(program("debugfs"), "-f", "-", self._device, given=commands))
        pages = [page for first, last in extents for page in range(int(first), int(last) + 1)]
        writes = [
            (ROOT_AT + page * PAGE_BYTES, self._chance.randbytes(PAGE_BYTES))
            for page in self._chance.sample(pages, count)
        ]
        with self.path.open("r+b") as file:
            for offset, data in writes:
                os.pwrite(file.fileno(), data, offset)
                start = offset - offset % MIB
                self._checksums[start] = zlib.crc32(os.pread(file.fileno(), MIB, start))
        return writes

    def changes(self) -> Iterator[tuple[int, bytes]]:
        """Yield the offset and data of each MiB that has changed since the last call, other than by `scatter`."""
        with self.path.open("rb") as file:
            for offset, data in _pieces(file.fileno()):
                checksum = zlib.crc32(data)
                if self._checksums.get(offset, _ZEROS_CHECKSUM) != checksum:
                    self._checksums[offset] = checksum
                    yield offset, data


def _pieces(descriptor: int) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and data of each MiB of a file that is not a hole."""
    offset = 0
    while True:
        try:
            offset = os.lseek(descriptor, offset, os.SEEK_DATA) // MIB * MIB
        except OSError as error:
            if error.errno != errno.ENXIO:
                raise
            return
        yield offset, os.pread(descriptor, MIB, offset)
        offset += MIB
