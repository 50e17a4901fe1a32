"""Whether a batch of claims may be, and what a change of claims makes of the sums: the one rule for all who keep claims.

Pure: what is claimed now is looked up through a `View`; the answer is an `Outcome`, the new sums of all that the change
touches. The caller must ensure that what the view said still holds when the outcome is written: by a lock, or by
comparing the generations that the view gave. Group policies depend on the group's claims alone, so a change
in a group must count as a change of the group as well as of the host.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Protocol

from scheduler.drivers.replication import RING_SR
from scheduler.errors import ClaimStateError, Conflict, QuotaExceeded
from scheduler.placement import reasons
from scheduler.placement.claim import (
    Batch,
    Claim,
    DiskShare,
    HostLimit,
    HostShare,
    HostUsage,
    ProjectUsage,
    Quota,
    Role,
    Size,
    SrLimit,
    SrUsage,
)
from scheduler.placement.request import Membership, Policy
from scheduler.placement.reserve import NO_OVERHEADS, Domains, Overheads, without_room
from scheduler.records.quotas.quota_table import CLAIMED

_MIB = 1 << 20
_SIZE_WORDS = {"memory_mib": "MiB of memory", "disk_bytes": "bytes of disks"}


class View(Protocol):
    def host(self, host_id: str) -> HostUsage | None: ...

    def sr(self, sr_id: str) -> SrUsage | None: ...

    def of(self, owner: str) -> tuple[Claim, ...]:
        """What an owner holds, the held claim first."""
        ...

    def members(self, group_id: str) -> Iterable[Claim]:
        """The claims of a server group, both roles."""
        ...

    def quota(self, project: str) -> tuple[Quota, ProjectUsage]: ...


@dataclass(frozen=True, slots=True)
class Outcome:
    """The new sums of all that a change touches, generations counted up by one."""

    hosts: dict[str, HostUsage] = field(default_factory=dict)
    srs: dict[str, SrUsage] = field(default_factory=dict)
    projects: dict[str, ProjectUsage] = field(default_factory=dict)


def check_batch(batch: Batch, view: View) -> Outcome:
    """What committing this batch makes of the sums. Conflict, QuotaExceeded or ClaimStateError if it may not be."""
    for claim in batch.claims:
        _check_owner(claim, view.of(claim.owner))
        if claim.host is not None:
            _check_group(claim, batch, view)
    _check_company(batch, view)
    outcome = change((), batch.claims, view)
    _check_limits(batch.claims, outcome)
    for project, usage in outcome.projects.items():
        quota, before = view.quota(project)
        check_project_quota(project, quota, before, usage)
    return outcome


def check_growth(old: Claim, new: Claim, view: View) -> Outcome:
    """What changing the size of a held claim makes of the sums. Conflict or QuotaExceeded if it may not be."""
    outcome = change((old,), (new,), view)
    before = {disk.disk_id: disk.size_bytes for disk in old.disks}
    for disk in new.disks:
        if disk.size_bytes > before.get(disk.disk_id, 0):
            growing = [sr for sr in disk.sr_ids if (was := view.sr(sr)) and outcome.srs[sr].size_bytes > was.size_bytes]
            _check_disk(disk, [outcome.srs[sr_id] for sr_id in growing])
    quota, held = view.quota(new.project)
    check_project_quota(new.project, quota, held, outcome.projects[new.project])
    if old.host is not None and new.host is not None:
        after = outcome.hosts[new.host.host_id]
        # A host that is over one limit still lets a server keep, or give back, what it has of that.
        memory_mib = after.memory_mib if new.host.memory_mib > old.host.memory_mib else 0
        vcpus = after.vcpus if new.host.vcpus > old.host.vcpus else 0
        if memory_mib or vcpus:
            _check_host(replace(after, memory_mib=memory_mib, vcpus=vcpus), new)
    return outcome


def check_reserve(
    domains: Domains,
    after: Iterable[HostUsage],
    held: Counter[HostShare],
    gone: Sequence[Claim],
    come: Sequence[Claim],
    overheads: Overheads = NO_OVERHEADS,
) -> None:
    """Raise Conflict if servers that come or grow leave too little room for the loss of a domain. `held` is from before."""
    old, new = ([each.host for each in claims if each.host and each.role is Role.HELD] for claims in (gone, come))
    grows = any(all(now.memory_mib > was.memory_mib or now.vcpus > was.vcpus for was in old) for now in new)
    if grows and without_room(domains, after, held - Counter(old) + Counter(new), overheads):
        raise Conflict(reasons.advice([reasons.RESERVE]), kind=reasons.RESERVE, resource="")


def change(gone: Iterable[Claim], come: Iterable[Claim], view: View) -> Outcome:
    """What letting go of claims and making others makes of the sums; nothing is checked."""
    outcome = Outcome()
    for sign, claims in ((-1, gone), (1, come)):
        for claim in claims:
            _add_claim(outcome, claim, sign, view)
    return outcome


def grown(claim: Claim, disk_id: str, size_bytes: int) -> Claim:
    """The claim with that disk at least that large. ClaimStateError if it has no such disk."""
    if not any(disk.disk_id == disk_id for disk in claim.disks):
        raise ClaimStateError(f"{claim.owner} holds no disk {disk_id}")
    disks = tuple(
        replace(disk, size_bytes=max(size_bytes, disk.size_bytes)) if disk.disk_id == disk_id else disk
        for disk in claim.disks
    )
    return Claim(claim.owner, claim.project, claim.host, disks, claim.membership, claim.role)


def resized(claim: Claim, size: Size) -> Claim:
    """A server's claim at that size. ClaimStateError for a volume's."""
    if claim.host is None:
        raise ClaimStateError(f"{claim.owner} holds no host")
    held = {disk.disk_id for disk in claim.disks}
    disks = tuple(
        replace(disk, size_bytes=size.disk_bytes.get(disk.disk_id, disk.size_bytes))
        for disk in (*claim.disks, *(each for each in size.added if each.disk_id not in held))
        if size.disk_bytes.get(disk.disk_id) != 0
    )
    return replace(claim, host=replace(claim.host, memory_mib=size.memory_mib, vcpus=size.vcpus), disks=disks)


def with_copies(claim: Claim, copies: Mapping[str, tuple[str, ...]]) -> Claim:
    """The claim with these stores for its disks on the ring, by disk id."""
    disks = (replace(d, copies=copies.get(d.disk_id) or d.copies) if d.sr_id == RING_SR else d for d in claim.disks)
    return replace(claim, disks=tuple(disks))


def moved(held: Claim, target: Claim) -> Claim:
    """What is held once the move is finished: the target, and the disks that did not move."""
    where = {disk.disk_id: disk for disk in target.disks}
    disks = tuple(where.get(disk.disk_id, disk) for disk in held.disks)
    return Claim(held.owner, held.project, target.host, disks, held.membership, Role.HELD)


def _add_claim(outcome: Outcome, claim: Claim, sign: int, view: View) -> None:
    host = claim.host
    if host is not None:
        usage = outcome.hosts.get(host.host_id)
        step = 0
        if usage is None:
            usage = view.host(host.host_id) or HostUsage(HostLimit(host.host_id, 0, 0, False), 0, 0, 0)
            step = 1
        outcome.hosts[host.host_id] = HostUsage(
            usage.limit,
            usage.memory_mib + sign * host.memory_mib,
            usage.vcpus + sign * host.vcpus,
            usage.generation + step,
        )
    disk_bytes = 0
    for disk in claim.disks:
        disk_bytes += disk.size_bytes
        for sr_id in disk.sr_ids:
            on_sr = outcome.srs.get(sr_id)
            step = 0
            if on_sr is None:
                on_sr = view.sr(sr_id) or SrUsage(SrLimit(sr_id, 0, False), 0, 0)
                step = 1
            outcome.srs[sr_id] = SrUsage(
                on_sr.limit, on_sr.size_bytes + sign * disk.size_bytes, on_sr.generation + step
            )
    if claim.role is Role.HELD:
        held = outcome.projects.get(claim.project) or view.quota(claim.project)[1]
        outcome.projects[claim.project] = ProjectUsage(
            held.servers + (sign if host is not None else 0),
            held.vcpus + (sign * host.vcpus if host is not None else 0),
            held.memory_mib + (sign * host.memory_mib if host is not None else 0),
            held.volumes + (sign if host is None else 0),
            held.disk_bytes + sign * disk_bytes,
        )


def _check_owner(claim: Claim, claims: tuple[Claim, ...]) -> None:
    if claim.role is Role.HELD:
        if claims:
            raise ClaimStateError(f"{claim.owner} holds a claim already; release it first, or move it")
        return
    if not claims:
        raise ClaimStateError(f"{claim.owner} holds nothing that could move")
    if len(claims) > 1:
        raise ClaimStateError(f"{claim.owner} is moving already; finish that move or abort it first")
    held = claims[0]
    sizes = {disk.disk_id: disk.size_bytes for disk in held.disks}
    for disk in claim.disks:
        if disk.disk_id not in sizes:
            raise ClaimStateError(f"{claim.owner} holds no disk {disk.disk_id} that could move")
        # What is larger at the target would be held when the move is finished, and no quota was asked then.
        if disk.size_bytes != sizes[disk.disk_id]:
            raise ClaimStateError(
                f"{claim.owner}: disk {disk.disk_id} has {sizes[disk.disk_id]} bytes, not {disk.size_bytes}; "
                "a move does not change its size"
            )
    if (claim.project, claim.membership, _size(claim)) != (held.project, held.membership, _size(held)):
        raise ClaimStateError(f"{claim.owner}: a move can't change the project, group, kind of owner or size")


def _size(claim: Claim) -> tuple[int, int] | None:
    """Return a server's memory in MiB and its vCPUs, or None for a volume."""
    return None if claim.host is None else (claim.host.memory_mib, claim.host.vcpus)


