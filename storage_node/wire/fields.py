"""Validation of messages: what every field has to be, and the functions generated from that.

Problem: all that comes over a wire has to be validated before it is used: the number, type and limits of every field.
Written by hand, that is forty functions which drift from the types they check; done by reflection at each call, it costs
more than the device's work.

Idea: one table says, for each NamedTuple of operations.py, what each field must be, as a Python expression. From it one
checker for each type is generated when this module is loaded (as `namedtuple` and `dataclass` make their methods): a
straight line of `type(x) is int and 0 <= x <= ...`. A test holds the table against the types' own fields.
The same table gives _codec.c its rules.

Rejected: pydantic and msgspec structs (another description beside operations.py, and no faster than this).

Invariants: a decoder gives a value of exactly its type, within the limits, or raises ProtocolError; it raises nothing
else, whatever it is given.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping
from enum import IntFlag
from typing import Any, NamedTuple, cast

from storage_node.timestamp import TIMESTAMP_MAX
from storage_node.wire.frames import MESSAGE_BYTES_MAX, ProtocolError
from storage_node.wire.operations import (
    HASH_BYTES,
    HELD_RINGS_MAX,
    KEY_BYTES_MAX,
    LIST_ROWS_MAX,
    META_BYTES_MAX,
    NAMED_ROWS_MAX,
    RING_PIECE_BYTES,
    RING_STATE_BYTES_MAX,
    ROW_NAME_BYTES_MAX,
    SHORT_FRAGMENT_BYTES_MAX,
    SMALL_BYTES_MAX,
    Catalog,
    CheckProgress,
    CommonPrefix,
    ConfirmRecall,
    DeleteByBallot,
    DeleteCatalog,
    DeleteObject,
    DeleteReleased,
    ForgetCatalog,
    ForgetObject,
    ForgetRow,
    Found,
    FoundCatalog,
    FoundDigests,
    FoundEntries,
    FoundNewest,
    FoundRings,
    FoundRows,
    FoundStatistics,
    GetCatalog,
    GetDigests,
    GetNewest,
    GetObject,
    GetRings,
    GetRows,
    GetStatistics,
    HeldRing,
    JoinCatalog,
    LimitRepair,
    ListedEntry,
    ListEntries,
    ListRows,
    Locked,
    LockObject,
    MarkFilled,
    ObjectEntry,
    PutCatalog,
    PutFragment,
    PutObject,
    PutRow,
    PutRows,
    RecallSettings,
    RewriteRecord,
    Row,
    Space,
    Statistics,
    Status,
    UnlockObject,
    UpdateHeldObject,
    UpdateObject,
    Written,
)

ROW_PAYLOAD_BYTES_MAX = META_BYTES_MAX
"""What a listing says of one name."""
LIST_ENTRIES_MAX = LIST_ROWS_MAX
"""Entries of one answer to ListEntries."""
DIGESTS_MAX = 1 << 16
"""Digests of one answer to GetDigests."""
LEASE_MS_MAX = 3_600_000
"""Beyond any sensible lease; the device has a limit of its own."""
META_ITEMS_MAX = 4096
"""Items of a catalog's metadata."""
DETAIL_CHARS_MAX = 2000
UUID_BYTES = 16
PROGRESS_BYTES_MAX = 64
_U63_MAX = (1 << 63) - 1
ARRAY_COUNT_MAX = max(LIST_ROWS_MAX, LIST_ENTRIES_MAX, DIGESTS_MAX)


class Ping(NamedTuple):
    """Is the peer's process alive? -> Written(APPLIED, its wall clock in µs, or 0 from an older server)"""


class BeginWrite(NamedTuple):
    """Object data follows. -> Written, after PutBlobHeader or as soon as it fails"""


class PutBlobHeader(NamedTuple):
    """What is known of a large object when all its data was sent: a PutObject without the data. -> Written"""

    hash: bytes
    key: bytes
    timestamp: int
    meta: bytes
    manifest: bool = False
    lock: int | None = None
    meta_timestamp: int = 0


class OpenRead(NamedTuple):
    """Ask for bytes start..stop (None: the end) of an object, of that version only if a timestamp is given. -> Found"""

    hash: bytes
    key: bytes
    timestamp: int | None
    start: int
    stop: int | None


class TransferEnd(NamedTuple):
    """How a bulk read ended: FOUND after the last byte, or why it could not go on."""

    status: int
    detail: str = ""


