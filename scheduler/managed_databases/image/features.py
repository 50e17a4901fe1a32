"""What an image has that an instance's data can come to depend on.

Problem: a column of PostGIS can't be read without PostGIS. An index on text is wrong under another version of the C
library or of ICU, because the sort order changes. Each Debian release has its own version of both.

Idea: the build writes these features to an unused sector of the disk, so that they travel with the file. The import
copies them to the image's properties, where the controller compares them.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

EXTENSIONS_PROPERTY: Final = "ringstead_datastore_extensions"
LIBC_PROPERTY: Final = "ringstead_datastore_libc"
POSTGIS: Final = "postgis"
PGVECTOR: Final = "vector"
SECTOR_BYTES: Final = 512
LABEL_SECTOR: Final = 2047
"""The last one between the boot loader and the first partition."""
_MAGIC: Final = b"ringstead database image 1\n"


@dataclass(frozen=True, slots=True)
class Features:
    """The extensions and the C library that an image has, or that data needs.

    `extensions` are those beyond contrib, sorted. `libc` is a version such as `2.36`; empty if it is not known.
    """

    extensions: tuple[str, ...] = ()
    libc: str = ""

    @classmethod
    def of(cls, properties: Mapping[str, str]) -> Features:
        """Read the features from an image's properties."""
        names = properties.get(EXTENSIONS_PROPERTY, "").replace(",", " ").split()
        return cls(tuple(sorted(names)), properties.get(LIBC_PROPERTY, ""))

    def properties(self) -> dict[str, str]:
        """Return the features as an image's properties, without the empty ones."""
        found = {EXTENSIONS_PROPERTY: ",".join(self.extensions), LIBC_PROPERTY: self.libc}
        return {name: value for name, value in found.items() if value}

    def joined(self, later: Features) -> Features:
        """Return what data needs that has been on this image and then on the later one."""
        extensions = sorted({*self.extensions, *later.extensions})
        return Features(tuple(extensions), self.libc or later.libc)

    def lacks(self, needed: Features) -> list[str]:
        """Return, in words, each needed feature that this image lacks."""
        missing = [f"the extension {name}" for name in needed.extensions if name not in self.extensions]
        if needed.libc not in ("", self.libc):
            missing.append(f"the sort order of glibc {needed.libc}")
        return missing

    def label(self) -> bytes:
        """Return the sector that carries the features on the image's disk."""
        text = _MAGIC + json.dumps(self.properties()).encode()
        return text.ljust(SECTOR_BYTES, b"\0")


NO_FEATURES: Final = Features()


def read_features(file: Path) -> Features:
    """Read the features from the label of a qcow2 file. Raises OSError if the file or its label can't be read.

    An image from an earlier release has no label, and no features.
    """
    if shutil.which("qemu-img") is None:
        raise OSError(f"reading {file} needs qemu-img; install the package qemu-utils or qemu-img")
    with tempfile.TemporaryDirectory() as folder:
        start = Path(folder, "start")
        operands = (f"if={file.absolute()}", f"of={start}", f"bs={SECTOR_BYTES}", f"count={LABEL_SECTOR + 1}")
        done = subprocess.run(("qemu-img", "dd", "-f", "qcow2", *operands), capture_output=True, check=False)
        if done.returncode:
            reason = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
            raise OSError(f"{file} can't be read as a qcow2 file: {reason}")
        label = start.read_bytes()[LABEL_SECTOR * SECTOR_BYTES :].rstrip(b"\0")
    if not label.startswith(_MAGIC):
        return NO_FEATURES
    try:
        return Features.of(json.loads(label.removeprefix(_MAGIC)))
    except (ValueError, AttributeError):
        raise OSError(f"the label of {file} is damaged; build the image again") from None
