"""Requests with which an administrator resets a status. See `scheduler.service.resets`."""

from __future__ import annotations

from scheduler.requests.base import InProject


class ResetServer(InProject[None], action="server.status-reset"):
    """Mark a server as failed, or let it show its real state again."""

    failed: bool = False


class ResetVolume(InProject[None], action="volume.status-reset"):
    """`available` and `in-use` must be true, and end a mark or reservation. Any other status is a mark."""

    status: str


class ResetVolumeSnapshot(InProject[None], action="volume.snapshot-status-reset"):
    """`name` is the snapshot's id. `available` ends a mark, and any other status is one."""

    status: str


class ResetVolumeBackup(InProject[None], action="backup.volume-status-reset"):
    """`error` is a mark. `available` ends it, if the backup is whole."""

    status: str
