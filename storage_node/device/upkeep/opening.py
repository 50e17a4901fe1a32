"""Opening a device, and the parts that an open one has: lock, identity, recovery, then everything else.

Order matters. The lock first: nothing is touched before this process is the only writer. Recovery writes the index, then
`recent` is emptied: a reader in another process that looks into the old `recent` meanwhile sees what was, and what it
holds is never newer than the index.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING

import lmdb

from storage_node.device.files.identity import (
    FILLING_BYTES,
    Fence,
    Layout,
    note_recent,
    read_fence,
    read_filling,
    read_identity,
    recent_is_believable,
    remove_fence,
    remove_filling,
    take_lock,
    write_fence,
    write_filling,
)
from storage_node.device.files.index import (
    POSITION,
    POSITION_KEY,
    OpenEnvironment,
    make_private_directory,
    open_index,
    reserve,
)
from storage_node.device.files.log import Position, SegmentCache
from storage_node.device.files.log_writer import LogWriter
from storage_node.device.files.progress import History, new_opening_id, read_history, write_history
from storage_node.device.files.suspects import note_last_writes
from storage_node.device.reads.view import View
from storage_node.device.upkeep.recovery import Recovered, Recovery
from storage_node.wire.remembered import OLD_COPY, REPLACEMENT, is_old_copy, is_replacement

if TYPE_CHECKING:
    from storage_node.device.files.disk import Disk
    from storage_node.device.settings import DeviceSettings


RECENT_GROWTH_MAX = 8


def _inode_of(environment: str) -> int:
    """The inode of an environment's data; 0 if there is none."""
    try:
        return os.stat(f"{environment}/data.mdb").st_ino
    except OSError:
        return 0


