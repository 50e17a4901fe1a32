"""What `pool check` reads of a host's AppArmor rules and mounts. It needs no privileges, and asks no file server."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

APPARMOR: Final = Path("/etc/apparmor.d")
_INCLUDE: Final = re.compile(r"^\s*#?include\s+(?:if exists\s+)?<([^>]*libvirt-qemu[^>]*)>", re.MULTILINE)
_RULE: Final = re.compile(r'^\s*(?:allow\s+)?"?(/[^"\s]*)"?\s+(?=\w*r)(?=\w*w)\w+\s*,', re.MULTILINE)
_GLOBS: Final = {"**": ".*", "*": "[^/]*"}


def missing_rules(wanted: Iterable[str], folder: Path = APPARMOR) -> tuple[str, ...]:
    """The rules that QEMU lacks to read and write these paths, which may end in `**`. Blocks."""
    text = _read(folder / "abstractions/libvirt-qemu")
    for included in (folder / name for name in _INCLUDE.findall(text)):
        text += "".join(map(_read, included.glob("[!.]*") if included.is_dir() else [included]))
    globs = (re.split(r"(\*\*?)", each) for each in _RULE.findall(text))
    patterns = ["".join(_GLOBS.get(part) or re.escape(part) for part in parts) for parts in globs]
    return tuple(
        f"{path} rw," for path in wanted if not any(re.fullmatch(p, path.replace("**", "a/b")) for p in patterns)
    )


def _read(path: Path) -> str:
    with suppress(OSError):
        return path.read_text(errors="replace") + "\n"
    return ""


def on_nfs3(paths: Mapping[str, Path], mounts: str) -> tuple[str, ...]:
    """The names of the paths that are on NFS before version 4, by the text of /proc/self/mounts. Pure."""
    is_old = {}
    for _, point, kind, options, *_ in (line.split(" ") for line in mounts.split("\n") if line):
        unescaped = re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), point)
        is_old[Path(unescaped)] = kind == "nfs" and ",vers=4" not in options
    return tuple(
        name for name, path in paths.items() if next((is_old[p] for p in (path, *path.parents) if p in is_old), False)
    )
