"""Requests about the upkeep and recovery of disks on the ring."""

from __future__ import annotations

from typing import TYPE_CHECKING

from scheduler.requests.base import AnswerJson, InProject, Request

if TYPE_CHECKING:
    from scheduler.answers.storage import RingUpkeep
    from scheduler.lifecycle.ring_upkeep.conversions import ConversionProgress, Conversions
    from scheduler.lifecycle.ring_upkeep.lost_sectors import FailedFetch, SectorRepair
    from scheduler.lifecycle.ring_upkeep.recovery import DiskRecovery


class ShowRingUpkeep(Request["RingUpkeep"], action="storage.upkeep-show"):
    """The ring's settings and stores, and the copies that are being replaced or should be."""


class SetRingUpkeep(Request["RingUpkeep"], action="storage.upkeep-set"):
    """See `RingSettings`. None leaves a setting as it is. Hosts learn of a change within seconds."""

    repair_bytes_per_s: int | None = None
    scrub_every_s: float | None = None
    replace_after_s: float | None = None
    failover_after_s: float | None = None
    encrypts: bool | None = None
    pauses_fetches: bool | None = None


class ScrubRingDisks(InProject[tuple[str, ...], AnswerJson[list[str]]], action="storage.scrub"):
    """Begin a scrub of a volume, or of a server's disks on the ring. The answer has their names."""

    is_server: bool = False


class RepairRingDisks(InProject["SectorRepair"], action="storage.repair"):
    """Write lost sectors of a volume, or of one of a server's disks. Repeat it until the answer says that it is done.

    They become zeros with `zero`. Otherwise they come from `backup`, or from the disk's newest backup.
    """

    is_server: bool = False
    backup: str = ""
    zero: bool = False


class GiveUpFetches(InProject["tuple[FailedFetch, ...]"], action="storage.give-up-fetch"):
    """Have a volume, or each of a server's disks, take zeros for what it cannot fetch from its backup.

    The answer has the disks whose fetch fails. Only those with an id in `accepted` change, so without any it is the plan.
    """

    is_server: bool = False
    accepted: tuple[str, ...] = ()


class RecoverRingDisks(InProject["tuple[DiskRecovery, ...]"], action="storage.recover"):
    """Go on from the last copy of a volume, or of each of a server's disks that has lost two.

    Without `accepted` the answer is only the plan. Otherwise that is the plan that the operator has seen.
    """

    is_server: bool = False
    accepted: tuple[DiskRecovery, ...] = ()


class EncryptServer(InProject["Conversions"], action="server.encrypt"):
    """Begin to encrypt a server's own disks and its volumes, with their snapshots. Only operators may ask for `new_key`."""

    new_key: bool = False


class EncryptVolume(InProject["Conversions"], action="volume.encrypt"):
    """Begin to encrypt a volume with its snapshots. Only operators may ask for `new_key`."""

    new_key: bool = False


class EncryptAllDisks(Request["Conversions"], action="storage.encrypt"):
    """Begin to encrypt all disks on the ring. While the answer has `resume_after`, repeat it with that as `after`."""

    new_key: bool = False
    after: str = ""


class ShowConversions(Request["ConversionProgress"], action="storage.conversions-show"):
    """How far the conversions of `Conversions.set_ids` are."""

    set_ids: tuple[str, ...] = ()
