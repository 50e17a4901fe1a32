"""Where events can be sent: webhooks and AMQP brokers that the operator has registered.

Bucket owners only name a target. If they could give a URL, any user could make the cluster call addresses behind its
firewall. The URL and its secret are encrypted (proxy.reports.notifier), so proxies never see them.

Targets are rows of one table. Like stored records they are read by a majority and written in the order of their ballots,
so a target does not come back once its removal or restriction was acknowledged. Every write must go through `Targets`.

Rejected: `StoredRecords`. Earlier releases read and write only the row, which that class fills with an ETag. See
docs/decisions/records-never-go-back.md.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Final, NamedTuple

import msgpack

from proxy.store.listings.containers import Containers
from proxy.store.listings.row_table import RowTable
from proxy.store.model import ListQuery, NoSuchContainer, Unavailable
from proxy.store.names import CONTAINER, RESERVED_ACCOUNT, ObjectName, container_key
from proxy.store.records.ballots import Ballots, RecordChanged
from proxy.store.records.stored import Unconfirmed
from storage_node.wire.operations import Row

TARGETS_MAX: Final = 1000
NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_-]{0,79}")
_TABLE: Final = b"\x00event-targets"


class Target(NamedTuple):
    name: str
    shown: str
    """Scheme, host and port. The rest of a URL may be secret."""
    projects: tuple[str, ...]
    """Whose buckets may use it; all if there are none."""
    sealed: bytes

    @property
    def arn(self) -> str:
        """What a bucket's configuration calls it."""
        return f"arn:aws:sqs:::{self.name}"

    @classmethod
    def unpack(cls, payload: bytes) -> Target:
        """The target in a row, or in a backup of one."""
        return cls(*msgpack.unpackb(payload, use_list=False))

    def is_open_to(self, account: str) -> bool:
        """Whether buckets of this account may use it."""
        return not self.projects or account.removeprefix("AUTH_") in self.projects


class Targets:
    """The targets of one cluster, each with its queue. Asynchronous methods raise Unavailable."""

    def __init__(self, containers: Containers) -> None:
        self._containers = containers
        self._ballots = Ballots(containers.cluster)

    def queue(self, name: str) -> RowTable:
        """The messages that wait for a target, oldest first."""
        return RowTable(self._containers, b"\x00events\x00" + name.encode())

    async def all(self) -> dict[str, Target]:
        targets = (Target.unpack(row.payload) for row in await self.rows())
        return {target.name: target for target in targets}

    async def put(self, target: Target) -> None:
        """Add or replace one. Its queue stays."""
        await self._containers.create_container(RESERVED_ACCOUNT, _TABLE, {})
        await self._write(target.name, msgpack.packb(target))

    async def remove(self, name: str) -> None:
        with suppress(NoSuchContainer):
            await self._write(name, b"")

    async def rows(self) -> list[Row]:
        """Read the targets' rows from a majority. Raises Unconfirmed."""
        rows: list[Row] = []
        while True:
            query = ListQuery(marker=rows[-1].name if rows else b"")
            _, consistency, page, truncated = await self._containers.catalogs.page_of(
                CONTAINER, container_key(RESERVED_ACCOUNT, _TABLE), query
            )
            if consistency.degraded:
                raise Unconfirmed
            rows += (row for row in page if isinstance(row, Row))
            if not truncated:
                return rows

    async def _write(self, name: str, payload: bytes) -> None:
        """Store a row, or delete it for an empty payload."""
        row, above = ObjectName(RESERVED_ACCOUNT, _TABLE, name.encode()), 0
        for _ in range(2):  # an earlier release may have written it, without a ballot and with a clock that is ahead
            try:
                timestamp = await self._ballots.take(row, above)
            except RecordChanged:
                break
            result = await self._containers.write_row(row, timestamp, 0, 0, payload, deleted=not payload)
            if result.degraded:
                raise Unconfirmed
            if (above := result.replaced_timestamp) < timestamp:
                return
        raise Unavailable(f"the target {name} is being changed by others; retry")
