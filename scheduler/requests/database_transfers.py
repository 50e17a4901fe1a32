"""Requests that move a dump into or out of the instance `name`. Its client chooses a UUID as `transfer`.

A dump travels through the instance's bucket, in the pieces that `guest_protocol.piece_path` describes. The controller
keeps no record of a transfer, so each of these requests can be repeated.
"""

from __future__ import annotations

from dataclasses import field
from typing import TYPE_CHECKING

from scheduler.requests.base import InProject

if TYPE_CHECKING:
    from scheduler.answers.databases import DatabaseTransfer


class PutDatabaseImportPiece(InProject[None], action="database.import-piece"):
    """Store the piece of an import with this index."""

    transfer: str
    index: int
    content: bytes = field(repr=False)


class StartDatabaseImport(InProject[None], action="database.import"):
    """Load the SQL of pg_dump or pg_dumpall while its pieces arrive. It adds all of its databases and roles, or none.

    database       another name for the dump's one database
    locale         replaces the dump's
    keeps_owners   otherwise the dump's roles, owners and grants are left out
    """

    transfer: str
    database: str = ""
    locale: str = ""
    keeps_owners: bool = True


class StartDatabaseExport(InProject[None], action="database.export"):
    """Dump one database as `plain`, `custom` or `tar`. Without `database`, dump all databases and roles as SQL."""

    transfer: str
    database: str = ""
    format: str = "plain"


class ReadDatabaseExportPiece(InProject[bytes], action="database.export-piece", reads=True):
    """Return the piece of an export with this index."""

    transfer: str
    index: int


class FollowDatabaseTransfer(InProject["DatabaseTransfer"], action="database.transfer-follow", reads=True):
    """Wait up to `wait_s`, 10 s at most, for the transfer's end. NOT_FOUND once the guest has restarted."""

    transfer: str
    wait_s: float = 0.0


class EndDatabaseTransfer(InProject[bool], action="database.transfer-end"):
    """Cancel the transfer if it runs, and delete some of its pieces. The answer tells whether none is left."""

    transfer: str
    may_run: bool = True