def _check_group(claim: Claim, batch: Batch, view: View) -> None:
    membership, host = claim.membership, claim.host
    assert host is not None
    if membership is None or not membership.policy.hard:
        return
    apart = membership.policy is Policy.ANTI_AFFINITY
    for other in _company_in_group(claim, membership, batch, view):
        if other.host is None or (other.host.host_id == host.host_id) is not apart:
            continue
        if apart:
            message = f"{other.owner} is on host {host.host_id} already"
        elif other.role is Role.TARGET:
            message = f"{other.owner} is moving to host {other.host.host_id}"
        else:
            message = f"{other.owner} is on host {other.host.host_id}, not {host.host_id}"
        raise _group_conflict(membership, message)


def _company_in_group(claim: Claim, membership: Membership, batch: Batch, view: View) -> Iterator[Claim]:
    """The claims of other members that this one must suit: those of both roles, since a move may end either way.

    But those who leave together need not suit what the others leave.
    """
    moving = {other.owner for other in batch.claims if other.role is Role.TARGET}
    together = moving if claim.role is Role.TARGET and membership.policy is Policy.AFFINITY else set()
    yield from (other for other in view.members(membership.group_id) if other.owner not in {claim.owner, *together})
    for other in batch.claims:
        group_id = other.membership.group_id if other.membership is not None else None
        if group_id == membership.group_id and other.owner != claim.owner:
            yield other


