"""Searches files for a planted text, as somebody would who has the drive and no key."""

from __future__ import annotations

import base64
import os
import re
import zlib
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

from scheduler.formats.zstd import zstd

_BASE64 = [re.compile(start + rb"[A-Za-z0-9+/]{16,}") for start in (b"VFBNMX", b"eA")]
"""The start of a packed `Nvram`, with and without a TPM."""
_BASE85 = re.compile(rb'"nvram": "([^"]+)"')
"""How a record has bytes."""
_ZLIB = re.compile(rb"\x78[\x01\x5e\x9c\xda]")
_ZSTD = re.compile(rb"\x28\xb5\x2f\xfd")
_STREAM_BYTES_MAX = 8 << 20


def files_with(text: bytes, *folders: Path) -> list[Path]:
    """List the files below these folders that have the text."""
    return sorted(path for path, _ in search([text], *folders))


def search(texts: Collection[bytes], *folders: Path) -> Iterator[tuple[Path, bytes]]:
    """Yield each regular file with each text that it has: plain, in hex, compressed, or in an encoded `Nvram`."""
    paths = (Path(parent, name) for folder in folders for parent, _, names in os.walk(folder) for name in names)
    for path in paths:
        if path.is_symlink() or not path.is_file():
            continue
        found: set[bytes] = set()
        with suppress(FileNotFoundError), path.open("rb") as file:  # a service may have replaced it
            for form in (form for data in _extents(file.fileno()) for form in _forms(data)):
                found.update(text for text in texts if text in form or text.hex().encode() in form)
        yield from ((path, text) for text in found)


def _extents(descriptor: int) -> Iterator[bytes]:
    """Yield what a file has between its holes."""
    end = 0
    while True:
        try:
            start = os.lseek(descriptor, end, os.SEEK_DATA)
        except OSError:
            return
        end = os.lseek(descriptor, start, os.SEEK_HOLE)
        yield os.pread(descriptor, end - start, start).rstrip(b"\0") + bytes(16)  # logs are filled with zeros


def _forms(data: bytes) -> Iterator[bytes]:
    decoded = [base64.b64decode(found[: len(found) // 4 * 4]) for each in _BASE64 for found in each.findall(data)]
    decoded += map(base64.b85decode, _BASE85.findall(data))
    for form in (data, *decoded):
        yield form
        for found in _ZLIB.finditer(form):
            with suppress(zlib.error):
                stream = memoryview(form)[found.start() : found.start() + _STREAM_BYTES_MAX]
                yield zlib.decompressobj().decompress(stream, _STREAM_BYTES_MAX)
    for found in _ZSTD.finditer(data):
        with suppress(zstd.ZstdError):
            stream = memoryview(data)[found.start() : found.start() + _STREAM_BYTES_MAX]
            yield zstd.ZstdDecompressor().decompress(stream, _STREAM_BYTES_MAX)
