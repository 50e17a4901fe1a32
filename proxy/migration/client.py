"""Signed GET and HEAD requests to one bucket of an old S3 server.

Problem: that server may be slow or gone, and the proxy has to go on serving everything else.

Idea: urllib3 in a few threads of the bucket's own, with short timeouts. After a failed connection, requests fail at once
for a moment. Clients retry a 503 by themselves, so only a connection that broke is tried once more.

Rejected: botocore, which is optional, and which every worker would have to load.

Invariants:
- The source is only read, and only this bucket: redirects are not followed, and no path has a dot segment.
- Only "no such key" counts as missing, and an answer that may be about another key (plain_keys.py). Every other failure is
  SourceUnavailable, whose message names no address.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar
from urllib.parse import quote, urlencode, urlsplit

import structlog
import trio

from proxy.migration.history import SourcePage, SourceRow, parse_page, stamped
from proxy.migration.plain_keys import has_exact_keys, key_obstacle
from proxy.migration.sources import SourceBucket
from proxy.s3.xml import MalformedDocument
from proxy.store.model import NoSuchObject, SourceUnavailable
from ringstead_common.tls import client_context

if TYPE_CHECKING:
    from urllib3 import BaseHTTPResponse

T = TypeVar("T")
log = structlog.get_logger("migration")

CONNECTIONS: Final = 16
CONNECT_TIMEOUT_S: Final = 3.0
TIMEOUT_S: Final = 15.0
"""The timeout for an answer or the next piece of it, including the wait for a thread."""
PAUSE_S: Final = 1.0
DOCUMENT_BYTES_MAX: Final = 8 * 1024**2
"""Twice a page of a thousand keys of the greatest length, percent-encoded."""
_CHUNK_BYTES: Final = 256 * 1024
_HISTORY_PAGE: Final = 100


class SourceClient:
    """One source. `now_us` is the wall clock. Every method may raise SourceUnavailable."""

    def __init__(self, source: SourceBucket, now_us: Callable[[], int]) -> None:
        import urllib3  # only proxies that meet a source load it

        parts = urlsplit(source.url)
        self.source = source
        self._now_us = now_us
        self._root = source.root
        self._signer = source.signer()
        self._pool = urllib3.connection_from_url(
            f"{parts.scheme}://{source.host}",
            maxsize=CONNECTIONS,
            timeout=urllib3.Timeout(connect=CONNECT_TIMEOUT_S, read=TIMEOUT_S),
            retries=urllib3.Retry(total=1, connect=0, respect_retry_after_header=False),
            **({"ssl_context": client_context(ca_pem=source.ca)} if source.ca and parts.scheme == "https" else {}),
        )
        self._broken = (urllib3.exceptions.HTTPError, OSError, trio.TooSlowError)
        self._threads = trio.CapacityLimiter(CONNECTIONS)
        self._paused_until_s = 0.0

    async def request(
        self, method: str, key: bytes, query: Mapping[str, str], headers: Mapping[str, str] | None = None
    ) -> SourceResponse:
        """A successful response about an object, or the bucket (no key); the caller closes it. Raises NoSuchObject."""
        if key_obstacle(key, exact_keys=True):
            raise NoSuchObject("the object does not exist")
        if trio.current_time() < self._paused_until_s:
            raise SourceUnavailable("the old server does not answer")
        path = f"{self._root}/{quote(key)}" if key else self._root or "/"
        text = urlencode(sorted(query.items()), quote_via=quote)
        send = partial(
            self._pool.urlopen,
            method,
            f"{path}?{text}" if text else path,
            headers=self._signer.signed_headers(method, path, text, headers or {}, now_s=self._now_us() // 1_000_000),
            redirect=False,
            preload_content=method == "HEAD",
            decode_content=False,
        )
        response = SourceResponse(self, await self.in_thread(send))
        if response.status in (200, 206):
            if key and key_obstacle(key, exact_keys=has_exact_keys(response.headers)):
                await response.aclose()
                raise NoSuchObject("the object does not exist")
            return response
        await response.aclose()
        code = response.headers.get("x-minio-error-code", "")
        if key and ((response.status == 404 and code != "NoSuchBucket") or code == "XMinioInvalidObjectName"):
            raise NoSuchObject("the object does not exist")
        raise SourceUnavailable(f"the old server answers with status {response.status}")

    async def document(self, key: bytes, query: Mapping[str, str], parse: Callable[[bytes], T]) -> T:
        """What `parse` makes of an XML answer."""
        response = await self.request("GET", key, query)
        text = bytearray()
        try:
            while piece := await response.read():
                text += piece
                if len(text) > DOCUMENT_BYTES_MAX:
                    raise SourceUnavailable(f"the old server sends a document of more than {DOCUMENT_BYTES_MAX} bytes")
            return await self.in_thread(partial(parse, bytes(text)))
        except MalformedDocument as error:
            raise SourceUnavailable("the old server sends a document that is not S3's") from error
        finally:
            await response.aclose()

    async def page(self, query: Mapping[str, str], *, versions: bool) -> SourcePage:
        """A page of objects or of versions."""
        kind = {"versions": ""} if versions else {"list-type": "2"}
        return await self.document(
            b"", {**kind, "encoding-type": "url", **query}, partial(parse_page, versions=versions)
        )

    async def history(self, key: bytes) -> list[SourceRow]:
        """All versions of a key with their timestamps here, the newest first."""
        name = key.decode()
        rows: list[SourceRow] = []
        position: Mapping[str, str] = {"max-keys": str(_HISTORY_PAGE)}
        while position:
            page = await self.page({"prefix": name, **position}, versions=True)
            own = [row for row in page.rows if row.key == name]
            rows += own
            position = page.next_query if len(own) == len(page.rows) else {}
        return stamped(rows)

    async def in_thread(self, function: Callable[[], T]) -> T:
        """Do something that blocks on the network."""
        try:
            with trio.fail_after(TIMEOUT_S):
                return await trio.to_thread.run_sync(function, limiter=self._threads, abandon_on_cancel=True)
        except self._broken as error:
            self._paused_until_s = trio.current_time() + PAUSE_S
            log.warning("the old server does not answer", url=self.source.url, reason=str(error) or "timeout")
            raise SourceUnavailable("the old server does not answer") from error


class SourceResponse:
    """A response whose body is read piece by piece: a `BodySource` and an `ObjectStream`."""

    def __init__(self, client: SourceClient, raw: BaseHTTPResponse) -> None:
        self._client = client
        self._raw = raw
        self._reading = False
        self.status = raw.status
        self.headers = {name.lower(): value for name, value in raw.headers.itermerged()}
        length = self.headers.get("content-length", "")
        self.length = int(length) if length.isdecimal() else None

    async def read(self) -> bytes:
        """The next piece; empty at the end. Raises SourceUnavailable if the body is cut off."""
        self._reading = True
        piece = await self._client.in_thread(partial(self._raw.read, _CHUNK_BYTES, decode_content=False))
        self._reading = False
        return piece

    async def aclose(self) -> None:
        """Close the connection, unless the body was read to its end."""
        if not self._reading:  # closing would wait for the abandoned thread; the response is collected when that ends
            self._raw.close()
            self._raw.release_conn()
