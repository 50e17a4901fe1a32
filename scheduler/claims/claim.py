"""The interface of those who keep claims. What a claim is stands in `scheduler.placement.claim`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Protocol

from old_imports import names_of
from scheduler.placement.claim import (
    Batch,
    Change,
    Claim,
    HostLimit,
    HostUsage,
    ProjectUsage,
    Quota,
    Size,
    SrLimit,
    SrUsage,
)

if TYPE_CHECKING:
    from sqlalchemy import Connection

__getattr__ = names_of("scheduler.placement.claim")

Guard = Callable[["Connection | None"], None]
"""What a change of claims depends on beside the claims: it is called in the change's own transaction, before anything is
read, and raises where the change must not be made. Claims that are in no database call it with None."""


class Claims(Protocol):
    """Who keeps the claims. Calls block (they belong in a worker thread where a database is behind them); thread-safe."""

    def commit(self, batch: Batch, *, guard: Guard | None = None) -> Change:
        """Claim all of the batch, or nothing. The same answer when this very batch was committed before. What `guard` raises
        is raised, and nothing is claimed.

        Conflict if a host or SR is closed or full or a group policy would break, now; QuotaExceeded; KeyReused; KeySpent;
        ClaimStateError if an owner holds already (role HELD); if it holds nothing, moves already or would come out of
        the move with another size (role TARGET).
        """
        ...

    def release(self, owners: Iterable[str], *, guard: Guard | None = None) -> Change:
        """Let go of all that these owners hold, both roles, at once. Owners without claims are no error. What `guard` raises
        is raised, and nothing is changed."""
        ...

    def finish_move(self, owners: Iterable[str], *, guard: Guard | None = None) -> Change:
        """Make the targets of these owners what they hold, and let go of what they held; at once.

        Owners that hold and have no target are left as they are (so it can be repeated). ClaimStateError for one that
        holds nothing.
        """
        ...

    def abort_move(self, owners: Iterable[str], *, guard: Guard | None = None) -> Change:
        """Let go of the targets of these owners, at once. Owners without a target are no error."""
        ...

    def grow(self, owner: str, disk_id: str, size_bytes: int, *, guard: Guard | None = None) -> Change:
        """Make a held disk that large; repeatable, never smaller. `guard` as above.

        Conflict if its SR is full, QuotaExceeded, ClaimStateError if the owner holds no such disk.
        """
        ...

    def resize(self, owner: str, size: Size, *, guard: Guard | None = None) -> Change:
        """Make what a server holds larger or smaller, in place; repeatable. Only what grows is checked.

        QuotaExceeded, Conflict if its host or an SR has no room, ClaimStateError if it holds no host or is moving.
        """
        ...

    def set_copies(self, owner: str, copies: Mapping[str, tuple[str, ...]]) -> Change:
        """Claim these stores for held disks on the ring, by disk id; repeatable. The copies exist, so no limit is checked.

        ClaimStateError if the owner holds nothing or is moving.
        """
        ...

    def made(self, key: str) -> Change | None:
        """What was claimed under an idempotency key and where, None if nothing was. KeySpent if it was released since."""
        ...

    def of(self, owner: str) -> tuple[Claim, ...]:
        """What an owner holds: nothing, one claim, or (moving) two, the held one first."""
        ...

    def all(self) -> Iterator[Claim]:
        """Every claim, in the order of owners, the held one of an owner first."""
        ...

    def members(self, group_id: str) -> tuple[Claim, ...]:
        """The claims of a server group, both roles, in the order of owners."""
        ...

    def usage(self) -> tuple[tuple[HostUsage, ...], tuple[SrUsage, ...]]:
        """What is claimed of every host and SR that has a limit, in the order of ids."""
        ...

    def usage_of(self, resource_ids: Iterable[str]) -> tuple[tuple[HostUsage, ...], tuple[SrUsage, ...]]: ...

    def set_limits(self, hosts: Iterable[HostLimit] = (), srs: Iterable[SrLimit] = ()) -> None:
        """Set limits of hosts and SRs; others stay as they are. A limit below what is claimed stops further claims only."""
        ...

    def remove(self, resource_ids: Iterable[str]) -> None:
        """Forget the limits of hosts and SRs that are gone. Claims on them stay until released, and no new one comes."""
        ...

    def set_quota(self, project: str, quota: Quota) -> None: ...

    def quota(self, project: str) -> tuple[Quota, ProjectUsage]: ...

    def forget_keys(self, before_s: float) -> int:
        """Forget the idempotency keys that were used before that time (seconds since 1970) and hold nothing. How many."""
        ...
