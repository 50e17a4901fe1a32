"""What a node remembers of the cluster's devices across restarts: how far each had come, and when all was last in order.

Problem: a device whose directory was put back to an older state may hold objects that were deleted, while the notes of their
deletion were reclaimed everywhere. Only somebody who remembers more than the device can tell
(storage_node/device/files/progress.py), and whether a name is missing elsewhere because it was deleted, or because the
others missed the write, must be told as well.

Idea: a small file in each node's folder. It has the newest progress that was heard of each device, and for each cell (a
partition, of a kind of thing) when all of its primaries were last found alike, with every device answering. What is older
than that moment was on all of them then; who lacks it now has seen its deletion.

Times count for the rings under which they were taken: others have other primaries, and all begins anew.

Invariants: the file is replaced as a whole; one that can't be read is an empty memory, which makes nobody an old copy.
"""

from __future__ import annotations

import base64
import zlib
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import numpy as np
import structlog
from numpy.typing import NDArray

from ring.durable import replace_file
from storage_node.device.files.identity import sealed, unsealed
from storage_node.errors import DeviceDamaged
from storage_node.wire.remembered import Remembered

SAVE_S: Final = 60.0
"""How often what is heard is written down, beside the moments at which it must be."""
FILE_BYTES_MAX: Final = 16 * 1024**2

Times = NDArray[np.int64]
"""Each cell's time in microseconds since 1970; 0: never."""

log = structlog.get_logger("replicator.memory")


class Memory:
    """One node's. Without a path it lasts as long as the process."""

    def __init__(self, path: Path | None = None) -> None:
        self._path = path
        self._devices: dict[int, Remembered] = {}
        self._epochs: tuple[int, ...] = ()
        self._settled: dict[int, Times] = {}
        if path is not None:
            self._load(path)

    def of(self, device: int) -> Remembered:
        """What is remembered of the device with this id in the ring; kept current by whoever talks to it."""
        return self._devices.setdefault(device, Remembered())

    def note_settled(self, epochs: tuple[int, ...], alike: Mapping[int, NDArray[np.bool_]], now_us: int) -> None:
        """Record that these cells of each space were alike on all their primaries, under the rings with these epochs."""
        if epochs != self._epochs or any(
            len(self._settled.get(space, ())) != len(cells) for space, cells in alike.items()
        ):
            self._epochs = epochs
            self._settled = {space: np.zeros(len(cells), dtype=np.int64) for space, cells in alike.items()}
        for space, cells in alike.items():
            self._settled[space][cells] = now_us

    def settled_us(self, epochs: tuple[int, ...], space: int, hash_: bytes) -> int:
        """Return when the cell of a hash was last in order; 0 if that is not known for these rings."""
        times = self._settled.get(space)
        if times is None or epochs != self._epochs:
            return 0
        bits = len(times).bit_length() - 1
        return int(times[int.from_bytes(hash_, "big") >> (8 * len(hash_) - bits)])

    def save(self) -> None:
        """Write all of it down. What goes wrong is logged: the memory is then older than it could be."""
        if self._path is None:
            return
        content = {
            "devices": {
                str(number): {"uuids": [uuid.hex() for uuid in known.uuids], "progress": known.progress.hex()}
                for number, known in self._devices.items()
                if known.uuids
            },
            "epochs": list(self._epochs),
            "settled": {str(space): _packed(times) for space, times in self._settled.items()},
        }
        try:
            replace_file(self._path, sealed(content))
        except OSError as error:
            log.error("what is known of the devices can't be written down", reason=str(error))

    def _load(self, path: Path) -> None:
        try:
            with path.open("rb") as file:
                content = unsealed(file.read(FILE_BYTES_MAX), path.name)
            devices = {
                int(number): Remembered(
                    [bytes.fromhex(uuid) for uuid in known["uuids"]], bytes.fromhex(known["progress"])
                )
                for number, known in content["devices"].items()
            }
            settled = {int(space): _unpacked(times) for space, times in content["settled"].items()}
            self._epochs = tuple(map(int, content["epochs"]))
        except FileNotFoundError:
            return
        except (OSError, DeviceDamaged, KeyError, ValueError, TypeError, AttributeError, zlib.error) as error:
            log.error("what was known of the devices can't be read", reason=str(error))
            return
        self._devices = devices
        self._settled = settled


def _packed(times: Times) -> str:
    return base64.b85encode(zlib.compress(times.astype("<i8").tobytes(), 1)).decode()


def _unpacked(packed: Any) -> Times:
    return np.frombuffer(zlib.decompress(base64.b85decode(packed)), dtype="<i8").astype(np.int64)
