"""The ring: from a key to its partition, and from a partition to its devices.

Problem: every request asks where a name lives, so the answer must cost next to nothing; and when a machine is away every
party must come, without talking, to the same next device.

Idea: a partition is the top `part_power` bits of the key's hash, and a table of whole arrays gives a device for each
(replica, partition). Tuples of devices are made a block at a time when first asked for, and kept: afterwards a look-up is
one list index. Handoffs are the other devices in an order that depends on partition and seed alone, each further device
as far as possible, in failure domains, from those before it.

A partition is a prefix of the hash, so when the part power grows by one, partition p becomes 2p and 2p+1 on the very same
devices: nothing moves and no file is renamed. `transition_power` is set from the moment that an increase is prepared until
it is finished; while it is set partitions numbered under either power are valid, and the order of handoffs is that of the
lower power, so that what lies on a handoff is found under both.

Rejected: a dictionary of computed look-ups (slower than a list, and unbounded), Swift's walk over other partitions for
handoffs (it reads the table at random and must be walked to the end to find the last device).

The ring file is what every node of a cluster holds a copy of. Every service loads it at the start and whenever it changes,
so it must load in a few milliseconds at 2**18 partitions; and a wrong one would send data to wrong places, so all of it is
validated. It is a sealed file (`ring.durable`) with a section of settings and one of devices (JSON, since they
are few and someone will want to read them with a hex viewer), and the table in *planes*: the low bytes of all ids, then
each further bit that the largest id needs, eight replicas to a byte. Ids are as good as random, so this is as small as it
gets (11 bits a replica with 2,000 devices), and it is loaded in a millisecond, where inflating takes several.

Invariants: the devices of a partition are distinct; every number in the table is the id of a device that is there; the
last row may end early (a fractional replica count), which the table says with `NO_DEVICE`. `loads` verifies all of it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, TypeAlias

import numpy as np
import orjson
import xxhash
from numpy.typing import NDArray

from ring.durable import FILE_BYTES_MAX, SealError, peek_epoch, replace_file, seal, unseal
from ring.topology import Device, DeviceKind, TopologyError
from ring.versions import VERSIONS_MARK, hash_beside
from ring.walk import WalkOrder

PART_POWER_MAX = 32
REPLICA_COUNT_MAX = 64
NO_DEVICE = 0xFFFF_FFFF
"""In a table: this replica of this partition is nowhere (fractional replica count, or not assigned yet)."""
SEED_MAX = (1 << 64) - 1

Table: TypeAlias = NDArray[np.uint32]
"""Device ids, indexed [replica, partition]."""

FILE_MAGIC = b"RINGSTD\n"
"""Ends in a newline, so that a transfer that translates line ends is found out at once."""
FILE_VERSION = 2
"""The newest. A ring without `balanced_groups` is written as version 1, the only one that release 0.3 loads."""

_BLOCK_PARTS = 256
"""Tuples are made so many partitions at a time: the cost of going through numpy is shared, and a process that touches few
partitions makes few."""
_HANDOFFS_KEPT = 8
"""The first handoffs of a partition are asked for again and again while a device is away, those after them hardly ever."""
_HANDOFF_PARTS_MAX = 1 << 17
"""Partitions whose first handoffs are kept (some 16 MiB) before the oldest go."""


class RingError(ValueError):
    """The caller's: a ring that cannot be, or a question about a partition that there is not."""


class RingFileError(ValueError):
    """The file's: it is damaged, truncated, too new or no ring file. The message says what, where, and in which file."""


