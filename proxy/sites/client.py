"""Signed S3 requests to one bucket of a remote. An object's bytes are not signed; its Content-MD5 is."""

from __future__ import annotations

import base64
from collections.abc import AsyncGenerator, Callable, Collection, Mapping, Sequence
from hashlib import sha256
from typing import Final
from urllib.parse import quote, urlencode

from proxy.migration.history import SourceRow, parse_page
from proxy.migration.sources import SourceBucket
from proxy.s3.request.replica_batches import BATCH, Entry, Result, pack, unpack_results
from proxy.s3.request.replicas import REPLICA_HEADER
from proxy.s3.signature.sigv4 import UNSIGNED
from proxy.s3.xml import MalformedDocument, child_text, parse
from proxy.sites.errors import RemoteError, SiteError
from proxy.sites.transport import Body, Reply, Transport
from proxy.store.model import NO_METADATA
from proxy.store.writes.object_commits import md5_of
from ringstead_common.control_characters import replace_unprintable

_NOT_S3: Final = "the remote's answer is not S3's"
_CHECK_ADDRESS: Final = "check its address"
_MESSAGE_CHARS_MAX: Final = 200


class RemoteClient:
    """One bucket. `now_us` is the wall clock. Every method raises RemoteError."""

    def __init__(self, address: SourceBucket, transport: Transport, now_us: Callable[[], int]) -> None:
        self.address = address
        self._root = address.root
        self._signer = address.signer()
        self._transport = transport
        self._now_us = now_us

    async def request(
        self,
        method: str,
        key: bytes = b"",
        query: Mapping[str, str] = NO_METADATA,
        headers: Mapping[str, str] = NO_METADATA,
        body: Body = b"",
        *,
        accept: Collection[int] = (),
    ) -> Reply:
        """A response with a status of success, or one in `accept`. A streamed body needs its length and MD5 in `headers`."""
        sent = dict(headers)
        if isinstance(body, bytes) and method in ("PUT", "POST") and "content-md5" not in sent:
            sent |= body_headers(len(body), md5_of(body))
        _check_headers(sent)
        path = f"{self._root}/{quote(key)}" if key else self._root or "/"
        parameters = urlencode(sorted(query.items()), quote_via=quote) if query else ""
        sent = self._signer.signed_headers(method, path, parameters, sent, UNSIGNED, now_s=self._now_us() // 1_000_000)
        reply = await self._transport.send(method, f"{path}?{parameters}" if query else path, sent, body)
        if method == "POST" and reply.status == 200 and reply.body.rstrip().endswith(b"</Error>"):
            reply.status = 500  # a slow completion fails after its status was sent
        if reply.status >= 300 and (reply.status not in accept or b"<Code>NoSuchBucket<" in reply.body):
            raise error_of(reply)
        return reply

    async def send_batch(self, entries: Sequence[Entry]) -> list[Result]:
        """Store objects in a Ringstead bucket that takes batches; a result for each."""
        body, path = pack(entries), self._root or "/"
        sent = {REPLICA_HEADER.decode(): BATCH, "content-length": str(len(body))}
        now_s = self._now_us() // 1_000_000
        sent = self._signer.signed_headers("POST", path, "", sent, sha256(body).hexdigest(), now_s=now_s)
        reply = await self._transport.send("POST", path, sent, body)
        if reply.status != 200:
            raise error_of(reply)
        if len(results := unpack_results(reply.body)) != len(entries):
            raise RemoteError(_NOT_S3, reply.status, advice=_CHECK_ADDRESS)
        return results

    async def rows(
        self, prefix: bytes, marker: bytes = b"", *, versions: bool, page: int = 1000
    ) -> AsyncGenerator[SourceRow]:
        """The objects or versions after the key `marker`, by key, the newest first."""
        kind = {"versions": ""} if versions else {"list-type": "2"}
        query = {**kind, "encoding-type": "url", "prefix": prefix.decode(), "max-keys": str(page)}
        position: Mapping[str, str] = {"key-marker" if versions else "start-after": marker.decode()} if marker else {}
        while True:
            reply = await self.request("GET", query={**query, **position})
            try:
                found = parse_page(reply.body, versions=versions)
            except MalformedDocument as error:
                raise RemoteError(_NOT_S3, reply.status, advice=_CHECK_ADDRESS) from error
            for row in found.rows:
                yield row
            if not found.next_query:
                return
            if found.next_query == position:
                raise RemoteError("the remote's listing does not advance", reply.status)
            position = found.next_query

    async def aclose(self) -> None:
        """Close the connections. The next request opens one again."""
        await self._transport.aclose()


def entry_of(key: bytes, headers: Mapping[str, str], data: bytes) -> Entry:
    """A PUT as an entry of a batch. Raises SiteError."""
    _check_headers(headers)
    lines = "".join([f"{name}: {value}\r\n" for name, value in headers.items()])
    return Entry(key, lines.encode("utf-8", "surrogateescape"), data)


def _check_headers(headers: Mapping[str, str]) -> None:
    text = "".join([*headers, *headers.values()])
    if "\r" in text or "\n" in text or "\x00" in text:
        raise SiteError("its metadata has a line break, which no header can carry; replace the metadata")


def body_headers(size_bytes: int, md5: bytes) -> dict[str, str]:
    """What lets the remote verify a body."""
    return {"content-length": str(size_bytes), "content-md5": base64.b64encode(md5).decode()}


def field_of(reply: Reply, root: str, name: str) -> str:
    """An element of an XML answer; empty if it is missing. Raises RemoteError."""
    try:
        return child_text(parse(reply.body.lstrip(), root), name) or ""
    except MalformedDocument as error:
        raise RemoteError(_NOT_S3, reply.status, advice=_CHECK_ADDRESS) from error


def error_of(reply: Reply) -> RemoteError:
    """What a refusal says, in one short line."""
    try:
        code, message = (field_of(reply, "Error", name) for name in ("Code", "Message"))
    except RemoteError:
        return RemoteError(f"the remote answers with status {reply.status}", reply.status)
    if len(message) > _MESSAGE_CHARS_MAX // 2:
        message = message.partition(". ")[0]
    text = replace_unprintable(f"{code}: {message}"[:_MESSAGE_CHARS_MAX], " ")
    return RemoteError(f"the remote answers {text.rstrip('.: ')}", reply.status, code)