def _group_conflict(membership: Membership, message: str) -> Conflict:
    return Conflict(
        f"{membership.policy.value} group {membership.group_id}: {message}",
        kind=reasons.GROUP,
        resource=membership.group_id,
    )


def _check_company(batch: Batch, view: View) -> None:
    """Raise Conflict unless the batch's server obeys `same_host_as` and `different_host_from`."""
    if not batch.same_host_as and not batch.different_host_from:
        return
    for claim in batch.claims:
        if claim.host is None:
            continue
        host_id = claim.host.host_id
        for server_id in batch.same_host_as:
            others = [other.host.host_id for other in view.of(server_id) if other.host is not None]
            if not others or others[-1] != host_id:
                raise Conflict(
                    f"server {server_id} is not on host {host_id}", kind=reasons.SAME_HOST, resource=server_id
                )
        for server_id in batch.different_host_from:
            if any(other.host is not None and other.host.host_id == host_id for other in view.of(server_id)):
                raise Conflict(
                    f"server {server_id} is on host {host_id}", kind=reasons.DIFFERENT_HOST, resource=server_id
                )


def _check_limits(claims: tuple[Claim, ...], outcome: Outcome) -> None:
    for claim in claims:
        if claim.host is not None:
            _check_host(outcome.hosts[claim.host.host_id], claim)
    for disk in (disk for claim in claims for disk in claim.disks):
        _check_disk(disk, [outcome.srs[sr_id] for sr_id in disk.sr_ids])


