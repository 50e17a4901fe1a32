"""What a peer remembers of a device, to find out whether its directory was put back to an older state.

The device tells its progress, and a filling of it begins with OLD_COPY once it knows that it was put back; why, and what
progress is made of, says `storage_node/device/files/progress.py`. To its peers progress is opaque.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

OLD_COPY: Final = "old copy "
"""How the name of a filling begins whose device was put back to an older state: it may hold what was deleted since."""
REPLACEMENT: Final = "replacement "
"""In the name of a filling whose device was made empty in the place of one that held data. It follows OLD_COPY."""
FIRST: Final = "first "
"""How the name of a filling begins whose device replaces none, and has lost nothing since it was made."""
ACCEPTED: Final = "accepted "
"""Before the name of a filling in MarkFilled: the operator accepts the loss of what the former device held."""
UUIDS_MAX: Final = 16


def is_old_copy(filling: str) -> bool:
    """Whether a device with a filling of this name may hold what was deleted for good, so that nothing is copied from it."""
    return filling.startswith(OLD_COPY)


def is_replacement(filling: str) -> bool:
    """Whether a device with a filling of this name stands for a former one, whose data may still exist."""
    return filling.removeprefix(OLD_COPY).startswith(REPLACEMENT)


class Remembered:
    """What a peer remembers of the device at one place of the ring."""

    __slots__ = ("progress", "uuids")

    def __init__(self, uuids: Sequence[bytes] = (), progress: bytes = b"") -> None:
        self.uuids = list(uuids)
        """Of the devices that were seen there, the latest last."""
        self.progress = progress
        """The newest that was heard of it."""

    def question(self, uuid: bytes) -> bytes:
        """What to ask the device that is there now (CheckProgress); empty if there is nothing to ask."""
        return self.progress if uuid in self.uuids else b""

    def note(self, uuid: bytes, progress: bytes) -> None:
        """The device there has this uuid and has come so far."""
        if not self.uuids or self.uuids[-1] != uuid:
            self.uuids = [*(known for known in self.uuids if known != uuid), uuid][-UUIDS_MAX:]
            self.progress = progress
        elif progress:
            self.progress = progress
