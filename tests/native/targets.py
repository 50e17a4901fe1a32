"""Each use of a C extension as a function of bytes, with inputs from real traffic. For Hypothesis and the fuzzer.

Invariant tested: with the extension and without it, the result or the error is the same, down to the types.
"""

from __future__ import annotations

import os
import struct
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import ModuleType
from typing import Any, NamedTuple

import msgpack

from proxy.http import head, responses
from proxy.http.limits import HttpLimits
from proxy.http.message import Response
from proxy.s3.errors import S3Error
from proxy.s3.signature import sigv4
from scheduler.libvirt.ring_disks import batch_io
from storage_node.device.files import record
from storage_node.wire import codec, frames
from storage_node.wire.operations import (
    Found,
    GetNewest,
    ObjectEntry,
    PutObject,
    PutRow,
    PutRows,
    Row,
    Space,
    Status,
    Written,
)

REFUSALS = (head.HttpError, responses.HeaderInjection, S3Error, frames.ProtocolError)
LIMITS = HttpLimits(request_line_bytes_max=1000, header_bytes_max=900, header_count_max=14, body_bytes_max=10**12)
KINDS = list(codec.ROUTES)
_SCRATCH_FILE = os.open(tempfile.gettempdir(), os.O_TMPFILE | os.O_RDWR, 0o600)


@contextmanager
def using(module: Any, extension: object) -> Iterator[None]:
    before, module._compiled = module._compiled, extension
    try:
        yield
    finally:
        module._compiled = before


def outcome(function: Callable[..., object], *arguments: object) -> str:
    """As text, where True differs from 1 and a named tuple from a plain one."""
    try:
        return repr(function(*arguments))
    except (*REFUSALS, struct.error, OverflowError, UnicodeEncodeError) as error:
        return repr((error, vars(error)))


def compare(module: ModuleType, function: Callable[..., object], *arguments: object) -> None:
    compiled = outcome(function, *arguments)
    with using(module, None):
        plain = outcome(function, *arguments)
    assert compiled == plain, f"\nC:      {compiled:.2000}\nPython: {plain:.2000}"


def parse_head(data: bytes) -> object:
    if data.partition(head.HEAD_END)[1:] == (head.HEAD_END, b""):
        return head.HeadParser(LIMITS).parse(data)
    # The server passes exactly one head, but the extension must decline anything else.
    return head._compiled and head._compiled.parse(data, 1000, 14, 1000, head.RequestHead)


def render_head(data: bytes) -> object:
    """`data` is transaction id|name|value|name|value... The headers are repeated, to reach the extension's limit."""
    transaction_id, *rest = data.split(b"|")
    stamps = responses.Stamps(float, bytes)
    stamps.transaction_id()
    response = Response(200, list(zip(rest[::2], rest[1::2], strict=False)) * 3)
    lines = b"Content-Length: 0\r\n", b"Connection: close\r\n"
    return responses.render_head(response, *lines, stamps, transaction_id.decode("utf-8", "surrogateescape"))


def canonical_request(data: bytes) -> object:
    """`data` is path|query|signed headers|name|value|name|value..."""
    path, query, signed, *rest = (data + b"||").split(b"|")
    expires_s = 60 if query else None
    claim = sigv4.Claim("", "", "", tuple(signed.split(b";")), b"", "", 0, sigv4.UNSIGNED, expires_s)
    return sigv4._checked_canonical_request(claim, "PUT", path, query, dict(zip(rest[::2], rest[1::2], strict=False)))


def read_frames(*pieces: bytes) -> object:
    reader = frames.FrameReader(300)
    return [([*map(bytes, reader.feed(piece))], reader.held_bytes, reader.lacking_bytes) for piece in pieces]


def frames_there_and_back(data: bytes) -> object:
    """Gives the reader right checksums, which a fuzzer does not find."""
    stream = b"".join(frames.batch_frame(batch.split(b",")) for batch in data.split(b"|"))
    cut = sum(data[:1])
    return stream, read_frames(stream, stream[:cut], stream[cut:], stream)


def encode(data: bytes) -> object:
    """`data` is [opcode, fields] in msgpack. The fields are packed as a request and as an answer."""
    try:
        opcode, fields = msgpack.unpackb(data, use_list=False, ext_hook=lambda *_: None)  # no message has these
        operation = KINDS[opcode](*fields)
        codec.pack((opcode, operation))
    except (ValueError, TypeError, IndexError):
        return None
    return codec.pack_for_all(operation), codec.encode_answer(opcode, operation)


