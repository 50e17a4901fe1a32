"""The file that names a storage directory. The disk service reads it too, and must not load libvirt."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

LABEL: Final = "ringstead-storage.json"


@dataclass(frozen=True)
class Label:
    """The label that names the storage."""

    uuid: str