# ------------------------------------------------------------------------------------------- what each field has to be
# In these expressions {0} is the field.


class _Accepts(IntFlag):
    """Kinds of values, numbered as in _codec.c."""

    NONE = 1
    BOOL = 2
    INT = 4
    ENUM = 8
    BYTES = 16
    EMPTY = 32
    ARRAY = 64


class _Rule(str):
    """An expression that _codec.c can check too. The bounds are those of an integer, or of a length."""

    accepts: _Accepts
    bounds: tuple[int, int]

    def __new__(cls, expression: str, accepts: _Accepts, low: int = 0, high: int = 0) -> _Rule:
        rule = super().__new__(cls, expression)
        rule.accepts, rule.bounds = accepts, (max(low, 0), high)  # negative numbers are left to Python
        return rule

    def packed(self) -> bytes:
        return struct.pack("=3Q", self.accepts, *self.bounds)


def _int(low: int, high: int) -> _Rule:
    return _Rule(f"(type({{0}}) is int and {low} <= {{0}} <= {high})", _Accepts.INT, low, high)


def _space(low: int, high: int) -> _Rule:
    """A Space, as the enumeration's member (callers have that) or as its number (the wire has that)."""
    test = f"(isinstance({{0}}, int) and {{0}} is not True and {{0}} is not False and {low:d} <= {{0}} <= {high:d})"
    return _Rule(test, _Accepts.INT | _Accepts.ENUM, low, high)


def _bytes(length_max: int, length_min: int = 0) -> _Rule:
    if length_min == length_max:
        test = f"len({{0}}) == {length_max}"
    elif length_min == 0:
        test = f"len({{0}}) <= {length_max}"
    else:
        test = f"{length_min} <= len({{0}}) <= {length_max}"
    return _Rule(f"(type({{0}}) is bytes and {test})", _Accepts.BYTES, length_min, length_max)


def _optional(rule: _Rule) -> _Rule:
    return _Rule(f"({{0}} is None or {rule})", rule.accepts | _Accepts.NONE, *rule.bounds)


def _empty_or(rule: _Rule) -> _Rule:
    return _Rule(f"({{0}} == b'' or {rule})", rule.accepts | _Accepts.EMPTY, *rule.bounds)


_BOOL = _Rule("({0} is True or {0} is False)", _Accepts.BOOL)
_TIMESTAMP = _int(0, TIMESTAMP_MAX)
_COUNT = _int(0, _U63_MAX)
_SIGNED = _int(-_U63_MAX, _U63_MAX)
_STATUS = _int(0, max(Status))
_SPACE = _space(Space.OBJECT, Space.FRAGMENT)
_CATALOG_SPACE = _space(Space.CONTAINER, Space.ACCOUNT)
_HASH = _bytes(HASH_BYTES, HASH_BYTES)
_KEY = _bytes(KEY_BYTES_MAX, 1)
_NAME = _bytes(ROW_NAME_BYTES_MAX)
_META = _bytes(META_BYTES_MAX)
_DETAIL = f"(type({{0}}) is str and len({{0}}) <= {DETAIL_CHARS_MAX})"
_ITEMS = "(type({0}) is dict and are_items({0}))"
_ROWS = _Rule("(type({0}) is tuple and are_rows({0}))", _Accepts.ARRAY, 0, NAMED_ROWS_MAX)
_LOCK = _optional(_TIMESTAMP)