def pack_record(data: bytes) -> object:
    """`data` is numbers and bytes in the order of `record.encode`, separated by "|"."""
    parts = (data + b"|" * 12).split(b"|")
    numbers = [int.from_bytes(part) for part in parts]
    return record.encode(*numbers[:5], parts[5], *numbers[6:10], *parts[10:13])


def write_and_read(data: bytes) -> object:
    """`data` is pieces separated by "|". A piece begins with its offset in a file; from 0xF0 on, in a closed one."""
    os.ftruncate(_SCRATCH_FILE, 0)
    pieces = [piece for piece in data.split(b"|") if piece]
    writes = [(_SCRATCH_FILE if piece[0] < 0xF0 else -1, piece[0], memoryview(piece)[1:]) for piece in pieces]
    count = batch_io.write_all(list(writes))
    reads = [(descriptor, offset, len(body) + 1) for descriptor, offset, body in writes]
    return count, batch_io.read_all(reads), os.pread(_SCRATCH_FILE, len(data) + 256, 0)


class Target(NamedTuple):
    module: ModuleType
    run: Callable[[bytes], object]
    seeds: list[bytes]
    """The extension must accept each of these."""


_BOTO3 = (
    b"PUT /photos/a%20b.jpg?partNumber=1 HTTP/1.1\r\nHost: 127.0.0.1:8080\r\nAccept-Encoding: identity\r\n"
    b"User-Agent: Boto3/1.45.2 md/Botocore#1.45.2\r\nExpect: 100-continue\r\nX-Amz-Date: 20260101T000000Z\r\n"
    b"Authorization: AWS4-HMAC-SHA256 Credential=K/20260101/r/s3/aws4_request, SignedHeaders=host, Signature=0\r\n"
)
_HEADS = [
    _BOTO3 + b"Content-Length: 4096\r\n\r\n",
    _BOTO3 + b"Transfer-Encoding: chunked\r\n\r\n",
    b"GET /v1/a?b#c HTTP/1.1\r\nHost: h\r\nConnection: Keep-Alive\r\nX_1: \r\n\r\n",
]
_SIGNED = [b"/b/a%20b%C3%A4|a=1|host;x-amz-meta-a|x-amz-meta-a|one two|accept|*|host|h:80", b"/||host|host|h"]
_OPERATIONS = [
    (codec.ROUTES[type(operation)].opcode, operation)
    for operation in (
        PutObject(bytes(16), b"/a/c/o", 1 << 60, b"meta", bytes(300)),
        PutRow(Space.CONTAINER, bytes(16), b"name", 1 << 60, 1 << 20, False, 1, 4096, b"row"),
        PutRows(Space.CONTAINER, bytes(16), (Row(b"name", 1 << 60, 0, False, 1, 4096, b"row"),) * 2),
        GetNewest(bytes(16), b"/a/c/o", b"/a/v/o", True),
    )
]
_ANSWERS = [
    Written(Status.APPLIED, 1 << 60, "größer"),
    Found(Status.FOUND, ObjectEntry(1, 1, False, 4, b"", False), b"data"),
]

TARGETS = {
    "head": Target(head, parse_head, _HEADS),
    "response": Target(responses, render_head, [b'tx1|etag|"0a"|x-amz-meta-a|\xff b|x-empty|', b"tx2"]),
    "signature": Target(sigv4, canonical_request, _SIGNED),
    "frames": Target(frames, read_frames, [frames.frame(b"one") + frames.frame(b"") + frames.frame(bytes(300))]),
    "batches": Target(frames, frames_there_and_back, [b"\xffone,two|three"]),
    "requests": Target(codec, codec.decode_requests, [codec.pack([(1000, *each)] * 2) for each in _OPERATIONS]),
    "answers": Target(codec, codec.decode_answers, [codec.pack([(1000, each)] * 2) for each in _ANSWERS]),
    "records": Target(
        record, pack_record, [b"the seed|offs|dura|k|f|0123456789abcdef|time one|time two|size|extra|k|me|data"]
    ),
    "files": Target(batch_io, write_and_read, [b"\x00one|\x02two|\x01|\x20three"]),
    "encoding": Target(codec, encode, [codec.pack(each) for each in _OPERATIONS]),
}
WORDS = [
    *(b"\r\n", b"\r", b"\n", b"\t", b" ", b": ", b"%2F", b"%7e", b"x-amz-", b";host", b"close", b"HTTP/1.0"),
    *(b"Content-Length: 1\r\n", b"Transfer-Encoding: chunked\r\n", b"Host: h\r\n", b"Connection: upgrade\r\n"),
    *(b"Upgrade: h2c\r\n", b"Proxy-Connection: close\r\n", b"\xdd\xff\xff\xff\xff", b"\x91" * 8, b"9" * 18),
]
"""What mutations insert."""
