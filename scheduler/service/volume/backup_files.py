"""The files inside backups. See docs/decisions/a-vm-reads-backups.md."""

from __future__ import annotations

from scheduler.backup_files import names
from scheduler.backup_files.guest.protocol import PATH_BYTES_MAX
from scheduler.backup_files.model import Question, Reply
from scheduler.errors import ErrorKind, RequestError, ServiceError
from scheduler.lifecycle.backups import operations
from scheduler.requests.backup_files import ReadBackupFiles
from scheduler.service.service import Context, handles


@handles(ReadBackupFiles)
async def read_backup_files(request: ReadBackupFiles, context: Context) -> Reply:
    backup = await context.read(lambda c: operations.complete_backup(c, request.name, request.project))
    _check(request.question)
    reply = await context.controller.file_readers.ask(backup, request.question)
    if reply.problem:
        raise ServiceError(ErrorKind.NOT_FOUND if reply.is_missing else ErrorKind.CONFLICT, reply.problem)
    return reply


def _check(question: Question) -> None:
    """Raise RequestError for a question that no file could answer."""
    for text in (question.path, question.after, question.prefix):
        if len(text) > 4 * PATH_BYTES_MAX or len(raw := names.unescape(text)) > PATH_BYTES_MAX or b"\0" in raw:
            raise RequestError(f"a path has at most {PATH_BYTES_MAX:,} bytes, and no NUL")
    if not 0 <= question.offset < 1 << 63:
        raise RequestError(f"no file has the offset {question.offset}")
    if question.is_download and not names.unescape(question.path).strip(b"/"):
        raise RequestError("name a file system, or a folder or file in one; `backup files` lists them")
