"""Subnet pools: blocks of addresses from which subnets get their CIDRs. The caller holds the networking lock.

What is free is not stored. It is what the pool's subnets leave of its prefixes.

Invariant: the subnets of a pool lie within its prefixes and do not overlap. So a pool can grow, but never shrink.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, replace
from ipaddress import collapse_addresses, ip_network
from typing import Any, Final

from sqlalchemy import Connection

from scheduler.errors import QuotaExceeded, RequestError
from scheduler.networks.addresses import Block, parse_cidr
from scheduler.networks.errors import SubnetExhausted
from scheduler.networks.operations.notes import changed, check_text
from scheduler.records import store
from scheduler.records.network.networks import NetworkRecord, SubnetPoolRecord, SubnetRecord
from scheduler.transactions import quotas
from scheduler.transactions.operations import InUse, check_name

PREFIXES_MAX: Final = 100
_USUAL_LENGTHS: Final = {4: (8, 32), 6: (64, 128)}
"""Neutron's shortest and longest prefix length."""
_QUOTA_UNIT: Final = {4: 1, 6: 1 << 64}


@dataclass(frozen=True, slots=True)
class PoolSettings:
    """The fields of `SubnetPoolRecord`. None stays as it is, or is the default."""

    prefixes: tuple[str, ...] | None = None
    min_prefixlen: int | None = None
    default_prefixlen: int | None = None
    max_prefixlen: int | None = None
    is_default: bool | None = None
    default_quota: int | None = None


def create(
    connection: Connection, pool_id: str, name: str, project: str, wanted: PoolSettings, *, shared: bool
) -> SubnetPoolRecord:
    """Record a new subnet pool, and return it. Raises RequestError, QuotaExceeded."""
    prefixes = _merged(wanted.prefixes or ())
    shortest, longest = _USUAL_LENGTHS[prefixes[0].version]
    pool = SubnetPoolRecord(
        pool_id,
        check_text("name", name),
        check_name("project", project),
        tuple(map(str, prefixes)),
        shortest,
        wanted.min_prefixlen or shortest,
        longest,
        shared,
    )
    store.add(connection, pool)
    quotas.check(connection, project, "subnet_pools")
    return change(connection, pool, wanted)


def change(connection: Connection, pool: SubnetPoolRecord, wanted: PoolSettings) -> SubnetPoolRecord:
    """Change a subnet pool's settings, and return it. Its prefixes can only grow. Raises RequestError."""
    if wanted.prefixes is not None:
        prefixes = _merged(wanted.prefixes)
        if lost := [each for each in pool.prefixes if not _is_within(ip_network(each), prefixes)]:
            raise RequestError(f"a subnet pool can only grow, and would lose {lost[0]}; name all its prefixes")
        wanted = replace(wanted, prefixes=tuple(map(str, prefixes)))
    pool = changed(connection, pool, **asdict(wanted))
    longest = _USUAL_LENGTHS[pool.ip_version][1]
    if not 1 <= pool.min_prefixlen <= pool.default_prefixlen <= pool.max_prefixlen <= longest:
        raise RequestError(f"the minimum, default and maximum prefix length must be in this order, from 1 to {longest}")
    if pool.is_default and not pool.shared:
        raise RequestError("the default subnet pool is for all projects, so it must be shared")
    if pool.is_default and len(_defaults(connection, pool.ip_version)) > 1:
        raise RequestError(f"there is a default subnet pool for IPv{pool.ip_version} already")
    return pool


def delete(connection: Connection, pool: SubnetPoolRecord) -> None:
    """Delete a subnet pool. Raises InUse while it has subnets."""
    if count := store.count_of(connection, SubnetRecord, subnet_pool_id=pool.id):
        raise InUse(f"subnet pool {pool.name or pool.id} has {count} subnets; delete them first")
    store.remove(connection, SubnetPoolRecord, pool.id)


def default_pool(connection: Connection, ip_version: int) -> SubnetPoolRecord:
    """The one that the operator offers to all projects. RequestError."""
    if not (found := _defaults(connection, ip_version)):
        raise RequestError(f"this cloud has no default subnet pool for IPv{ip_version}; name a pool, or give a CIDR")
    return found[0]


