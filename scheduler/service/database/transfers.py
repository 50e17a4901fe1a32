"""Imports and exports. The controller passes pieces to and from the instance's bucket, and never unpacks one."""

from __future__ import annotations

import re
import uuid
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from sqlalchemy import Connection

from scheduler.answers.databases import DatabaseTransfer
from scheduler.errors import ErrorKind, RequestError, ServiceError
from scheduler.managed_databases import guest_protocol as guest
from scheduler.managed_databases.datastores import ENGINES
from scheduler.managed_databases.guest import call_guest
from scheduler.managed_databases.guest_protocol import A
from scheduler.records import store
from scheduler.records.applications.databases import DatabaseRecord, RepositoryRecord
from scheduler.records.types import ServerRecord
from scheduler.requests import database_transfers as requests
from scheduler.requests.base import InProject
from scheduler.service.database.changes import built_instance
from scheduler.service.database.checks import repositories_of
from scheduler.service.service import Context, handles
from scheduler.transactions.operations import WrongStateForThis

PIECE_COUNT_MAX: Final = 1_000_000
"""That is 7.6 TiB of SQL."""
WAIT_S_MAX: Final = 10.0
FORMATS: Final = ("plain", "custom", "tar")
_LOCALE: Final = re.compile(r"[\w.@-]{1,64}", re.ASCII)


@dataclass(frozen=True)
class _Transfer:
    """An import or export, with the records of its instance.

    `job_id` names the guest's job and the pieces. No job or export of the controller's own has such a name.
    """

    job_id: str
    record: DatabaseRecord
    server: ServerRecord | None
    repository: RepositoryRecord


async def _find(request: InProject[Any], transfer_id: str, context: Context) -> _Transfer:
    """Read the instance, server and repository of a transfer, and derive the name of its job from its id."""

    def read(connection: Connection) -> _Transfer:
        record = built_instance(connection, request.name, request.project)
        try:
            job_id = f"transfer-{uuid.UUID(transfer_id)}"
        except ValueError:
            raise RequestError("the id of an import or export is a UUID") from None
        repository = store.find(connection, RepositoryRecord, record.id)
        if repository is None:
            raise WrongStateForThis(f"{record.name} has no bucket yet, through which dumps travel")
        return _Transfer(job_id, record, store.find(connection, ServerRecord, record.server_id), repository)

    return await context.read(read)


async def _call(context: Context, transfer: _Transfer, call: guest.GuestCall[A]) -> A:
    """Send a call to the transfer's guest. If its image is too old for the call, the error says how to upgrade."""
    try:
        return await call_guest(context.pools, transfer.server, call)
    except ServiceError as error:
        if not _is_from_old_image(error):
            raise
        raise WrongStateForThis(
            f"the image of {transfer.record.name} is too old for this; "
            "run `ringstead database image`, and then `ringstead database upgrade`"
        ) from error


def _is_from_old_image(error: ServiceError) -> bool:
    """Tell whether the guest did not know the call. Images of earlier releases say so only in the error's text."""
    return "does not understand the call" in str(error)


def _path(transfer: _Transfer, index: int) -> str:
    """Return the path of a transfer's piece in the repository. Raises RequestError for an index out of range."""
    if not 0 <= index < PIECE_COUNT_MAX:
        raise RequestError(f"a dump has at most {PIECE_COUNT_MAX:,} pieces")
    return guest.piece_path(transfer.job_id, index)


@handles(requests.PutDatabaseImportPiece)
async def put_piece(request: requests.PutDatabaseImportPiece, context: Context) -> None:
    """Store one piece of an import in the instance's bucket."""
    transfer = await _find(request, request.transfer, context)
    if len(request.content) > guest.PACKED_PIECE_BYTES_MAX:
        raise RequestError(f"a piece of a dump has at most {guest.PACKED_PIECE_BYTES_MAX >> 20} MiB")
    await repositories_of(context).put_piece(transfer.repository, _path(transfer, request.index), request.content)


@handles(requests.StartDatabaseImport)
async def start_import(request: requests.StartDatabaseImport, context: Context) -> None:
    """Have the guest start an import, which loads the pieces as they arrive."""
    transfer = await _find(request, request.transfer, context)
    if request.database:
        ENGINES[transfer.record.engine].check_name("database", request.database)
    if request.locale and not _LOCALE.fullmatch(request.locale):
        raise RequestError("that is no locale; write one such as en_US.UTF-8")
    call = guest.StartImport(transfer.job_id, request.database, request.locale, request.keeps_owners)
    await _call(context, transfer, call)


@handles(requests.StartDatabaseExport)
async def start_export(request: requests.StartDatabaseExport, context: Context) -> None:
    """Have the guest start to dump one database, or all, into its bucket."""
    transfer = await _find(request, request.transfer, context)
    if request.format not in FORMATS:
        raise RequestError(f"an export's format is one of {', '.join(FORMATS)}")
    if request.database:
        ENGINES[transfer.record.engine].check_name("database", request.database)
    elif request.format != "plain":
        raise RequestError(f"the format {request.format} holds one database; name it")
    await _call(context, transfer, guest.StartExport(transfer.job_id, request.database, request.format))


@handles(requests.ReadDatabaseExportPiece)
async def read_piece(request: requests.ReadDatabaseExportPiece, context: Context) -> bytes:
    """Return one piece of an export from the instance's bucket."""
    transfer = await _find(request, request.transfer, context)
    return await repositories_of(context).read_piece(transfer.repository, _path(transfer, request.index))


@handles(requests.FollowDatabaseTransfer)
async def follow_transfer(request: requests.FollowDatabaseTransfer, context: Context) -> DatabaseTransfer:
    """Wait a while for the end of an import or export, and return its state. NOT_FOUND if the guest does not know it."""
    transfer = await _find(request, request.transfer, context)
    wait_s = min(request.wait_s, WAIT_S_MAX) if request.wait_s > 0 else 0.0
    job = await _call(context, transfer, guest.AwaitJob(transfer.job_id, wait_s))
    if job.state == "unknown":
        raise ServiceError(
            ErrorKind.NOT_FOUND, f"{transfer.record.name} knows no such transfer; its guest may have restarted"
        )
    if job.state == "running":
        return DatabaseTransfer("running", job.text, job.done_bytes)
    return DatabaseTransfer("done" if job.state == "done" else "failed", job.text, job.done_bytes, job.notes)


@handles(requests.EndDatabaseTransfer)
async def end_transfer(request: requests.EndDatabaseTransfer, context: Context) -> bool:
    """Cancel a transfer that may still run, and delete some of its pieces. Returns whether none is left."""
    transfer = await _find(request, request.transfer, context)
    if request.may_run:
        with suppress(ServiceError):  # an import that misses the call fails for lack of its pieces
            await call_guest(context.pools, transfer.server, guest.CancelTransfer(transfer.job_id))
    return await repositories_of(context).delete_pieces(transfer.repository, transfer.job_id)