_FIELDS: dict[type, dict[str, str]] = {
    Ping: {},
    PutObject: {
        "hash": _HASH,
        "key": _KEY,
        "timestamp": _TIMESTAMP,
        "meta": _META,
        "data": _bytes(SMALL_BYTES_MAX),
        "manifest": _BOOL,
        "lock": _LOCK,
        "meta_timestamp": _TIMESTAMP,
    },
    PutFragment: {
        "hash": _HASH,
        "key": _KEY,
        "timestamp": _TIMESTAMP,
        "meta": _META,
        "data": f"(type({{0}}) in (bytes, memoryview) and len({{0}}) <= {SHORT_FRAGMENT_BYTES_MAX})",
    },
    DeleteObject: {"hash": _HASH, "key": _KEY, "timestamp": _TIMESTAMP, "lock": _LOCK},
    DeleteReleased: {"hash": _HASH, "key": _KEY, "timestamp": _TIMESTAMP, "lock": _LOCK},
    DeleteByBallot: {"hash": _HASH, "key": _KEY, "timestamp": _TIMESTAMP, "lock": _LOCK},
    UpdateObject: {
        "hash": _HASH,
        "key": _KEY,
        "data_timestamp": _TIMESTAMP,
        "timestamp": _TIMESTAMP,
        "meta": _META,
    },
    UpdateHeldObject: {
        "hash": _HASH,
        "key": _KEY,
        "data_timestamp": _TIMESTAMP,
        "timestamp": _TIMESTAMP,
        "meta": _META,
    },
    LockObject: {"hash": _HASH, "key": _KEY, "timestamp": _TIMESTAMP, "lease_ms": _int(0, LEASE_MS_MAX)},
    UnlockObject: {"hash": _HASH, "timestamp": _TIMESTAMP},
    PutCatalog: {
        "space": _CATALOG_SPACE,
        "hash": _HASH,
        "key": _KEY,
        "timestamp": _TIMESTAMP,
        "meta": _ITEMS,
        "create": _BOOL,
    },
    DeleteCatalog: {"space": _CATALOG_SPACE, "hash": _HASH, "key": _KEY, "timestamp": _TIMESTAMP},
    PutRow: {
        "space": _CATALOG_SPACE,
        "hash": _HASH,
        "name": _bytes(ROW_NAME_BYTES_MAX, 1),
        "timestamp": _TIMESTAMP,
        "sub_timestamp": _TIMESTAMP,
        "deleted": _BOOL,
        "object_count": _COUNT,
        "size_bytes": _COUNT,
        "payload": _bytes(ROW_PAYLOAD_BYTES_MAX),
        "replica": _BOOL,
    },
    PutRows: {"space": _CATALOG_SPACE, "hash": _HASH, "rows": _ROWS},
    GetRows: {"space": _CATALOG_SPACE, "hash": _HASH, "key": _KEY, "names": "(type({0}) is tuple and are_names({0}))"},
    JoinCatalog: {
        "space": _CATALOG_SPACE,
        "hash": _HASH,
        "key": _KEY,
        "created_timestamp": _TIMESTAMP,
        "deleted_timestamp": _TIMESTAMP,
        "touched_timestamp": _TIMESTAMP,
        "meta": _ITEMS,
    },
    ForgetObject: {"hash": _HASH, "key": _KEY, "timestamp": _TIMESTAMP, "meta_timestamp": _TIMESTAMP},
    ForgetRow: {
        "space": _CATALOG_SPACE,
        "hash": _HASH,
        "name": _bytes(ROW_NAME_BYTES_MAX, 1),
        "timestamp": _TIMESTAMP,
        "sub_timestamp": _TIMESTAMP,
    },
    ForgetCatalog: {
        "space": _CATALOG_SPACE,
        "hash": _HASH,
        "key": _KEY,
        "created_timestamp": _TIMESTAMP,
        "deleted_timestamp": _TIMESTAMP,
        "touched_timestamp": _TIMESTAMP,
        "meta": _ITEMS,
    },
    RewriteRecord: {"space": _SPACE, "hash": _HASH, "name": _NAME},
    GetObject: {"hash": _HASH, "key": _KEY, "data": _BOOL},
    GetNewest: {
        "hash": _HASH,
        "key": _KEY,
        "versions": _KEY,
        "data": _BOOL,
        "behind": _empty_or(_HASH),
    },
    GetCatalog: {"space": _CATALOG_SPACE, "hash": _HASH, "key": _KEY},
    ListRows: {
        "space": _CATALOG_SPACE,
        "hash": _HASH,
        "key": _KEY,
        "start": _NAME,
        "end": _optional(_NAME),
        "prefix": _NAME,
        "delimiter": _NAME,
        "limit": _int(0, LIST_ROWS_MAX),
        "reverse": _BOOL,
        "deleted": _BOOL,
    },
    GetDigests: {
        "space": _SPACE,
        "bits": _int(0, 64),
        "prefix": _int(0, TIMESTAMP_MAX),
        "fan_out_bits": _int(0, DIGESTS_MAX.bit_length() - 1),
    },
    ListEntries: {
        "space": _SPACE,
        "start": _bytes(HASH_BYTES),
        "end": _optional(_bytes(HASH_BYTES)),
        "limit": _int(0, LIST_ENTRIES_MAX),
    },
    GetStatistics: {},
    MarkFilled: {"filling": _DETAIL},
    CheckProgress: {"known": _bytes(PROGRESS_BYTES_MAX)},
    BeginWrite: {},
    PutBlobHeader: {
        "hash": _HASH,
        "key": _KEY,
        "timestamp": _TIMESTAMP,
        "meta": _META,
        "manifest": _BOOL,
        "lock": _LOCK,
        "meta_timestamp": _TIMESTAMP,
    },
    OpenRead: {
        "hash": _HASH,
        "key": _KEY,
        "timestamp": _optional(_TIMESTAMP),
        "start": _COUNT,
        "stop": _optional(_COUNT),
    },
    TransferEnd: {"status": _STATUS, "detail": _DETAIL},
    ObjectEntry: {
        "timestamp": _TIMESTAMP,
        "meta_timestamp": _TIMESTAMP,
        "deleted": _BOOL,
        "size_bytes": _COUNT,
        "meta": _META,
        "manifest": _BOOL,
    },
    Catalog: {
        "created_timestamp": _TIMESTAMP,
        "deleted_timestamp": _TIMESTAMP,
        "meta": _ITEMS,
        "row_count": _SIGNED,
        "object_count": _SIGNED,
        "size_bytes": _SIGNED,
        "digest": _HASH,
        "newest_row_timestamp": _TIMESTAMP,
        "touched_timestamp": _TIMESTAMP,
    },
    Row: {
        "name": _NAME,
        "timestamp": _TIMESTAMP,
        "sub_timestamp": _TIMESTAMP,
        "deleted": _BOOL,
        "object_count": _COUNT,
        "size_bytes": _COUNT,
        "payload": _bytes(ROW_PAYLOAD_BYTES_MAX),
    },
    CommonPrefix: {"prefix": _NAME},
    ListedEntry: {"hash": _HASH, "key": _KEY, "entry": "True"},
    Statistics: {
        "uuid": _bytes(UUID_BYTES, UUID_BYTES),
        "name": _DETAIL,
        "total_bytes": _COUNT,
        "free_bytes": _COUNT,
        "log_bytes": _COUNT,
        "log_live_bytes": _SIGNED,
        "blob_bytes": _SIGNED,
        "blob_count": _SIGNED,
        "object_count": _SIGNED,
        "tombstone_count": _SIGNED,
        "container_count": _SIGNED,
        "account_count": _SIGNED,
        "row_count": _SIGNED,
        "segment_count": _COUNT,
        "recent_count": _COUNT,
        "writes": _COUNT,
        "syncs": _COUNT,
        "sync_seconds": "(type({0}) is float and 0.0 <= {0} < 1e18)",
        "reads": _COUNT,
        "corrupt": _COUNT,
        "fenced": _DETAIL,
        "full": _DETAIL,
        "filling": _DETAIL,
        "progress": _bytes(PROGRESS_BYTES_MAX),
    },
    Written: {
        "status": _STATUS,
        "timestamp": _TIMESTAMP,
        "detail": _DETAIL,
        "replaced_manifest": _optional(_bytes(MESSAGE_BYTES_MAX)),
    },
    Locked: {"status": _STATUS, "timestamp": _TIMESTAMP, "entry": "True", "detail": _DETAIL},
    Found: {
        "status": _STATUS,
        "entry": "True",
        "data": _optional(_bytes(MESSAGE_BYTES_MAX)),
        "detail": _DETAIL,
    },
    FoundNewest: {
        "status": _STATUS,
        "entry": "True",
        "hash": _bytes(HASH_BYTES),
        "key": _bytes(KEY_BYTES_MAX),
        "data": _optional(_bytes(MESSAGE_BYTES_MAX)),
        "detail": _DETAIL,
    },
    FoundCatalog: {"status": _STATUS, "catalog": "True", "detail": _DETAIL},
    FoundRows: {"status": _STATUS, "catalog": "True", "items": "True", "truncated": _BOOL, "detail": _DETAIL},
    FoundDigests: {
        "status": _STATUS,
        "digests": f"(type({{0}}) is tuple and len({{0}}) <= {DIGESTS_MAX} and are_digests({{0}}))",
        "detail": _DETAIL,
    },
    FoundEntries: {"status": _STATUS, "entries": "True", "truncated": _BOOL, "detail": _DETAIL},
    FoundStatistics: {"status": _STATUS, "statistics": "True", "detail": _DETAIL},
    GetRings: {"epoch": _COUNT, "start": _COUNT, "newest": _COUNT},
    RecallSettings: {"key": _KEY},
    ConfirmRecall: {"ended": _BOOL},
    LimitRepair: {"percent": _int(1, 100)},
    HeldRing: {"epoch": _COUNT, "size_bytes": _COUNT, "digest": _bytes(16, 16)},
    FoundRings: {
        "status": _STATUS,
        "held": f"(type({{0}}) is tuple and len({{0}}) <= {HELD_RINGS_MAX})",
        "state": _bytes(RING_STATE_BYTES_MAX),
        "data": _bytes(RING_PIECE_BYTES),
        "detail": _DETAIL,
    },
}
"""Fields that say "True" are checked as they are converted, by _CONVERSIONS."""

