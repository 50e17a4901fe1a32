"""Operations and answers as messages: packed with msgpack, unpacked and checked field by field.

Messages, each one element of the array in a frame (see frames.py):

    request:  [request id, opcode, [field, ...]]
    answer:   [request id, [field, ...]]            of the type that the request's operation is answered with
    recall:   [0, [key]]                            from the device, unasked (RecallSettings)

The fields are the NamedTuple itself as msgpack packs it; fields.py says what each must be. Opcode 0 is a ping: no fields,
answered `Written(APPLIED)`. On a bulk connection a message is `[transfer id, kind, [field, ...]]`, alone in its frame.

The client checks its requests with the same checkers before it sends them, so that a caller's mistake is answered REFUSED
and costs nobody else the connection.

A connection speaks one version of the protocol (handshake.py). What version 1 lacks is not sent to a peer of that version:
its client answers such an operation REFUSED itself (Route.since), and fields that came later are left out (`spoken`).

Rejected: flat arrays (`[id, opcode, field, ...]` needs a slice and a copy at both ends); a type in the answer (the request
says it already).

Invariants: decode_* return values of exactly the declared types, within the limits, or raise ProtocolError; nothing else
is ever raised, whatever the bytes are.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

import msgpack

from storage_node.native import extensions
from storage_node.wire.fields import (
    ARRAY_COUNT_MAX,
    DECODERS,
    GROWN,
    LAYOUTS,
    META_ITEMS_MAX,
    VALIDATORS,
    Ping,
    PutBlobHeader,
    an_array,
    wrong,
)
from storage_node.wire.frames import BATCH_COUNT_MAX, MESSAGE_BYTES_MAX, Buffer, ProtocolError
from storage_node.wire.operations import (
    Answer,
    Catalog,
    CheckProgress,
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
    JoinCatalog,
    LimitRepair,
    ListedEntry,
    ListEntries,
    ListRows,
    Locked,
    LockObject,
    MarkFilled,
    ObjectEntry,
    Operation,
    PutCatalog,
    PutFragment,
    PutObject,
    PutRow,
    PutRows,
    RecallSettings,
    RewriteRecord,
    Row,
    Statistics,
    Status,
    UnlockObject,
    UpdateHeldObject,
    UpdateObject,
    Written,
)

if TYPE_CHECKING:
    from storage_node.wire import _codec as _compiled
else:
    _compiled = extensions.load("storage_node.wire._codec")

VERSION: Final = 7
"""The newest version of the protocol that this release speaks; handshake.py agrees on one with each peer."""
PROTOCOL_OF_BALLOTS: Final = 6
"""The first version whose devices let a ballot overrule an object lock. Devices speak it from data format 4 on."""
PROTOCOL_OF_RECALLS: Final = 6
"""The first version in which clients confirm recalls of cached settings."""
PROTOCOL_OF_FORMAT_5: Final = 7
"""It has the messages of version 6. A device speaks it to say that it has data format 5."""
UNASKED: Final = 0
"""In the place of a request id: a device's RecallSettings, or a client's ConfirmRecall."""

Request: TypeAlias = Operation | Ping | GetRings | RecallSettings | ConfirmRecall | LimitRepair

_EMPTY_BIN, _BIN_32 = b"\xc4\x00", b"\xc6"


class Route(NamedTuple):
    """How one type of operation travels."""

    opcode: int
    valid: Callable[[Any], bool]
    """Whether an operation keeps to the limits."""
    answer: Callable[..., Answer]
    """The type of its answer; all take `status` and `detail`."""
    decode_answer: Callable[[object], Answer]
    since: int = 1
    """The version of the protocol that brought it."""


_ANSWERS: dict[type, type] = {
    Ping: Written,
    PutObject: Written,
    DeleteObject: Written,
    UpdateObject: Written,
    LockObject: Locked,
    UnlockObject: Written,
    PutCatalog: Written,
    DeleteCatalog: Written,
    PutRow: Written,
    GetObject: Found,
    GetCatalog: FoundCatalog,
    ListRows: FoundRows,
    GetDigests: FoundDigests,
    ListEntries: FoundEntries,
    GetStatistics: FoundStatistics,
    JoinCatalog: Written,
    ForgetObject: Written,
    ForgetRow: Written,
    ForgetCatalog: Written,
    RewriteRecord: Written,
    GetRings: FoundRings,
    MarkFilled: Written,
    CheckProgress: Written,
    GetNewest: FoundNewest,
    UpdateHeldObject: Written,
    DeleteReleased: Written,
    PutFragment: Written,
    PutRows: Written,
    GetRows: FoundRows,
    DeleteByBallot: Written,
    RecallSettings: Written,
    ConfirmRecall: Written,
    LimitRepair: Written,
}
"""In the order of the opcodes: new ones go to the end, and into SINCE."""

SINCE: dict[type, int] = {
    CheckProgress: 2,
    GetNewest: 3,
    UpdateHeldObject: 3,
    DeleteReleased: 3,
    PutFragment: 4,
    PutRows: 5,
    GetRows: 5,
    DeleteByBallot: PROTOCOL_OF_BALLOTS,
    RecallSettings: PROTOCOL_OF_RECALLS,
    ConfirmRecall: PROTOCOL_OF_RECALLS,
    LimitRepair: 6,
}
"""Operations that version 1 of the protocol does not have, and the version that brought them."""

ROUTES: dict[type, Route] = {
    operation: Route(opcode, VALIDATORS[operation], answer, DECODERS[answer], SINCE.get(operation, 1))
    for opcode, (operation, answer) in enumerate(_ANSWERS.items())
}
_REQUEST_DECODERS: dict[int, Callable[[object], Request]] = {
    route.opcode: DECODERS[operation] for operation, route in ROUTES.items()
}
_REQUEST_LAYOUTS = tuple(LAYOUTS[operation] for operation in ROUTES)
READS: frozenset[type] = frozenset(
    {GetObject, GetNewest, GetCatalog, ListRows, GetRows, GetDigests, ListEntries, GetStatistics, CheckProgress}
)

_packer = msgpack.Packer(autoreset=True)
pack: Callable[[object], bytes] = _packer.pack
"""Any message: pack((request_id, opcode, operation)), pack((request_id, answer))."""


_PARTS: dict[type, tuple[type, ...]] = {
    Locked: (ObjectEntry,),
    Found: (ObjectEntry,),
    FoundCatalog: (Catalog,),
    FoundRows: (Catalog, Row),
    FoundEntries: (ListedEntry, ObjectEntry, Catalog),
    FoundStatistics: (Statistics,),
}
"""What messages are made of, where that is not plain values."""
_CHANGED: frozenset[type] = frozenset(
    kind
    for kind in (*_ANSWERS, *_ANSWERS.values(), PutBlobHeader)
    if not GROWN.keys().isdisjoint((kind, *_PARTS.get(kind, ())))
)
"""Messages that version 1 has in another form."""


def spoken(message: tuple[Any, ...], version: int) -> tuple[Any, ...]:
    """A message as a peer that speaks this version has it: without the fields that came later."""
    return message if version > 1 or type(message) not in _CHANGED else _as_version_1(message)


def _as_version_1(value: Any) -> Any:
    if isinstance(value, tuple):
        return tuple([_as_version_1(item) for item in value[: GROWN.get(type(value))]])
    return value


def refusal(operation: Request) -> str:
    """What is wrong with an operation, in a sentence; empty if it may be sent."""
    if ROUTES[type(operation)].valid(operation):
        return ""
    return str(wrong(type(operation).__name__, tuple(operation)))


def pack_for_all(operation: Operation) -> bytes:
    """A request behind its id, checked and packed once for all replicas; empty if it breaks a limit."""
    route = ROUTES[type(operation)]
    if _compiled and (packed := _compiled.pack_for_all(route.opcode, operation, LAYOUTS[type(operation)])):
        return packed
    return pack(route.opcode) + pack(operation) if route.valid(operation) else b""


def pack_before_data(request_id: int, fragment: PutFragment) -> bytes:
    """A request up to its data, which is its last field and follows uncopied."""
    empty = pack((request_id, ROUTES[PutFragment].opcode, (*fragment[:-1], b"")))
    return empty.removesuffix(_EMPTY_BIN) + _BIN_32 + len(fragment.data).to_bytes(4, "big")


def _unpack(payload: Buffer, array_count_max: int) -> object:
    """Unpack one msgpack value. The limit is on each array, so that a short frame can't claim gigabytes."""
    try:
        return msgpack.unpackb(payload, use_list=False, max_array_len=array_count_max, max_map_len=META_ITEMS_MAX)
    except (ValueError, TypeError, OverflowError, msgpack.exceptions.UnpackException) as error:
        # ValueError covers msgpack's own errors of format, depth, limits, left-over bytes, and broken UTF-8.
        raise ProtocolError(f"not a msgpack value: {error!r:.80}") from None


