"""Reading and removing the files of a cluster that runs.

Its processes create, rename and remove files at any time. `Path.rglob` and `shutil.rmtree` list a folder first, and fail
if it has changed by the time they reach an entry.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from fnmatch import fnmatch
from pathlib import Path


def read_files(folder: Path, pattern: str = "*", size_bytes_max: int | None = None) -> Iterator[tuple[Path, bytes]]:
    """Path and content of the matching files below a folder, without those that vanish meanwhile."""
    paths = [Path(parent, name) for parent, _, names in os.walk(folder) for name in names if fnmatch(name, pattern)]
    for path in sorted(paths):
        try:
            if not path.is_file() or (size_bytes_max is not None and path.stat().st_size > size_bytes_max):
                continue
            content = path.read_bytes()
        except FileNotFoundError:
            continue
        yield path, content


def remove_at_once(folder: Path) -> None:
    """Take a folder away in one step, as when its disk is pulled out."""
    away = folder.with_name(f".{folder.name}.removed")
    folder.rename(away)
    shutil.rmtree(away, ignore_errors=True)  # a system call that began before the rename may still change it
