"""Stores a batch of replicas (proxy.s3.request.replica_batches).

Problem: a small replica costs more in HTTP, signatures, wake-ups and syncs than in storing it.

Idea: each entry becomes the PUT that it stands for, and takes the way of any other request, except for its signature. All
run side by side. A device gets the locks, objects or rows of one turn in one frame, syncs once and answers them together, so
the entries stay in step.

Rejected: a second path that stores a list of objects. It would repeat every rule of rights, versions, locks, quotas and
encryption.

Invariant: an entry is allowed, checked and answered exactly as its PUT would be. The batch itself grants nothing.
"""

from __future__ import annotations

from urllib.parse import quote_from_bytes

from proxy.concurrency import for_each
from proxy.http.head import HEAD_END, HeadParser, HttpError
from proxy.http.limits import HttpLimits
from proxy.http.message import Handler, Response
from proxy.http.service import Meter
from proxy.s3.call import Call
from proxy.s3.errors import S3Error
from proxy.s3.facts import BatchedRequest
from proxy.s3.request.headers import VERSION_ID
from proxy.s3.request.replica_batches import BATCH, BATCH_BYTES_MAX, Entry, Result, pack, unpack_entries
from proxy.s3.request.replicas import REPLICA_HEADER
from proxy.s3.signature.sigv4 import PAYLOAD_KINDS
from proxy.s3.signature.sigv4_claim import Claim
from proxy.store.streams import BytesBody

_EXPECTED_OWNER = b"x-amz-expected-bucket-owner"


async def receive_batch(call: Call, handle: Handler, meter: Meter) -> Response:
    """Answer an authenticated batch. `handle` answers each entry. Raises S3Error if the batch is refused whole."""
    batch, claim = call.request, call.claim
    if not isinstance(claim, Claim) or claim.expires_s is not None or claim.payload in PAYLOAD_KINDS:
        raise S3Error("AccessDenied", "A batch needs an Authorization header of version 4 that covers its body.")
    batch.caller = call.user
    if call.headers[REPLICA_HEADER] != BATCH.encode():
        raise S3Error("InvalidRequest", "A form can't write a replica.")
    if (call.body.length or 0) > BATCH_BYTES_MAX:
        raise S3Error("MaxMessageLengthExceeded", f"A batch has at most {BATCH_BYTES_MAX:,} bytes.", close=True)
    entries = unpack_entries(await call.whole_body(BATCH_BYTES_MAX))
    parser, results = HeadParser(HttpLimits()), [Result(400)] * len(entries)
    path, host = batch.path.rstrip(b"/"), batch.headers.get(b"host", b"")
    origin = batch.client, batch.transaction_id, batch.scheme, batch.tls_version
    owner = call.headers.get(_EXPECTED_OWNER)

    async def store(index: int) -> None:
        entry = entries[index]
        target = b"%b/%b" % (path, quote_from_bytes(entry.key).encode())
        if (headers := _headers_of(entry, target, host, parser)) is None:
            return
        if owner is not None and headers.setdefault(_EXPECTED_OWNER, owner) != owner:
            return
        request = BatchedRequest("PUT", target, headers, BytesBody(entry.data), *origin)
        request.signed = call.user, claim
        response = await handle(request)
        if not batch.account:
            batch.account = request.account  # the server counts this write, with the bytes of all
        elif request.account:
            meter(request.account, "PUT", 0, 0)
        said = dict(response.headers)
        results[index] = Result(response.status, said.get(VERSION_ID, b"").decode(), said.get(b"etag", b"").decode())

    await for_each(range(len(entries)), store, len(entries))
    return Response(200, [(b"content-type", b"application/vnd.msgpack")], pack(results))


def _headers_of(entry: Entry, target: bytes, host: bytes, parser: HeadParser) -> dict[bytes, bytes] | None:
    """Parse an entry's headers. Returns None if the HTTP server would refuse this PUT, or if it is not that of a replica."""
    head = b"PUT %b HTTP/1.1\r\nhost: %b\r\n%b\r\n" % (target, host, entry.headers)
    if head.find(HEAD_END) != len(head) - len(HEAD_END):
        return None
    try:
        parsed = parser.parse(head)
    except HttpError:
        return None
    headers = parsed.headers
    fits = parsed.content_length == len(entry.data) and REPLICA_HEADER in headers and b"authorization" not in headers
    return headers if fits else None
