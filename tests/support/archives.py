"""Tar archives, made in memory."""

from __future__ import annotations

import io
import tarfile
from typing import Any

ArchiveEntry = tuple[tarfile.TarInfo, bytes]


def entry(name: str, content: bytes = b"data", **attributes: Any) -> ArchiveEntry:
    info = tarfile.TarInfo(name)
    info.size = len(content)
    for attribute, value in attributes.items():
        setattr(info, attribute, value)
    return info, content


def tar(*entries: ArchiveEntry | str, **options: Any) -> bytes:
    """A name stands for a file of four bytes. `options` are those of `tarfile.open`."""
    written = io.BytesIO()
    with tarfile.open(fileobj=written, mode="w", **options) as archive:
        for info, content in (entry(one) if isinstance(one, str) else one for one in entries):
            archive.addfile(info, io.BytesIO(content))
    return written.getvalue()