GROWN: dict[type, int] = {Statistics: 23}
"""Types that have more fields than in version 1 of the protocol, and how many they had there.

To add a field: put it at the end of its type, with a default, and name the type here. A peer of version 1 is sent the
message without it, and the default takes its place in what such a peer sends.
"""

_ARRAYS: dict[type, type] = {PutRows: Row}
"""Types whose only conversion is that of an array's items, which _codec.c can do too."""

_CONVERSIONS: dict[type, dict[str, str]] = {
    PutRows: {"rows": "tuple([new(Row, row) for row in {0}])"},
    Locked: {"entry": "None if {0} is None else decode_ObjectEntry({0})"},
    Found: {"entry": "None if {0} is None else decode_ObjectEntry({0})"},
    FoundNewest: {"entry": "None if {0} is None else decode_ObjectEntry({0})"},
    FoundCatalog: {"catalog": "None if {0} is None else decode_Catalog({0})"},
    FoundRows: {
        "catalog": "None if {0} is None else decode_Catalog({0})",
        "items": "tuple([decode_item(item) for item in an_array({0})])",
    },
    FoundEntries: {"entries": "tuple([decode_ListedEntry(item) for item in an_array({0})])"},
    FoundStatistics: {"statistics": "None if {0} is None else decode_Statistics({0})"},
    FoundRings: {"held": "tuple([decode_HeldRing(item) for item in {0}])"},
    ListedEntry: {"entry": "decode_state({0})"},
}


