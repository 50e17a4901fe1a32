"""Our own code for the ramdisk and for a node's first boot: only the installer and its protocol."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Final

FILES: Final = Path(__file__).with_name("files")
_SCHEDULER: Final = Path(__file__).parents[2]


def copy_installer(folder: Path) -> None:
    """Copy the installer's modules into the folder.

    The packages above them become namespace packages, because their own `__init__` files import more.
    """
    for source in (_SCHEDULER / "formats/installer_protocol.py", *_SCHEDULER.glob("metal/installer/*.py")):
        target = folder / "scheduler" / source.relative_to(_SCHEDULER)
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(source, target)
