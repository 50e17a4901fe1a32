"""A device's progress, by which its peers detect that its directory was restored from an old copy.

Problem: somebody restores an old copy of a device's directory. Its checksums are right, and it holds objects that were
deleted since. Once the tombstones of those objects were reclaimed, replication would bring the objects back.

Idea: a device cannot know that it was restored, but its peers can. Its progress is its position in the log and the
*opening* in which it reached that position: each opening of the device has a number and a random id, and `openings.json`
keeps them with the position at which each began. Peers remember the newest progress that they were told. When they connect
to the device again they ask whether it has reached that progress (CheckProgress). It has, if that opening is in its history
and did not end before that position.

The position alone is not enough: a restored device goes on writing, and its log is soon longer than it was before.

Another device may be in the directory by now. If its uuid was never seen there it is a new device, to which the remembered
progress does not apply; if it was, an older disk was put back, and the device itself answers that it is another one.

A loss is reported only until it was dealt with: openings that turned out to be lost are noted in `openings.json`.

The same file shows whether the index can be trusted. A copy of LMDB's file that was made during writes may hold pages of
different moments, and opens without an error. So an index that is another file than at the last opening is taken for such a
copy if that opening did not end with a clean shutdown.

Rejected: a counter in a place outside of the directory (the machine may be put back as a whole, then only others know);
comparing timestamps of what the device holds (an idle device has old ones).

Invariants: progress is told only once the opening it names is on stable storage; whoever remembers a progress that the
device has lost is told so, unless that loss was dealt with.
"""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct
from typing import Final, NamedTuple

from storage_node.device.files.disk import Disk, read_file, write_file
from storage_node.device.files.identity import sealed, unsealed
from storage_node.device.files.log import Position
from storage_node.errors import DeviceDamaged

OPENINGS_NAME: Final = "openings.json"
OPENINGS_MAX: Final = 500
"""Older openings are dropped from the file; a progress that names one of them is accepted."""
LOST_MAX: Final = 100
OPENING_ID_BYTES: Final = 8
PROGRESS: Final = Struct(">16sQ8sII")
"""Uuid, number and id of the opening, position."""


class Opening(NamedTuple):
    """One opening of a device."""

    number: int
    id: str
    start: Position
    """Where the log stood when it began."""


class History(NamedTuple):
    """The openings of a device, as its directory has them."""

    uuid: bytes
    openings: tuple[Opening, ...] = ()
    lost: tuple[str, ...] = ()
    """Ids of openings that came to nothing when the directory was put back, and that were dealt with."""
    index_inode: int = 0
    """Of the index, as the last opening had it."""
    closed: bool = True
    """The last opening came to its end in order."""
    stored: bool = True
    """False if the last opening is in memory only, because the disk was full or failed."""

    def begin(self, identifier: str, position: Position) -> History:
        """The history with one opening more, which begins at this position."""
        number = self.openings[-1].number + 1 if self.openings else 1
        openings = (*self.openings, Opening(number, identifier, position))
        return self._replace(openings=openings[-OPENINGS_MAX:])

    def progress(self, position: Position) -> bytes:
        """How far the device has come; empty if it is not known."""
        if not self.openings or not self.stored:
            return b""
        newest = self.openings[-1]
        return PROGRESS.pack(self.uuid, newest.number, bytes.fromhex(newest.id), *position)

    def lacks(self, known: bytes, position: Position) -> str:
        """The opening whose end is lost if the device, now at this position, has not come as far as is remembered.

        Empty if it has, or if that can't be told any more.
        """
        if len(known) != PROGRESS.size:
            return ""
        uuid, number, identifier, *reached = PROGRESS.unpack(known)
        name = str(identifier.hex())
        if name in self.lost or (uuid == self.uuid and self.openings and number < self.openings[0].number):
            return ""
        ends = [*(opening.start for opening in self.openings[1:]), position]
        for opening, end in zip(self.openings, ends, strict=True):
            if uuid == self.uuid and opening.id == name and end >= Position(*reached):
                return ""
        return name

    def lose(self, identifier: str) -> History:
        """The history with an opening noted as lost."""
        return self._replace(lost=(*self.lost, identifier)[-LOST_MAX:])


def read_history(disk: Disk, path: str, uuid: bytes) -> History:
    """The history of the device in a directory; one that can't be read begins anew."""
    try:
        content = unsealed(read_file(disk, f"{path}/{OPENINGS_NAME}"), OPENINGS_NAME)
        openings = tuple(Opening(int(n), str(i), Position(int(s), int(o))) for n, i, s, o in content["openings"])
        inode, closed = int(content["index_inode"]), bool(content["closed"])
        return History(uuid, openings, tuple(map(str, content["lost"])), inode, closed)
    except (OSError, DeviceDamaged, KeyError, ValueError, TypeError):
        return History(uuid)


def write_history(disk: Disk, path: str, history: History) -> None:
    """Store the history of the device's openings. Raises OSError."""
    openings = [[opening.number, opening.id, *opening.start] for opening in history.openings]
    state = {"index_inode": history.index_inode, "closed": history.closed}
    write_file(disk, path, OPENINGS_NAME, sealed({"openings": openings, "lost": list(history.lost), **state}))


def new_opening_id(random_bytes: Callable[[int], bytes]) -> str:
    return random_bytes(OPENING_ID_BYTES).hex()
