"""Where events can be sent: webhooks and AMQP brokers that the operator has registered.

Bucket owners only name a target. If they could give a URL, any user could make the cluster call addresses behind its
firewall. The URL and its secret are encrypted (proxy.reports.notifier), so proxies never see them.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

import msgpack

from proxy.store.containers import Containers
from proxy.store.row_table import RowTable

TARGETS_MAX: Final = 1000
NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_-]{0,79}")


class Target(NamedTuple):
    """One registered target."""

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

    def is_open_to(self, account: str) -> bool:
        """Whether buckets of this account may use it."""
        return not self.projects or account.removeprefix("AUTH_") in self.projects


class Targets:
    """The targets of one cluster, each with its queue. Asynchronous methods raise Unavailable."""

    def __init__(self, containers: Containers) -> None:
        self._containers = containers
        self._table = RowTable(containers, b"\x00event-targets")

    def queue(self, name: str) -> RowTable:
        """The messages that wait for a target, oldest first."""
        return RowTable(self._containers, b"\x00events\x00" + name.encode())

    async def all(self) -> dict[str, Target]:
        """By name."""
        targets = (Target(*msgpack.unpackb(row.payload, use_list=False)) for row in await self._table.all())
        return {target.name: target for target in targets}

    async def put(self, target: Target) -> None:
        """Add or replace one. Its queue stays."""
        await self._table.put(target.name.encode(), msgpack.packb(target))

    async def remove(self, name: str) -> None:
        """Forget one."""
        if (row := await self._table.get(name.encode())) is not None:
            await self._table.remove(row)