class Parts:
    """What an open device consists of."""

    def __init__(
        self,
        path: str,
        disk: Disk,
        settings: DeviceSettings,
        random_bytes: Callable[[int], bytes],
    ) -> None:
        """Opens and recovers. Raises NotADevice, DeviceInUse, DeviceDamaged, OSError, lmdb.Error."""
        self.disk = disk
        self.settings = settings
        self.layout = Layout(path)
        self.identity = read_identity(disk, path)
        with ExitStack() as undo:
            self._lock_fd = take_lock(disk, path)
            undo.callback(disk.close, self._lock_fd)
            self.fence = read_fence(disk, path)
            self.opened_fenced = self.fence is not None
            """The fence stood before this opening: the log has been cut at its position."""
            self.filling = read_filling(disk, path)
            """What this filling is called; empty while the device lacks nothing that it acknowledged."""
            self._random_bytes = random_bytes
            self._empty_incoming()
            self.segments = SegmentCache(disk, self.layout.log, self.identity.uuid, settings.open_segments_max)
            self.view = View(disk, self.segments, self.layout.blobs)
            copied = self._drop_copied_index()
            recovered = self._recover()
            self.index_env = recovered.index_env
            undo.callback(self.index_env.close)
            self.state = recovered.state
            self.notes = [*copied, *recovered.notes]
            note_last_writes(disk, path, recovered.last_writes)
            self.recent_env = self._fresh_recent()
            undo.callback(self.recent_env.close)
            self.log = LogWriter(
                disk,
                self.layout.log,
                self.identity.uuid,
                settings.segment_bytes,
                recovered.next_segment,
                random_bytes,
                settings.zero_ahead_bytes,
            )
            self.history = self._begin_opening()
            undo.pop_all()
        self._view_recent = self._view_index = False

    def _empty_incoming(self) -> None:
        for name in self.disk.listdir(self.layout.incoming):
            self.disk.unlink(f"{self.layout.incoming}/{name}")

    def _drop_copied_index(self) -> list[str]:
        """Remove an index that was copied while a process wrote to it; it is made again from the log. -> what to say."""
        history = read_history(self.disk, self.layout.root, self.identity.uuid)
        inode = _inode_of(self.layout.index_env)
        if history.closed or not inode or history.index_inode in (0, inode):
            return []
        shutil.rmtree(self.layout.index_env, ignore_errors=True)
        return ["the directory was copied while the device was in use: the index is rebuilt from the log"]

    def _recover(self) -> Recovered:
        recovery = Recovery(self.disk, self.layout, self.identity.uuid, self.settings, self.view, self._begin_filling)
        return recovery.run(self._durable_position(), self.fence.position if self.fence else None)

    def _durable_position(self) -> Position | None:
        """How far the log was synced, if `recent` is there to tell."""
        if not recent_is_believable(self.disk, self.layout.root):
            return None
        with suppress(lmdb.Error):
            env = open_index(self.layout.recent_env, self.settings.recent_map_bytes, writable=True, durable=False)
            try:
                with env.env.begin() as txn:
                    found = txn.get(POSITION_KEY)
                    return Position(*POSITION.unpack(found)) if found else None
            finally:
                env.close()
        return None

    def _fresh_recent(self) -> OpenEnvironment:
        """`recent`, holding nothing but the position."""
        path = self.layout.recent_env
        make_private_directory(path)
        if recent_is_believable(self.disk, self.layout.root):
            # One that had grown and was full when the device was closed has no room left even to be emptied.
            with suppress(lmdb.Error):
                return self._emptied(open_index(path, self.settings.recent_map_bytes, writable=True, durable=False))
        shutil.rmtree(path, ignore_errors=True)
        env = open_index(path, self.settings.recent_map_bytes, writable=True, durable=False)
        note_recent(self.disk, self.layout.root)
        return self._emptied(env)

    def _emptied(self, env: OpenEnvironment) -> OpenEnvironment:
        try:
            env.env.reader_check()
            with env.env.begin(write=True) as txn:
                txn.drop(env.env.open_db(None, txn=txn), delete=False)
                txn.put(POSITION_KEY, POSITION.pack(*self.state.position))
        except BaseException:
            env.close()
            raise
        return env

    def grow_recent(self) -> None:
        """Twice the room for `recent`, up to RECENT_GROWTH_MAX times the setting. Raises OSError, lmdb.Error."""
        env = self.recent_env.env
        size = env.info()["map_size"] * 2
        if size > self.settings.recent_map_bytes * RECENT_GROWTH_MAX:
            raise lmdb.MapFullError(f"`recent` is at its limit of {size // 2} bytes")
        self.let_go_of_recent()
        reserve(f"{self.layout.recent_env}/data.mdb", size)
        env.set_mapsize(size)

    # ---------------------------------------------------------------------------------------------------------- the view

    def fresh_view(self) -> View:
        """The view of what is published now."""
        view = self.view
        if not self._view_recent:
            view.recent = self.recent_env.env.begin()
            self._view_recent = True
            if not self._view_index:
                view.index = self.index_env.env.begin()
                self._view_index = True
        return view

    def let_go_of_recent(self) -> None:
        """`recent` is about to change, or has: the view is of the past."""
        if self._view_recent:
            self.view.recent.abort()
            self._view_recent = False

    def let_go_of_index(self) -> None:
        """The same of `index`."""
        self.let_go_of_recent()
        if self._view_index:
            self.view.index.abort()
            self._view_index = False

    # --------------------------------------------------------------------------------------------------------- the fence

    def put_up_fence(self, fence: Fence) -> None:
        """Take no more writes, across restarts if the disk still takes that one."""
        if self.fence is None:
            self.fence = fence
            with suppress(OSError):
                write_fence(self.disk, self.layout.root, fence)

    def take_down_fence(self) -> None:
        """Remove the device's fence, on the disk and in memory. Raises OSError."""
        remove_fence(self.disk, self.layout.root)
        self.fence = None

    # ----------------------------------------------------------------------------------------------------------- filling

    def _begin_opening(self) -> History:
        """The device's history with this opening. If that can't be written down, no progress is told."""
        history = read_history(self.disk, self.layout.root, self.identity.uuid)
        history = history.begin(new_opening_id(self._random_bytes), self.state.position)
        history = history._replace(index_inode=_inode_of(self.layout.index_env), closed=False)
        try:
            write_history(self.disk, self.layout.root, history)
        except OSError:
            return history._replace(stored=False)
        return history

    def end_opening(self) -> None:
        """All is written down: what is copied from now on is whole."""
        if self.history.stored:
            with suppress(OSError):
                write_history(self.disk, self.layout.root, self.history._replace(closed=True))

    def lose(self, opening: str) -> None:
        """Peers know more of an opening than is here: the directory was put back to an older state. Raises OSError."""
        if not is_old_copy(self.filling):
            self._begin_filling(OLD_COPY)
        self.history = self.history.lose(opening)
        write_history(self.disk, self.layout.root, self.history)

    def _begin_filling(self, cause: str = "") -> None:
        """Something that was acknowledged may be lost. Another filling than one that was under way: that proved less."""
        if is_old_copy(self.filling):
            cause = OLD_COPY
        self.filling = cause + REPLACEMENT * is_replacement(self.filling) + self._random_bytes(FILLING_BYTES).hex()
        with suppress(OSError):
            write_filling(self.disk, self.layout.root, self.filling)

    def accept_loss(self) -> None:
        """Go on filling, but not as a replacement. Raises OSError; it is still one then."""
        filling = self.filling.replace(REPLACEMENT, "", 1)
        write_filling(self.disk, self.layout.root, filling)
        self.filling = filling

    def end_filling(self) -> None:
        """Everything is there again. Raises OSError; it is still being filled then."""
        remove_filling(self.disk, self.layout.root)
        self.filling = ""

    def close(self) -> None:
        self.let_go_of_index()
        self.segments.close()
        self.log.close()
        self.recent_env.close()
        self.index_env.close()
        self.disk.close(self._lock_fd)