def decode_requests(payload: Buffer) -> list[tuple[int, Any]]:
    """The (request id, Operation or Ping) pairs of one frame of a client. Raises ProtocolError."""
    if _compiled and (decoded := _compiled.decode_requests(payload, BATCH_COUNT_MAX, _REQUEST_LAYOUTS)):
        return decoded
    requests: list[tuple[int, Any]] = []
    decoders = _REQUEST_DECODERS
    try:
        messages: tuple[Any, ...] = an_array(_unpack(payload, BATCH_COUNT_MAX))
        for request_id, opcode, fields in messages:
            if type(request_id) is not int or type(opcode) is not int or request_id < 0:
                raise ProtocolError(f"request id {request_id!r:.40} or opcode {opcode!r:.40} is not a number")
            requests.append((request_id, decoders[opcode](fields)))
    except (ValueError, TypeError):
        raise ProtocolError("a request is not [request id, opcode, fields]") from None
    except KeyError as error:
        raise ProtocolError(f"no operation has opcode {error}") from None
    return requests


def decode_answers(payload: Buffer) -> list[tuple[int, object]]:
    """The (request id, fields) pairs of one frame of a server; the request's Route decodes the fields.

    Raises ProtocolError.
    """
    if _compiled and (decoded := _compiled.decode_answers(payload, ARRAY_COUNT_MAX)):
        return decoded
    answers: list[tuple[int, object]] = []
    try:
        messages: tuple[Any, ...] = an_array(_unpack(payload, ARRAY_COUNT_MAX))
        for request_id, fields in messages:
            if type(request_id) is not int:
                raise ProtocolError(f"request id {request_id!r:.40} is not a number")
            answers.append((request_id, fields))
    except (ValueError, TypeError):
        raise ProtocolError("an answer is not [request id, fields]") from None
    return answers


