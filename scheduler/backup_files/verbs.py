"""What a pool offers if its hosts can run file readers."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, Protocol, cast

from scheduler.backup_files.model import Question, Reply
from scheduler.drivers.hypervisor import Hypervisor, ImageSource

CLAIM_PREFIX: Final = "reader-"
"""This and its backup's id are the owner of a reader's claim."""
MEMORY_MIB: Final = 512
"""Of a reader. The changes from replaying journals are kept in it."""
IDLE_S: Final = 300.0
WAIT_S: Final = 10.0
"""How long a question waits for its reply, before it is answered with `is_pending`."""


@dataclass(frozen=True)
class ReaderSpec:
    """The backup that a reader serves, and the image that it boots if it has to start."""

    source_id: str
    backup_id: str
    disk_count: int
    image_md5: str


@dataclass(frozen=True)
class RunningReader:
    """A reader on a host. `idle_s` is 0 while it has a question. With `is_downloading`, its last download has more."""

    backup_id: str
    idle_s: float
    is_downloading: bool = False


class FileReaderVerbs(Protocol):
    """A reader has no record. It ends by itself after IDLE_S without a question, and with its host's agent."""

    def hosts(self) -> frozenset[str]:
        """Return the hosts that answer, and have QEMU."""
        ...

    async def ask(self, host_id: str, spec: ReaderSpec, image: ImageSource, question: Question) -> Reply:
        """Ask the backup's reader on that host, and start it if necessary. Raises NextHost if another host may do."""
        ...

    async def running(self, host_id: str) -> tuple[RunningReader, ...]:
        """Return a host's readers."""
        ...

    async def stop(self, host_id: str, backup_id: str) -> None:
        """End a backup's reader, if the host has one."""
        ...


def file_reader_verbs(hypervisor: Hypervisor) -> FileReaderVerbs | None:
    return cast("FileReaderVerbs | None", getattr(hypervisor, "file_readers", None))
