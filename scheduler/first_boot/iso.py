"""Small ISO 9660 file systems, with Rock Ridge names for Unix and Joliet names for Windows.

Problem: pycdlib takes milliseconds to lay out a file system, and nearly all config drives have the same layout.

Idea: the layout depends only on the label, the paths and each file's number of blocks. pycdlib writes it once, with files
full of zeros. A copy then gets the real contents, and their lengths in the directory records (ECMA-119, 9.1.3 and 9.1.4).
Its timestamps are those of the layout.

Invariant: the cache holds no file contents, so nothing of one server can reach another's drive.
"""

from __future__ import annotations

import io
import re
from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from pathlib import PurePosixPath
from typing import Final

BLOCK_BYTES: Final = 2048


@dataclass(frozen=True, slots=True)
class _Offsets:
    """The offsets in an image of a file's content, and of its length in each directory tree."""

    content: int
    lengths: tuple[int, ...]


def iso_image(label: str, files: Mapping[str, bytes]) -> bytearray:
    """A file system with these files, by relative path."""
    sizes = tuple((path, len(data) + -len(data) % BLOCK_BYTES) for path, data in files.items())
    blank, places = _layout(label, sizes)
    image = bytearray(blank)
    for path, offsets in places.items():
        data = files[path]
        image[offsets.content : offsets.content + len(data)] = data
        for at in offsets.lengths:
            image[at : at + 8] = _both_endian(len(data))
    return image


@lru_cache(32)
def _layout(label: str, sizes: tuple[tuple[str, int], ...]) -> tuple[bytes, Mapping[str, _Offsets]]:
    """An image whose files are zeros, and the offsets of those that are not empty."""
    from pycdlib.pycdlib import PyCdlib

    iso = PyCdlib()
    iso.new(interchange_level=3, vol_ident=label, joliet=3, rock_ridge="1.09")
    paths = {PurePosixPath("/", name): size for name, size in sizes}
    for folder in sorted({parent for path in paths for parent in path.parents if parent.name}):
        iso.add_directory(_iso_name(folder), rr_name=folder.name, joliet_path=str(folder))
    for path, size in paths.items():
        iso.add_fp(io.BytesIO(bytes(size)), size, f"{_iso_name(path)};1", rr_name=path.name, joliet_path=str(path))
    written = io.BytesIO()
    iso.write_fp(written)
    blank = written.getvalue()
    places = {
        name: _offsets(blank, iso.get_record(joliet_path=f"/{name}").extent_location(), size)
        for name, size in sizes
        if size
    }
    iso.close()
    return blank, places


def _offsets(blank: bytes, block: int, size_bytes: int) -> _Offsets:
    records = re.finditer(re.escape(_both_endian(block) + _both_endian(size_bytes)), blank)
    lengths = tuple(record.end() - 8 for record in records)
    assert len(lengths) == 2, "one record in the primary tree, and one in Joliet's"
    return _Offsets(block * BLOCK_BYTES, lengths)


def _both_endian(value: int) -> bytes:
    return value.to_bytes(4, "little") + value.to_bytes(4, "big")


def _iso_name(path: PurePosixPath) -> str:
    return str(path).upper().replace("-", "_")
