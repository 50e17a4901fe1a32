"""Our own code for the ramdisk and for a node's first boot: only the installer and what it imports."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Final

FILES: Final = Path(__file__).with_name("files")
_SOURCE_ROOT: Final = Path(__file__).parents[3]
_IMPORTED: Final = (
    "scheduler/formats/installer_protocol.py",
    "ringstead_common/control_characters.py",
    "ringstead_common/tls.py",
)
"""What the installer imports from outside its folder. These need only the standard library."""


def copy_installer(folder: Path) -> None:
    """Copy the installer's modules, and the few that it imports, into the folder.

    The packages above them become namespace packages, because their own `__init__` files import more.
    """
    imported = [_SOURCE_ROOT / name for name in _IMPORTED]
    for source in (*imported, *_SOURCE_ROOT.glob("scheduler/metal/installer/*.py")):
        target = folder / source.relative_to(_SOURCE_ROOT)
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(source, target)