class Ring:
    """An immutable map from keys to devices. Safe to share between threads: caches only ever gain equal values.

    part_power      a ring has 2**part_power partitions
    replica_count   3.0, or 2.5 when every other partition has a third replica
    seed            of the hash function, one for the life of a cluster, 0..2**64-1
    epoch           grows by one with every change of the ring; of two rings of a cluster the one with more is in force
    devices         by id, None where an id is not in use
    balanced_groups whether placement groups are balanced (`ring.group_table`); not so in the rings of release 0.3
    """

    __slots__ = (
        "_blocks",
        "_handoffs",
        "_orders",
        "_shift",
        "_tuples",
        "balanced_groups",
        "devices",
        "epoch",
        "part_count",
        "part_power",
        "replica_count",
        "seed",
        "table",
        "transition_power",
    )

    def __init__(
        self,
        *,
        part_power: int,
        seed: int,
        epoch: int,
        devices: Iterable[Device | None],
        table: Table,
        transition_power: int | None = None,
        balanced_groups: bool = False,
    ) -> None:
        self.part_power = part_power
        self.part_count = 1 << part_power
        self.seed = seed
        self.epoch = epoch
        self.devices: tuple[Device | None, ...] = tuple(devices)
        self.table = table
        self.transition_power = transition_power
        self.balanced_groups = balanced_groups
        _check_shape(self)
        short_count = int(np.count_nonzero(table[-1] == NO_DEVICE))
        self.replica_count = len(table) - short_count / self.part_count
        self._shift = 128 - part_power
        self._tuples: list[tuple[Device, ...] | None] = [None] * self.part_count
        self._orders: dict[DeviceKind, WalkOrder] = {}
        self._handoffs: dict[int, tuple[Device, ...]] = {}

    @classmethod
    def load(cls, path: str | Path) -> Ring:
        """The ring in that file. RingFileError says what is wrong with the file, and where."""
        return load(path)

    @classmethod
    def loads(cls, data: bytes) -> Ring:
        """The ring in these bytes, as `dumps` wrote them. RingFileError says what is wrong with them, and where."""
        return loads(data)

    def dumps(self) -> bytes:
        """Encode this ring as the content of a ring file."""
        return dumps(self)

    def changed(self, **changes: Any) -> Ring:
        """The same ring, but for these arguments of the constructor."""
        names = ("part_power", "seed", "epoch", "devices", "table", "transition_power", "balanced_groups")
        return Ring(**{name: getattr(self, name) for name in names} | changes)

    @property
    def file_version(self) -> int:
        """The oldest format that can hold it. A program that would ignore a setting must refuse the file."""
        return FILE_VERSION if self.balanced_groups else 1

    def hash_key(self, key: bytes) -> bytes:
        """The 16 bytes (xxh3_128, big-endian) that place a key: b"/account/container/object", raw UTF-8.

        Versions of an object lie beside it: see versions.py.
        """
        if 0 in key and VERSIONS_MARK in key:  # looking for one byte is several times faster
            return hash_beside(key, self.seed)
        return xxhash.xxh3_128_digest(key, seed=self.seed)

    def partition(self, key_hash: bytes) -> int:
        """The partition of a hash that `hash_key` gave."""
        return int.from_bytes(key_hash, "big") >> self._shift

    def primaries(self, partition: int) -> tuple[Device, ...]:
        """The distinct devices of that partition, by replica."""
        devices = self._tuples[partition]
        if devices is None:
            self._make_block(partition)
            devices = self._tuples[partition]
            assert devices is not None
        return devices

    def handoffs(self, partition: int) -> Iterator[Device]:
        """All other devices, other failure domains first, the same on every machine; weight 0 comes last."""
        kept = self._handoffs.get(partition)
        if kept is None:
            kept = self._all_handoffs(partition)[:_HANDOFFS_KEPT]
            if len(self._handoffs) >= _HANDOFF_PARTS_MAX:
                self._handoffs.pop(next(iter(self._handoffs)))
            self._handoffs[partition] = kept
        yield from kept
        if len(kept) == _HANDOFFS_KEPT:
            yield from self._all_handoffs(partition)[_HANDOFFS_KEPT:]

    def _all_handoffs(self, partition: int) -> tuple[Device, ...]:
        primaries = self.primaries(partition)
        return self.walk(partition, primaries[0].kind if primaries else "disk", primaries)

    def walk(self, number: int, kind: DeviceKind, after: tuple[Device, ...] = ()) -> tuple[Device, ...]:
        """All devices of a kind, without those of `after`, in an order that `number` (a partition) decides.

        Each device comes in a domain that those before it (and `after`) use least: regions first, then zones, then nodes.
        Among equals the chance to come early is in proportion to the weight; weight 0 comes last.
        """
        order = self._orders.get(kind)
        if order is None:
            order = self._orders[kind] = WalkOrder(
                [device for device in self.devices if device and device.kind == kind]
            )
        return order.walk(self._handoff_number(number), self.seed, after)

    @property
    def disks(self) -> Iterator[Device]:
        """The devices that hold data: not the hosts and storage repositories."""
        return (device for device in self.devices if device is not None and device.kind == "disk")

    @property
    def part_powers(self) -> tuple[int, ...]:
        """The part powers under which a partition number is valid now: one, or two while an increase is under way."""
        if self.transition_power is None:
            return (self.part_power,)
        return (self.part_power, self.transition_power)

    def primaries_under(self, partition: int, part_power: int) -> tuple[Device, ...]:
        """The devices of a partition that was numbered under any of `part_powers`. RingError for another power."""
        if part_power not in self.part_powers:
            raise RingError(f"part power {part_power} is not in force; the ring has {self.part_powers}")
        shift = self.part_power - part_power
        return self.primaries(partition << shift if shift >= 0 else partition >> -shift)

    def _handoff_number(self, partition: int) -> int:
        """The partition under the lower of the powers in force, so that both see the same handoffs."""
        if self.transition_power is not None and self.transition_power < self.part_power:
            return partition >> (self.part_power - self.transition_power)
        return partition

    def _make_block(self, partition: int) -> None:
        """Make the tuples of the block of partitions around this one."""
        if not 0 <= partition < self.part_count:
            raise RingError(f"partition {partition} is outside 0..{self.part_count - 1}")
        start = partition - partition % _BLOCK_PARTS
        columns = self.table[:, start : start + _BLOCK_PARTS].T.tolist()
        devices = self.devices
        self._tuples[start : start + len(columns)] = [
            tuple([devices[number] for number in row if number != NO_DEVICE]) for row in columns
        ]


