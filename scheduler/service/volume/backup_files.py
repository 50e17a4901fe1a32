"""The files inside backups. See docs/decisions/a-vm-reads-backups.md."""

from __future__ import annotations

from typing import Final

from ringstead_common.trio_waiting import polls
from ringstead_common.waiting import Backoff
from scheduler.backup_files import names
from scheduler.backup_files.guest.protocol import PATH_BYTES_MAX
from scheduler.backup_files.model import Question, Reply
from scheduler.drivers.hypervisor import TryAgain
from scheduler.errors import ErrorKind, RequestError, ServiceError
from scheduler.lifecycle.backups import operations
from scheduler.requests.backup_files import ReadBackupFiles
from scheduler.service.service import Context, handles

RETRY_S_MAX: Final = 45.0
"""Longer than an abandoned download keeps its reader, and well below a command's wait for an answer."""
RETRY_FIRST_S: Final = 0.5
RETRY_PAUSE_S_MAX: Final = 5.0


@handles(ReadBackupFiles)
async def read_backup_files(request: ReadBackupFiles, context: Context) -> Reply:
    _check(request.question)
    reply = await _ask(request, context)
    if reply.problem:
        raise ServiceError(ErrorKind.NOT_FOUND if reply.is_missing else ErrorKind.CONFLICT, reply.problem)
    return reply


async def _ask(request: ReadBackupFiles, context: Context) -> Reply:
    """Ask the backup's reader. A download that has begun waits out a TryAgain, which would discard it whole."""
    has_begun = request.question.is_download and bool(request.question.after)
    async for _ in polls(RETRY_S_MAX if has_begun else 0.0, Backoff(RETRY_FIRST_S, RETRY_PAUSE_S_MAX)):
        backup = await context.read(lambda c: operations.complete_backup(c, request.name, request.project))
        try:
            return await context.controller.file_readers.ask(backup, request.question)
        except TryAgain as error:
            refusal = error
    raise refusal


def _check(question: Question) -> None:
    """Raise RequestError for a question that no file could answer."""
    for text in (question.path, question.after, question.prefix):
        if len(text) > 4 * PATH_BYTES_MAX or len(raw := names.unescape(text)) > PATH_BYTES_MAX or b"\0" in raw:
            raise RequestError(f"a path has at most {PATH_BYTES_MAX:,} bytes, and no NUL")
    if not 0 <= question.offset < 1 << 63:
        raise RequestError(f"no file has the offset {question.offset}")
    if question.is_download and not names.unescape(question.path).strip(b"/"):
        raise RequestError("name a file system, or a folder or file in one; `backup files` lists them")
