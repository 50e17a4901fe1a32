"""Requests about the files inside backups. They change nothing, but a project's readers may not send them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from scheduler.requests.base import InProject

if TYPE_CHECKING:
    from scheduler.backup_files.model import Question, Reply


class ReadBackupFiles(InProject["Reply"], action="backup.read-files"):
    """The next part of a listing or of a download from the backup `name`. Send it again while the answer `is_pending`."""

    question: Question

    @property
    def is_repeatable(self) -> bool:
        return True