def _check_shape(ring: Ring) -> None:
    """RingError unless the ring's parts fit each other. The content of the table is checked by `ring.builder.check`."""
    if not 0 <= ring.part_power <= PART_POWER_MAX:
        raise RingError(f"part power {ring.part_power} is outside 0..{PART_POWER_MAX}")
    if not 0 <= ring.seed <= SEED_MAX:
        raise RingError(f"seed {ring.seed} is outside 0..2**64-1")
    if ring.epoch < 0:
        raise RingError(f"epoch {ring.epoch} is negative")
    rows = len(ring.table)
    if ring.table.ndim != 2 or not 1 <= rows <= REPLICA_COUNT_MAX or ring.table.shape[1] != ring.part_count:
        raise RingError(f"a table of shape {ring.table.shape} does not fit part power {ring.part_power}")
    if ring.table.dtype != np.uint32:
        raise RingError(f"a table of {ring.table.dtype} is not one of uint32")
    if ring.transition_power is not None and abs(ring.transition_power - ring.part_power) != 1:
        raise RingError(f"transition power {ring.transition_power} is not next to part power {ring.part_power}")
    if any(device is not None and device.id != number for number, device in enumerate(ring.devices)):
        raise RingError("a device's index differs from its id")


def load(path: str | Path) -> Ring:
    """The ring in that file. RingFileError if it isn't one or isn't whole; OSError if it can't be read."""
    path = Path(path)
    if path.stat().st_size > FILE_BYTES_MAX:
        raise RingFileError(f"{path}: larger than any ring file, {path.stat().st_size} bytes")
    try:
        return loads(path.read_bytes())
    except RingFileError as error:
        raise RingFileError(f"{path}: {error}") from error


def save(path: str | Path, ring: Ring) -> None:
    """Write the ring file, whole and durably, in the place of what is there."""
    replace_file(Path(path), dumps(ring))


def epoch_of(head: bytes) -> int:
    """The epoch from the first 32 bytes of a ring file; the rest is not checked. RingFileError if it is none."""
    try:
        return peek_epoch(head, FILE_MAGIC)
    except SealError as error:
        raise RingFileError(str(error)) from error


def dumps(ring: Ring) -> bytes:
    """The ring as the content of a ring file; the same ring gives the same bytes."""
    settings = {
        "part_power": ring.part_power,
        "transition_power": ring.transition_power,
        "rows": len(ring.table),
        "seed": ring.seed,
        **({"balanced_groups": True} if ring.balanced_groups else {}),
    }
    table = dump_table(ring.table)
    sections = {"settings": orjson.dumps(settings), "devices": dump_devices(ring.devices), **table}
    # Where all ids fit a byte, that byte isn't random in all its bits.
    raw = table.keys() if len(ring.devices) > 256 else ()
    return seal(FILE_MAGIC, ring.file_version, ring.epoch, sections, raw=raw)


