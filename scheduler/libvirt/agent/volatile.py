"""A VM's folder in memory, for the files that QEMU and libvirt write in plain text. All methods block.

It lies in /dev/shm, which needs no root, and which outlasts a restart of the agent: systemd empties /run/ringstead then.
A link in the VM's own folder leads to it.
"""

from __future__ import annotations

import shutil
import stat
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Final

MEMORY: Final = Path("/dev/shm")
_PREFIX: Final = "ringstead-vm-"


@dataclass(frozen=True)
class VolatileFolder:
    link: Path

    def exists(self) -> bool:
        """Whether the folder is still there. After a reboot, any user could have made one with its name."""
        try:
            target = self.link.readlink()
            about = target.lstat()
        except FileNotFoundError:
            return False
        is_ours = about.st_uid in (0, self.link.lstat().st_uid)
        return is_ours and stat.S_ISDIR(about.st_mode) and target.name.startswith(_PREFIX)

    def create(self) -> None:
        """Make the folder, unless it exists. QEMU may open its files, and cannot replace them. Raises OSError."""
        if not self.exists():
            target = Path(tempfile.mkdtemp(prefix=_PREFIX, dir=MEMORY))
            target.chmod(0o711)
            self.link.unlink(missing_ok=True)
            self.link.symlink_to(target)

    def remove(self) -> None:
        """Delete the folder with its files."""
        if self.exists():
            shutil.rmtree(self.link.readlink(), ignore_errors=True)