# ------------------------------------------------------------------------------------------------ the generated checkers


def _are_items(items: dict[object, object]) -> bool:
    """Whether it is a catalog's metadata: item name -> (value, timestamp)."""
    total_bytes = 0
    for name, item in items.items():
        if type(name) is not bytes or type(item) is not tuple or len(item) != 2:
            return False
        value, timestamp = item
        if type(value) is not bytes or type(timestamp) is not int or not 0 <= timestamp <= TIMESTAMP_MAX:
            return False
        total_bytes += len(name) + len(value)
    return total_bytes <= META_BYTES_MAX and len(items) <= META_ITEMS_MAX


def _are_digests(digests: tuple[object, ...]) -> bool:
    """Whether all are digests.

    It has no loop in Python, because each replicator checks a digest for every partition of every device.
    """
    return set(map(type, digests)) <= {bytes} and set(map(len, cast("tuple[bytes, ...]", digests))) <= {HASH_BYTES}


def _are_rows(rows: tuple[object, ...]) -> bool:
    valid, count = VALIDATORS[Row], len(Row._fields)
    for row in rows:
        if not isinstance(row, tuple) or len(row) != count or not valid(row):
            return False
    return len(rows) <= NAMED_ROWS_MAX


def _are_names(names: tuple[object, ...]) -> bool:
    return len(names) <= NAMED_ROWS_MAX and all(
        type(name) is bytes and len(name) <= ROW_NAME_BYTES_MAX for name in names
    )


def an_array(value: object) -> tuple[object, ...]:
    if type(value) is not tuple:
        raise ProtocolError(f"an array was expected, not {type(value).__name__}")
    return value


def _decode_item(fields: object) -> Row | CommonPrefix:
    if type(fields) is tuple and len(fields) == len(CommonPrefix._fields):
        return DECODERS[CommonPrefix](fields)  # type: ignore[no-any-return]
    return DECODERS[Row](fields)  # type: ignore[no-any-return]