def loads(data: bytes) -> Ring:
    """The ring in these bytes. RingFileError says what is wrong with them, and where."""
    try:
        sealed = unseal(data, FILE_MAGIC, FILE_VERSION)
        settings = orjson.loads(sealed.sections["settings"])
        devices = load_devices(sealed.sections["devices"])
        rows, part_power = int(settings["rows"]), int(settings["part_power"])
        if not 1 <= rows <= REPLICA_COUNT_MAX or not 0 <= part_power <= PART_POWER_MAX:
            raise RingFileError(f"{rows} replicas of 2**{part_power} partitions exceed the limits")
        table = load_table(sealed.sections, rows, 1 << part_power)
        ring = Ring(
            part_power=part_power,
            seed=int(settings["seed"]),
            epoch=sealed.epoch,
            devices=devices,
            table=table,
            transition_power=settings["transition_power"],
            balanced_groups=settings.get("balanced_groups") is True,
        )
    except (SealError, RingError, TopologyError) as error:
        raise RingFileError(str(error)) from error
    except (KeyError, TypeError, ValueError) as error:
        raise RingFileError(f"the checksums match, but the ring is invalid: {error!r}") from error
    check_table(ring)
    return ring


def check_table(ring: Ring) -> None:
    """Verify every number of the table. RingFileError names the first partition that is wrong."""
    known = np.array([*(device is not None for device in ring.devices), False])
    holes = not known[:-1].all()
    for replica, row in enumerate(ring.table):
        last = replica == len(ring.table) - 1
        # Without holes among the ids the largest number tells; a table look-up costs as much as all the rest of a load.
        if holes or int(row.max()) >= len(ring.devices):
            good = known[np.minimum(row, len(ring.devices))] | (last & (row == NO_DEVICE))
            if not good.all():
                partition = int(np.argmin(good))
                raise RingFileError(f"partition {partition}, replica {replica}: there is no device {row[partition]}")
        for other in range(replica):
            twice = row == ring.table[other]
            if twice.any():
                partition = int(np.argmax(twice))
                raise RingFileError(
                    f"partition {partition} has device {row[partition]} as replica {other} and {replica}"
                )


def dump_devices(devices: tuple[Device | None, ...]) -> bytes:
    """Devices as JSON: a list of rows, in the order of Device's fields."""
    rows = [
        [d.id, d.region, d.zone, d.node, d.port, d.name, d.weight, d.kind, d.meta] for d in devices if d is not None
    ]
    return orjson.dumps(rows)


def load_devices(data: bytes) -> tuple[Device | None, ...]:
    """What `dump_devices` wrote, by id. TopologyError, ValueError or TypeError if it is no such thing."""
    devices = [Device(*row) for row in orjson.loads(data)]
    by_id: list[Device | None] = [None] * (max((device.id for device in devices), default=-1) + 1)
    for device in devices:
        if by_id[device.id] is not None:
            raise TopologyError(f"device id {device.id} occurs twice")
        by_id[device.id] = device
    return tuple(by_id)


def dump_table(table: Table) -> dict[str, bytes]:
    """The table as planes, by section name. NO_DEVICE becomes one more than the largest id."""
    absent = table == NO_DEVICE
    id_max = int(np.max(table, where=~absent, initial=0))
    packed = np.where(absent, np.uint32(id_max + 1), table)
    sections = {"absent": str(id_max + 1).encode(), "low": packed.astype(np.uint8).tobytes()}
    for bit in range(8, (id_max + 1).bit_length()):
        sections[f"bit{bit}"] = np.packbits((packed >> np.uint32(bit)).astype(np.uint8) & np.uint8(1)).tobytes()
    return sections


def load_table(sections: dict[str, bytes], rows: int, part_count: int) -> Table:
    """What `dump_table` wrote. RingFileError if it is of another size."""
    size = rows * part_count
    absent = int(sections["absent"])
    table = _plane(sections, "low", size).astype(np.uint32)
    for first in range(8, absent.bit_length(), 8):
        byte = np.zeros(size, dtype=np.uint8)
        for bit in range(first, min(first + 8, absent.bit_length())):
            byte |= np.unpackbits(_plane(sections, f"bit{bit}", -(-size // 8)), count=size) << np.uint8(bit - first)
        table |= byte.astype(np.uint32) << np.uint32(first)
    table[table == absent] = NO_DEVICE
    return table.reshape(rows, part_count)


def _plane(sections: dict[str, bytes], name: str, size_bytes: int) -> NDArray[np.uint8]:
    plane = np.frombuffer(sections[name], dtype=np.uint8)
    if len(plane) != size_bytes:
        raise RingFileError(f"plane {name!r} of the table has {len(plane)} bytes instead of {size_bytes}")
    return plane
