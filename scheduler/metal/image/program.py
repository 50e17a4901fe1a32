"""Our own code for the ramdisk and for a node's first boot: only the installer and its protocol."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Final

FILES: Final = Path(__file__).with_name("files")
_SCHEDULER: Final = Path(__file__).parents[2]


def copy_installer(folder: Path) -> None:
    """`scheduler` and `scheduler.metal` become namespace packages, because their own `__init__` files import more."""
    target = folder / "scheduler"
    (target / "metal/installer").mkdir(parents=True)
    for source in (_SCHEDULER / "installer_protocol.py", *_SCHEDULER.glob("metal/installer/*.py")):
        shutil.copyfile(source, target / source.relative_to(_SCHEDULER))
