"""Walks the source's listings, a link's ledger and the target's listing side by side, key by key.

Invariant: memory grows with one page of each and with the versions of one key, not with the bucket.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import AsyncExitStack, aclosing
from os.path import commonprefix
from typing import Final, TypeAlias

from proxy.migration.history import SourceRow
from proxy.sites.target import Listed, Target
from proxy.store.bucket_settings.site_rules import Link
from proxy.store.listings.row_table import RowTable
from proxy.store.model import ListQuery
from proxy.store.sites.ledger import Copy, Ledger, copy_in
from proxy.store.version_names import versions_container
from storage_node.wire.operations import Row

PAGE: Final = 1000
_Line: TypeAlias = tuple[bytes, SourceRow | Row]


async def walk(
    link: Link, ledger: Ledger, target: Target, marker: bytes = b""
) -> AsyncGenerator[tuple[bytes, list[SourceRow]]]:
    """Each key after `marker` that a rule covers and either side has, with its rows at the target."""
    containers, source = target.store.containers, target.source
    names = (source.container, versions_container(source.container))
    tables = [ledger.copies, *(RowTable(containers, name, source.account) for name in names)]
    async with aclosing(_merge(link, tables, target, marker)) as keys:
        async for key, rows, _ in keys:
            yield key, rows


async def walk_copies(link: Link, ledger: Ledger, target: Target) -> AsyncGenerator[tuple[bytes, Listed, list[Copy]]]:
    """Walk the keys like `walk`, but with the ledger's rows instead of the source's listings."""
    async with aclosing(_merge(link, [ledger.copies], target, b"")) as keys:
        async for key, rows, own in keys:
            yield key, {row.version_id: row for row in rows}, [copy_in(row) for row in own]


async def _merge(
    link: Link, tables: Sequence[RowTable], target: Target, marker: bytes
) -> AsyncGenerator[tuple[bytes, list[SourceRow], list[Row]]]:
    prefix = commonprefix([rule.prefix for rule in link.rules if rule.enabled]).encode()  # noqa: RUF071 (not paths)
    async with AsyncExitStack() as stack:
        streams = [*(_keys(table, prefix, marker) for table in tables), _remote(target, prefix, marker)]
        for stream in streams:
            stack.push_async_callback(stream.aclose)
        heads = [await anext(stream, None) for stream in streams]
        while keys := [head[0] for head in heads if head is not None]:
            key, theirs, ours = min(keys), [], []
            for index, stream in enumerate(streams):
                while (head := heads[index]) is not None and head[0] == key:
                    if isinstance(head[1], SourceRow):
                        theirs.append(head[1])
                    else:
                        ours.append(head[1])
                    heads[index] = await anext(stream, None)
            if key > marker and link.covers(key):  # MinIO lists some keys out of order
                marker = key
                yield key, theirs, ours


async def _keys(table: RowTable, prefix: bytes, marker: bytes) -> AsyncGenerator[_Line]:
    more = True
    while more:
        rows, more = await table.confirmed_page(ListQuery(prefix, marker=marker, limit=PAGE))
        for row in rows:
            marker = row.name
            yield row.name.partition(b"\x00")[0], row


async def _remote(target: Target, prefix: bytes, marker: bytes) -> AsyncGenerator[_Line]:
    async with aclosing(target.client.rows(prefix, marker, versions=bool(target.state.versioning))) as rows:
        async for row in rows:
            yield row.key.encode(), row
