"""Calls about the VMs that read files from backups. See docs/decisions/a-vm-reads-backups.md."""

from __future__ import annotations

import struct
from dataclasses import dataclass
from typing import Final

from scheduler.backup_files.model import Question, Reply
from scheduler.backup_files.verbs import ReaderSpec, RunningReader
from scheduler.libvirt.wire import Call

DOMAIN_PREFIX: Final = "ringstead-reader-"
NO_IMAGE: Final = "NO_READER_IMAGE"
"""The code of a Gone that means: send `StoreReaderImage` first."""
FETCHED: Final = struct.Struct(">Q")


@dataclass(frozen=True)
class AskReader(Call[Reply]):
    """See `FileReaderVerbs.ask`. Raises Gone with the code NO_IMAGE."""

    changes = False
    cancellable = True

    spec: ReaderSpec
    question: Question


@dataclass(frozen=True)
class StoreReaderImage(Call[None]):
    """Keep the uploaded image in place of earlier ones."""

    changes = False

    md5: str


@dataclass(frozen=True)
class ListReaders(Call[tuple[RunningReader, ...]]):
    changes = False


@dataclass(frozen=True)
class StopReader(Call[None]):
    """Answers when the reader has ended."""

    changes = False

    backup_id: str


@dataclass(frozen=True)
class ServeBackupDisks(Call[None]):
    """To the backup worker: export a backup's disks at an NBD socket, until the caller leaves or a block can't be read.

    It is a download. Each piece is the number of bytes that were fetched so far, as FETCHED. The first says that the
    socket listens.
    """

    changes = False
    cancellable = True

    source_id: str
    backup_id: str
    socket: str
