"""Users who import and export dumps while the instances are changed, and repeat each request that gets no answer."""

from __future__ import annotations

import gzip
import uuid
from typing import Any

import trio

from scheduler.errors import ErrorKind, ServiceError
from scheduler.managed_databases.repositories import bucket_of
from scheduler.records.applications.databases import DatabaseRecord
from scheduler.requests import database_transfers as requests
from scheduler.requests.base import Request
from scheduler.service.service import Caller
from tests.sim.areas.databases.checks import Checks
from tests.sim.areas.databases.cloud import IS_SPARED
from tests.sim.world import Violation

PIECE_BYTES = 16
TRY_COUNT = 4
STRANGER = Caller("other:eve", "other")


class GivenUp(Exception):
    """A request was refused, or has not been answered."""


class Transfers:
    def __init__(self, checks: Checks) -> None:
        self.checks, self.cloud, self.world = checks, checks.cloud, checks.cloud.world
        self.random = self.world.stream("transfers")

    async def run_both(self, record: DatabaseRecord) -> None:
        """An import and an export share the instance's bucket, and either may end first."""
        IS_SPARED.set(True)
        async with trio.open_nursery() as nursery:
            for work in (self._import, self._export):
                nursery.start_soon(self._run, work, record)

    async def _run(self, work, record: DatabaseRecord) -> None:
        key = record.name, "demo", str(uuid.UUID(int=self.random.getrandbits(128)))
        await trio.sleep(self.random.uniform(0, 1))
        try:
            await work(record, key)
        except GivenUp:
            self.world.counts["a transfer was given up"] += 1
        answer = await self.cloud.ask(requests.EndDatabaseTransfer(*key))
        bucket = self.cloud.store.buckets.get(bucket_of(record.id))
        if answer is True and bucket and any(key[2] in path for path in bucket.pieces):
            raise Violation(f"an ended transfer of {record.name} has left pieces")

    async def _import(self, record: DatabaseRecord, key: tuple[str, str, str]) -> None:
        dump = self.random.randbytes(self.random.randint(1, 3 * PIECE_BYTES))
        for index in range(len(dump) // PIECE_BYTES + 1):
            piece = gzip.compress(b"--\n" + dump[index * PIECE_BYTES :][:PIECE_BYTES])
            await self._ask(requests.PutDatabaseImportPiece(*key, index, piece))
            if index == 0:
                await self._ask(requests.StartDatabaseImport(*key))
                await self._intrude(key)
        state = await self._follow(key)
        if (state == "done") != (self.cloud.guests[record.volume_id].dump == dump):
            raise Violation(f"an import into {record.name} is reported as {state}, but its guest has another result")
        self.world.counts[f"an import is {state}"] += 1

    async def _export(self, record: DatabaseRecord, key: tuple[str, str, str]) -> None:
        await self._ask(requests.StartDatabaseExport(*key))
        if await self._follow(key) != "done":
            return
        await trio.sleep(self.random.uniform(0, 3))
        pieces: list[bytes] = []
        while not pieces or len(pieces[-1]) == PIECE_BYTES:
            try:
                packed = await self._ask(requests.ReadDatabaseExportPiece(*key, len(pieces)))
            except GivenUp as error:
                if "a piece is missing" in str(error):
                    raise Violation(f"a piece of an export of {record.name} went before the export ended") from None
                raise
            pieces.append(gzip.decompress(packed).partition(b"\n")[2])
        self.world.counts["an export is fetched"] += 1

    async def _intrude(self, key: tuple[str, str, str]) -> None:
        if isinstance(await self.cloud.ask(requests.EndDatabaseTransfer(*key), STRANGER), bool):
            raise Violation("another project has ended a transfer")

    async def _follow(self, key: tuple[str, str, str]) -> str:
        for _ in range(TRY_COUNT):
            state = (await self._ask(requests.FollowDatabaseTransfer(*key))).state
            if state != "running":
                return state
            await trio.sleep(1)
        raise GivenUp

    async def _ask(self, request: Request[Any]) -> Any:
        """Return the answer. A request is also repeated if its controller has been replaced meanwhile."""
        for _ in range(TRY_COUNT):
            asked = self.cloud.active
            answer = await self.cloud.ask(request)
            if isinstance(answer, ServiceError):
                if answer.kind is not ErrorKind.UNAVAILABLE:
                    raise GivenUp(answer)
            elif asked is self.cloud.active and not asked.scope.cancel_called:
                return answer
            await trio.sleep(1)
        raise GivenUp