def _decode_state(fields: object) -> ObjectEntry | Catalog:
    if type(fields) is tuple and len(fields) == len(Catalog._fields):
        return DECODERS[Catalog](fields)  # type: ignore[no-any-return]
    return DECODERS[ObjectEntry](fields)  # type: ignore[no-any-return]


def wrong(kind: str, fields: object) -> ProtocolError:
    """The error for fields that failed their check, naming the first that is wrong."""
    names = list(_FIELD_TESTS[kind])
    if type(fields) is not tuple or len(fields) != len(names):
        return ProtocolError(f"{kind} takes {len(names)} fields, not {fields!r:.80}")
    for name, value in zip(names, fields, strict=True):
        if not _FIELD_TESTS[kind][name](value):
            return ProtocolError(f"{kind}.{name} may not be {value!r:.80}")
    return ProtocolError(f"{kind} may not be {fields!r:.80}")


def _source(kind: type, fields: Mapping[str, str], conversions: Mapping[str, str]) -> str:
    """The Python source of `valid_X` and `decode_X`."""
    complete = f"    fields = complete({kind.__name__}, fields)\n" if kind in GROWN else ""
    name, names = kind.__name__, ", ".join(fields)
    unpack = f"({names},) = fields" if fields else "pass"
    tests = " and ".join(test.format(field) for field, test in fields.items() if test != "True") or "True"
    convert = "".join(f"    {field} = {how.format(field)}\n" for field, how in conversions.items())
    result = f"({names},)" if conversions else "fields"
    return (
        f"def valid_{name}(fields):\n"
        f"    {unpack}\n"
        f"    return {tests}\n"
        f"def decode_{name}(fields):\n{complete}"
        f"    if type(fields) is not tuple or len(fields) != {len(fields)}: raise wrong({name!r}, fields)\n"
        f"    {unpack}\n"
        f"    if not ({tests}): raise wrong({name!r}, fields)\n"
        f"{convert}"
        f"    return new({name}, {result})\n"
    )


def _complete(kind: Any, fields: object) -> object:
    """The fields of a type that has grown, with the defaults of those that a peer of version 1 does not send."""
    if type(fields) is tuple and len(fields) == GROWN[kind]:
        return fields + tuple(kind._field_defaults[name] for name in kind._fields[len(fields) :])
    return fields


def _generate() -> dict[str, Any]:
    space: dict[str, Any] = {
        "new": tuple.__new__,
        "wrong": wrong,
        "are_items": _are_items,
        "are_digests": _are_digests,
        "are_rows": _are_rows,
        "are_names": _are_names,
        "an_array": an_array,
        "complete": _complete,
        "decode_item": _decode_item,
        "decode_state": _decode_state,
    }
    for kind, fields in _FIELDS.items():
        space[kind.__name__] = kind
        exec(_source(kind, fields, _CONVERSIONS.get(kind, {})), space)
    return space


_GENERATED = _generate()
DECODERS: dict[type, Callable[[object], Any]] = {kind: _GENERATED[f"decode_{kind.__name__}"] for kind in _FIELDS}
VALIDATORS: dict[type, Callable[[Any], bool]] = {kind: _GENERATED[f"valid_{kind.__name__}"] for kind in _FIELDS}
_FIELD_TESTS: dict[str, dict[str, Callable[[object], bool]]] = {
    kind.__name__: {field: eval(f"lambda value: {test.format('value')}", _GENERATED) for field, test in fields.items()}
    for kind, fields in _FIELDS.items()
}


class Layout(NamedTuple):
    """A type, described for _codec.c."""

    kind: type
    rules: bytes | None
    """None if only Python can check or convert one of its fields."""
    decoder: Callable[[object], Any]
    items: Layout | None
    """Of the items of its array."""


def _layout(kind: type) -> Layout:
    rules = [rule.packed() for rule in _FIELDS[kind].values() if isinstance(rule, _Rule)]
    items = _layout(_ARRAYS[kind]) if kind in _ARRAYS else None
    complete = len(rules) == len(_FIELDS[kind]) and (items is not None or kind not in _CONVERSIONS)
    return Layout(kind, b"".join(rules) if complete else None, DECODERS[kind], items)


LAYOUTS: dict[type, Layout] = {kind: _layout(kind) for kind in _FIELDS}
