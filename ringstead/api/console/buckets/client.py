"""The S3 API as the console's user: signed requests, answered in this process.

Problem: the console must let a user do to a bucket exactly what S3 would, and refuse the same input.

Idea: it is an S3 client. It signs with a session that stands for the user's login, so users need no access key. Its requests
go to an `S3App` on this process's store, with the browser's address and scheme. Policies, locks, quotas, events and access
logs apply as at a proxy.

Rejected: calling the store after `authorize`, which would repeat S3's validation. HTTP to a proxy, where conditions on
`aws:SourceIp` would see this machine. Keys in the browser, which a script could carry away.

Invariant: a session's secret key never leaves this process; browsers get URLs for single requests.
"""

from __future__ import annotations

import html
import re
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import aclosing
from dataclasses import dataclass
from functools import cached_property
from typing import Final
from xml.etree.ElementTree import Element

from defusedxml.ElementTree import fromstring

from proxy.http.message import Handler, Refusal, Response
from proxy.identity.sessions import TemporaryCredentials
from proxy.s3.errors import S3Error
from proxy.s3.facts import RelayedRequest
from proxy.s3.xml import NAMESPACE
from proxy.store.streams import BytesBody
from ringstead.api.console.buckets.signing import host_of, path_of, presign

URL_S: Final = 3600
_HOST: Final = "127.0.0.1"
"""An address, so that no part of it is taken for a bucket's name. Nothing connects to it."""
_ERROR: Final = re.compile(rb"<Error><Code>(\w+)</Code><Message>(.*?)</Message>", re.DOTALL)
_NOT_XML: Final = re.compile(rb"&#x(?:[0-8BCEF]|1[0-9A-F]|FFF[EF]);")
"""S3 writes these for control characters in keys. Where keys matter, they are asked for URL-encoded."""


@dataclass(frozen=True)
class Answer:
    """The answer to a request that succeeded."""

    headers: Mapping[str, str]
    body: bytes

    @cached_property
    def xml(self) -> Element:
        """The document, without S3's name space."""
        root: Element = fromstring(_NOT_XML.sub(b"", self.body.replace(NAMESPACE.encode(), b"", 1)))
        return root


@dataclass(frozen=True, kw_only=True)
class BucketClient:
    """One user's way to one bucket. Parameters may be headers too (`x-amz-…`, Content-Type). Requests raise S3Error."""

    name: str
    handle: Handler
    credentials: Callable[[int, str], TemporaryCredentials]
    """Makes credentials for so many seconds, and for pages of that origin."""
    endpoint: str
    """Where the browser reaches S3."""
    address: str
    scheme: str
    request_id: str
    now_s: Callable[[], float]
    tls_version: str = ""

    def url(
        self, method: str, key: str, parameters: Mapping[str, str], *, life_s: int = URL_S, origin: str = ""
    ) -> str:
        if key in (".", ".."):
            raise S3Error("InvalidRequest", f"Browsers cannot address an object called {key!r}; use an S3 client.")
        credentials, host, path = self.credentials(life_s, origin), host_of(self.endpoint), path_of(self.name, key)
        return self.endpoint + presign(
            credentials, method, host, path, parameters, now_s=int(self.now_s()), life_s=life_s
        )

    async def ask(
        self, method: str, key: str = "", parameters: Mapping[str, str] | None = None, body: bytes = b""
    ) -> Answer:
        """Any request but the GET of an object's data."""
        query = dict(parameters or {})
        headers = {b"expires": query.pop("expires").encode()} if "expires" in query else {}  # no query can carry it
        response = await self._send(method, key, query, body, headers)
        data = b"".join([piece async for piece in _pieces(response)])
        if method != "GET":
            _raise_error(data)  # a long copy begins its answer with 200
        return Answer({name.decode(): value.decode(errors="replace") for name, value in response.headers}, data)

    async def setting(self, name: str) -> Answer | None:
        """A sub-resource of the bucket, such as `cors`; None where it is not set."""
        try:
            return await self.ask("GET", "", {name: ""})
        except S3Error as error:
            if error.status != 404 or error.code == "NoSuchBucket":
                raise
            return None

    async def read(self, key: str, parameters: Mapping[str, str], bytes_max: int = 0) -> AsyncGenerator[bytes, None]:
        """An object's data, or its first `bytes_max` bytes."""
        headers = {b"range": b"bytes=0-%d" % (bytes_max - 1)} if bytes_max else {}
        async with aclosing(_pieces(await self._send("GET", key, parameters, b"", headers))) as pieces:
            async for piece in pieces:
                yield piece

    @cached_property
    def _own_credentials(self) -> TemporaryCredentials:
        return self.credentials(86_400, "")

    async def _send(
        self, method: str, key: str, parameters: Mapping[str, str], body: bytes, headers: dict[bytes, bytes]
    ) -> Response:
        path = path_of(self.name, key)
        target = presign(self._own_credentials, method, _HOST, path, parameters, now_s=int(self.now_s()), life_s=URL_S)
        headers |= {b"host": _HOST.encode(), b"user-agent": b"ringstead-console", b"content-length": b"%d" % len(body)}
        response = await self.handle(
            RelayedRequest(
                method,
                target.encode(),
                headers,
                BytesBody(body),
                self.address,
                self.request_id,
                self.scheme,
                self.tls_version,
            )
        )
        if isinstance(response, Refusal):
            _raise_error(b"".join([piece async for piece in _pieces(response)]))
            raise S3Error(response.reason.partition(":")[0])  # the answer to HEAD has no document
        return response


def _raise_error(document: bytes) -> None:
    if found := _ERROR.search(document):
        raise S3Error(found[1].decode(), html.unescape(found[2].decode()))


async def _pieces(response: Response) -> AsyncGenerator[bytes, None]:
    if isinstance(response.body, bytes | memoryview):
        yield bytes(response.body)
        return
    try:
        while piece := await response.body.read():
            yield bytes(piece)
    finally:
        await response.body.aclose()