def _check_host(after: HostUsage, claim: Claim) -> None:
    limit, share = after.limit, claim.host
    assert share is not None
    if not limit.is_open:
        raise Conflict(f"host {limit.host_id} takes no new servers", kind=reasons.CLOSED, resource=limit.host_id)
    if after.memory_mib > limit.memory_mib:
        free = max(0, limit.memory_mib - (after.memory_mib - share.memory_mib))
        raise Conflict(
            f"host {limit.host_id}: needs {share.memory_mib} MiB of memory, {free} MiB free",
            kind=reasons.MEMORY,
            resource=limit.host_id,
        )
    if after.vcpus > limit.vcpus:
        free = max(0, limit.vcpus - (after.vcpus - share.vcpus))
        raise Conflict(
            f"host {limit.host_id}: needs {share.vcpus} vCPUs, {free} free", kind=reasons.VCPUS, resource=limit.host_id
        )


def _check_disk(disk: DiskShare, srs: list[SrUsage]) -> None:
    """Check that a disk has room in all its SRs. A minority of its copies may be in closed ones, whose hosts are away."""
    is_minority = 2 * sum(not usage.limit.is_open for usage in srs) < len(disk.copies)
    for usage in srs:
        _check_sr(usage, may_be_closed=is_minority)


def _check_sr(after: SrUsage, *, may_be_closed: bool) -> None:
    limit = after.limit
    if not limit.is_open and not may_be_closed:
        text = reasons.with_remedy("its storage takes no new disks", reasons.CLOSED)
        raise Conflict(text, kind=reasons.CLOSED, resource=limit.sr_id)
    if after.size_bytes > limit.size_bytes:
        over = -(-(after.size_bytes - limit.size_bytes) // _MIB)
        text = reasons.with_remedy(f"its storage lacks {over} MiB of space", reasons.SR_SPACE)
        raise Conflict(text, kind=reasons.SR_SPACE, resource=limit.sr_id)


def check_project_quota(project: str, quota: Quota, before: ProjectUsage, after: ProjectUsage) -> None:
    """Raise QuotaExceeded if the project's usage grows beyond a limit."""
    for each in CLAIMED:
        resource = each.name
        limit, used, wanted = getattr(quota, resource), getattr(before, resource), getattr(after, resource)
        if limit is not None and wanted > limit and wanted > used:
            word = _SIZE_WORDS.get(resource, each.words)
            raise QuotaExceeded(
                f"project {project} would have {wanted} {word}, its quota is {limit}; it has {used}",
                project=project,
                resource=resource,
                limit=limit,
                used=used,
                asked=wanted - used,
            )
