"""Where this machine's hosts keep their data, for commands that have only the settings of another service.

The disk service leaves the path beside the control sockets. The note stays when the service ends.
"""

from __future__ import annotations

import os
from pathlib import Path


def note_host(socket_dir: Path, title: str, folder: Path) -> None:
    """`title` is the name of the service."""
    (socket_dir / f"{title}.host").write_bytes(bytes(folder.absolute()))


def noted_hosts(socket_dir: Path) -> list[Path]:
    """The folders of the hosts whose disk service has run here."""
    return [Path(os.fsdecode(note.read_bytes())) for note in socket_dir.glob("*.host")]
