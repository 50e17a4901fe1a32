"""A VM's folder in memory, for the files that QEMU and libvirt write in plain text. All methods block.

It lies in /dev/shm, which needs no root, and which outlasts a restart of the agent: systemd empties /run/ringstead then.
A link in the VM's own folder leads to it.

Invariant: its name has the inode of that folder. So a copy of a host's folder never reads or deletes the original's files.
"""

from __future__ import annotations

import shutil
import stat
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Final

MEMORY: Final = Path("/dev/shm")


@dataclass(frozen=True)
class VolatileFolder:
    link: Path

    def _prefix(self) -> str:
        return f"ringstead-vm-{self.link.parent.stat().st_ino}-"

    def exists(self) -> bool:
        """Whether the folder is still there. After a reboot, any user could have made one with its name."""
        if not self.link.is_symlink():
            return False
        try:
            target = self.link.readlink()
            about = target.lstat()
        except FileNotFoundError:
            return False
        is_ours = about.st_uid in (0, self.link.lstat().st_uid)
        return is_ours and stat.S_ISDIR(about.st_mode) and target.name.startswith(self._prefix())

    def create(self) -> None:
        """Make the folder, unless it exists. QEMU may open its files, and cannot replace them. Raises OSError."""
        if not self.exists():
            target = Path(tempfile.mkdtemp(prefix=self._prefix(), dir=MEMORY))
            target.chmod(0o711)
            shutil.rmtree(self.link, ignore_errors=True)  # a copy may have followed the link
            self.link.unlink(missing_ok=True)
            self.link.symlink_to(target)

    def remove(self) -> None:
        """Delete the folder with its files."""
        if self.exists():
            shutil.rmtree(self.link.readlink(), ignore_errors=True)
