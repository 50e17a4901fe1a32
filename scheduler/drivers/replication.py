"""Disks that the pool itself keeps on several hosts: where their copies are, and how they stand. Plain values."""

from __future__ import annotations

import uuid
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Final, Protocol, cast

from scheduler.drivers.origins import FetchFacts

RING: Final = "ring"
"""The name and the type of the storage whose disks have copies."""
RING_SR: Final = str(uuid.uuid5(uuid.NAMESPACE_URL, "ringstead:disks-on-the-ring"))
"""Its uuid."""
COPIES: Final = 3
FAILOVER_AFTER_S_MIN: Final = 15.0
"""A crashed service is back sooner, and a host that is cut off has paused its guests by then."""
LACKS_KEY: Final = "it lacks master key"
"""How a host's problem with the ring begins if it cannot serve encrypted disks."""
COPY_KEYS: Final = "copy the master key file to it from another node, and see `ringstead key cluster status`"


def reserve_bytes(total_bytes: int) -> int:
    """Return what guests' disks leave free of a file system, for the controller, the logs and the object store.

    That is 5 %, and at least 2 GiB. A file system below 16 GiB keeps an eighth.
    """
    return max(total_bytes // 20, min(2 << 30, total_bytes // 8))


class CopyState(Enum):
    CURRENT = "current"
    """It has every flushed write, and its host answers."""
    BEHIND = "behind"
    """Its host answers, and it is being repaired or waits for that."""
    AWAY = "away"
    """Its host or its directory does not answer."""
    FAILED = "failed"
    """Its file system is full, or returns errors."""


@dataclass(frozen=True, slots=True)
class CopyFacts:
    """One copy. `sr` is the uuid of the host's storage directory that it lies in."""

    sr: str
    state: CopyState
    progress: float | None = None
    """How much of its repair is done, 0..1. None while no repair runs."""
    problem: str = ""
    used_bytes: int = 0
    is_full: bool = False
    """Its file system has only the reserve left. A current copy then serves reads and deletions, but takes no new data."""
    is_slow: bool = False
    """It is behind because it was much slower than both others, and was left out."""
    bad_block_count: int = 0
    """How many of its blocks were found damaged since it was made."""
    bad_block_s: float = 0.0
    """When the last one was found, in seconds since 1970."""


@dataclass(frozen=True, slots=True)
class LostRange:
    """Whole sectors of a disk that no copy has intact. Reads of them fail until they are written again."""

    offset: int
    length: int


@dataclass(frozen=True, slots=True)
class DiskEncryption:
    """The encryption of a disk and the snapshots that share its copies. All new writes are encrypted."""

    master_id: str
    """The master key that has wrapped its key."""
    has_plain_data: bool = False
    """Whether data from before it was encrypted is left, also in a copy that is behind or away."""
    layers_left: int = 0
    """How many layers are still to be encrypted with its newest key."""
    progress: float | None = None
    """How much of the layer at work is done, 0..1. None while no conversion runs."""


@dataclass(frozen=True, slots=True)
class Replication:
    """The copies of one disk. A disk and its snapshots usually share them."""

    group: str
    """An id common to all disks and snapshots that share these copies."""
    copies: tuple[CopyFacts, ...]
    incoming: CopyFacts | None = None
    """A further copy that is being filled. It then takes the place of the one in `outgoing`."""
    outgoing: str = ""
    damage: str = ""
    """What the last scrub found and could not repair."""
    scrubbed_s: float = 0.0
    """When the last scrub ended, in seconds since 1970."""
    lost: tuple[LostRange, ...] = ()
    """What this disk or snapshot has lost, by offset. Only the first 64 ranges of a replica set are listed at a time."""
    has_checksums: bool = False
    """Whether every block of the current copies has a checksum."""
    unverified_block_count: int = 0
    """How many blocks got a checksum although no second copy confirmed them. A power cut during writes leaves a few."""
    encryption: DiskEncryption | None = None
    """None for a plain disk."""
    fetch: FetchFacts | None = None
    """Set while the copies lack some of the content, which an origin still has to provide."""

    @property
    def current(self) -> tuple[CopyFacts, ...]:
        """The copies that have every flushed write and answer."""
        return tuple(copy for copy in self.copies if copy.state is CopyState.CURRENT)

    @property
    def answering(self) -> tuple[CopyFacts, ...]:
        """The copies that are current, or can become so by a repair."""
        return tuple(copy for copy in self.copies if copy.state in (CopyState.CURRENT, CopyState.BEHIND))

    @property
    def has_majority(self) -> bool:
        """Whether enough copies answer for the disk to be used."""
        return 2 * len(self.answering) > len(self.copies)

    @property
    def stores(self) -> tuple[str, ...]:
        """The SRs of its copies, with that of the incoming one, sorted."""
        return tuple(sorted({copy.sr for copy in (*self.copies, self.incoming) if copy}))


@dataclass(frozen=True, slots=True)
class RingSettings:
    """What an operator can set. 0 means no limit, or never."""

    repair_bytes_per_s: int = 100 << 20
    """What each host may copy or scrub in the background."""
    scrub_every_s: float = 30 * 86400.0
    replace_after_s: float = 600.0
    """How long a copy may be away, failed or slow before another store gets one."""
    failover_after_s: float = FAILOVER_AFTER_S_MIN
    """How long a host may be silent before its servers restart elsewhere."""
    encrypts: bool | None = None
    """Whether new disks are encrypted. None until somebody has chosen: the hosts then go on as they were last told."""
    pauses_fetches: bool = False
    """Whether disks that have started from a backup fetch only the blocks that are read."""


@dataclass(frozen=True, slots=True)
class MasterKeyIds:
    """The ids of the master keys that the controller's machine has."""

    rows: tuple[tuple[str, ...], ...] = ()
    """A row for each generation of the cluster key, and in it a key for each line of the file. Both the oldest first."""
    in_force: str = ""
    """One of them; empty if it is not known."""
    problem: str = ""
    """Why it is not known."""


NO_MASTER_KEYS: Final = MasterKeyIds()


class RingVerbs(Protocol):
    """The verbs of a pool that can keep disks on the ring. Each raises HypervisorError."""

    async def settings(self) -> RingSettings:
        """The settings as last stored by any controller."""
        ...

    async def store_settings(self, settings: RingSettings) -> None:
        """Save the ring's settings. `configure` tells the hosts."""
        ...

    async def configure(
        self,
        settings: RingSettings,
        closed: Collection[str] = (),
        *,
        checksums: bool = False,
        keys: MasterKeyIds = NO_MASTER_KEYS,
    ) -> list[str]:
        """Bring all hosts that answer up to date, once three zones have one. Returns a sentence for each that failed.

        The hosts in `closed` get no new copies. Call this only from data format 4 on: release 0.3 must not see the ring.
        `checksums` turns them on for good, as soon as all hosts can keep them. Set it only from data format 5 on.
        With checksums, the hosts are also told which of the `keys` wraps the keys of disks.
        """
        ...

    async def replace_copy(self, disk_id: str, old: str, new: str) -> None:
        """Begin to move a copy to another store, in place of any move that has not ended. `new` = `old` cancels it."""
        ...

    async def scrub(self, disk_id: str) -> None:
        """Begin to compare a disk's copies."""
        ...

    async def encrypt(self, disk_id: str, *, new_key: bool = False) -> None:
        """Begin to encrypt a disk, with the snapshots that share its copies. One with a key changes only for `new_key`."""
        ...

    async def rewrite_lost(self, disk_id: str, offset: int, length: int, data: bytes | None) -> None:
        """Write the sectors of a range that are still lost, and no others. `data` covers the range; None means zeros."""
        ...

    async def give_up_origin(self, disk_id: str) -> None:
        """Have a lazy disk and its snapshots take zeros for all that they have not fetched."""
        ...

    async def recover(self, disk_id: str, stores: Sequence[str]) -> None:
        """Go on from the copy in the first of these stores, and fill the others. Raises WrongState if a majority answers."""
        ...


def ring_verbs(hypervisor: object) -> RingVerbs | None:
    return cast("RingVerbs | None", getattr(hypervisor, "ring", None))