def encode_answer(request_id: int, answer: Answer, version: int = VERSION) -> bytes:
    """One packed answer, for a peer that speaks this version.

    A page too long for a message is cut short and says `truncated`; else REFUSED takes its place.
    """
    if _compiled and version > 1 and (packed := _compiled.encode_answer(request_id, answer, MESSAGE_BYTES_MAX)):
        return packed
    packed = pack((request_id, answer if version > 1 else spoken(answer, version)))
    while len(packed) > MESSAGE_BYTES_MAX:
        if isinstance(answer, FoundRows) and len(answer.items) > 1:
            answer = answer._replace(items=answer.items[: len(answer.items) // 2], truncated=True)
        elif isinstance(answer, FoundEntries) and len(answer.entries) > 1:
            answer = answer._replace(entries=answer.entries[: len(answer.entries) // 2], truncated=True)
        elif isinstance(answer, Written):
            answer = answer._replace(replaced_manifest=None, detail="the replaced manifest is too long to return")
        else:
            answer = type(answer)(Status.REFUSED, detail=f"the answer has {len(packed)} bytes")
        packed = pack((request_id, spoken(answer, version)))
    return packed


# --------------------------------------------------------------------------------------------- messages of bulk transfers


def decode_message(payload: Buffer, kinds: Mapping[int, type]) -> tuple[int, int, Any]:
    """The (transfer id, kind, value) of a bulk connection's message; `kinds` are those expected. Raises ProtocolError."""
    message = _unpack(payload, 64)
    if type(message) is not tuple or len(message) != 3:
        raise ProtocolError("a message is not [transfer id, kind, fields]")
    transfer_id, kind, fields = message
    if type(transfer_id) is not int or type(kind) is not int or transfer_id < 0 or kind not in kinds:
        raise ProtocolError(f"unexpected message {transfer_id!r:.40} {kind!r:.40}")
    return transfer_id, kind, DECODERS[kinds[kind]](fields)


def decode_fields(payload: Buffer, count: int) -> tuple[object, ...]:
    """An array of `count` plain values, not checked further (the handshake's). Raises ProtocolError."""
    fields = _unpack(payload, 64)
    if type(fields) is not tuple or len(fields) != count:
        raise ProtocolError(f"{count} fields were expected")
    return fields