def _defaults(connection: Connection, ip_version: int) -> list[SubnetPoolRecord]:
    return [
        each for each in store.all_of(connection, SubnetPoolRecord, is_default=True) if each.ip_version == ip_version
    ]


def draw(
    connection: Connection, pool: SubnetPoolRecord, network: NetworkRecord, cidr: str, prefix_length: int
) -> Block:
    """The block of a new subnet: `cidr`, or else the lowest free one. RequestError, SubnetExhausted, QuotaExceeded."""
    drawn = store.all_of(connection, SubnetRecord, subnet_pool_id=pool.id)
    beside = store.all_of(connection, SubnetRecord, network_id=network.id)
    return choose_block(pool, network.project, drawn, beside, cidr, prefix_length)


def choose_block(
    pool: SubnetPoolRecord,
    project: str,
    drawn: Sequence[SubnetRecord],
    beside: Sequence[SubnetRecord],
    cidr: str,
    prefix_length: int,
) -> Block:
    """Decide `draw`, given the subnets that are `drawn` from the pool and those `beside` the new one. Pure."""
    called, block = f"subnet pool {pool.name or pool.id}", parse_cidr(cidr) if cidr else None
    if block and prefix_length not in (0, block.prefixlen):
        raise RequestError("give a CIDR or a prefix length, not both")
    length = block.prefixlen if block else prefix_length or pool.default_prefixlen
    if not pool.min_prefixlen <= length <= pool.max_prefixlen:
        raise RequestError(f"{called} has subnets from /{pool.min_prefixlen} to /{pool.max_prefixlen}, not /{length}")
    prefixes = _merged(pool.prefixes)
    taken = [ip_network(each.cidr) for each in drawn]
    if block is None:
        on_network = [ip_network(each.cidr) for each in beside]
        if (block := lowest_free(prefixes, [*taken, *on_network], length)) is None:
            raise SubnetExhausted(f"{called} has no free /{length}; add a prefix, or ask for a smaller subnet")
    elif not _is_within(block, prefixes):
        raise RequestError(f"{block} is not within the prefixes of {called}")
    elif any(block.overlaps(each) for each in taken):
        raise SubnetExhausted(f"{block} is not free in {called}; let the pool choose")
    _check_quota(pool, project, [ip_network(s.cidr) for s in drawn if s.project == project], block)
    return block


def lowest_free(prefixes: Sequence[Block], taken: Iterable[Block], length: int) -> Block | None:
    """The lowest block of that prefix length within the sorted `prefixes` that overlaps none of `taken`. Pure."""
    size = 1 << (prefixes[0].max_prefixlen - length)
    used = sorted((int(each[0]), int(each[-1])) for each in taken if each.version == prefixes[0].version)
    for prefix in prefixes:
        start = int(prefix[0])
        for first, last in used:
            if first < start + size and start <= last:
                start = (last // size + 1) * size
        if start + size - 1 <= int(prefix[-1]):
            return type(prefix)((start, length))
    return None


def _check_quota(pool: SubnetPoolRecord, project: str, own: Iterable[Block], block: Block) -> None:
    unit, limit, used = _QUOTA_UNIT[pool.ip_version], pool.default_quota, sum(each.num_addresses for each in own)
    if limit is not None and used + block.num_addresses > limit * unit:
        noun = "addresses" if unit == 1 else "blocks of /64"
        message = f"project {project} may take {limit} {noun} from this subnet pool, and has {used // unit}"
        asked = block.num_addresses // unit
        raise QuotaExceeded(message, project=project, resource=noun, limit=limit, used=used // unit, asked=asked)


def _merged(written: Sequence[str]) -> list[Block]:
    if not 1 <= len(written) <= PREFIXES_MAX:
        raise RequestError(f"a subnet pool has 1 to {PREFIXES_MAX} prefixes")
    blocks: list[Any] = [parse_cidr(each) for each in written]
    if len({each.version for each in blocks}) > 1:
        raise RequestError("the prefixes of a subnet pool are all IPv4 or all IPv6")
    return list(collapse_addresses(blocks))


def _is_within(block: Block, prefixes: Iterable[Block]) -> bool:
    return any(block[0] in each and block[-1] in each for each in prefixes)
