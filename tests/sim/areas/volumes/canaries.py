"""One bug for each operation."""

from __future__ import annotations

from functools import partial
from unittest.mock import AsyncMock, patch

from scheduler.lifecycle.actions import resize, volume_move
from scheduler.lifecycle.images.saved_images import SavedImage
from scheduler.records.disk_ids import FlavorDisk
from tests.sim.area import Canary
from tests.sim.areas.volumes.run import IMAGE_DELETION


def _canary(name: str, seed: int, operation: str, *bug: object, fault: str = IMAGE_DELETION) -> Canary:
    """`bug` is for `patch.object`."""
    return Canary(name, (seed,), replaced=partial(patch.object, *bug), kinds=(fault,), focus={"operation": operation})


CANARIES = (
    _canary("a move leaves the snapshots behind", 1, "move", volume_move, "_snapshots", AsyncMock(return_value=[])),
    _canary("a resize erases the ephemeral disk", 1, "resize", resize, "_other_swap", lambda *_: list(FlavorDisk)),
    _canary("a deleted image is saved to its end", 1, "save", SavedImage, "_check", AsyncMock()),
)
