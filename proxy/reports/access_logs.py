"""Buckets' access logs: a line for each request, collected in memory and stored as objects.

As at AWS, logs are best effort: a proxy that is killed loses the lines of its last interval. A row on disk for each request
would make every read cost a write. Lines that can't be stored are kept for the next attempt, up to `BUFFER_BYTES_MAX`.

Sources: "Amazon S3 server access log format" in the Amazon S3 User Guide; PartitionedPrefix in botocore's model of S3.

Invariants: a request makes one line of 26 fields, whatever it contains; no signature or token is logged.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import Final, NamedTuple
from urllib.parse import quote, unquote_to_bytes

import orjson
import structlog
import trio

from proxy.forwarding import host_of
from proxy.http.dates import http_date
from proxy.http.message import Refusal, Request, Response, parse_query
from proxy.s3.errors import CODES
from proxy.s3.request.routing import SUBRESOURCES
from proxy.store.bucket_settings.lifecycle import DAY_US
from proxy.store.model import PutObjectRequest, StoreError, Unavailable
from proxy.store.names import ObjectName
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody

FLUSH_BYTES: Final = 4 * 1024**2
"""After so many new bytes the logs are stored without waiting for the interval."""
BUFFER_BYTES_MAX: Final = 32 * 1024**2
_SECRET: Final = re.compile(rb"(?i)signature|security-token|temp_url_sig|customer-key")
_PLAIN: Final = "!#$%&()*+,/:;<=>?@^`{|}"
_RESOURCES: Final = {"policy": "BUCKETPOLICY", "logging": "LOGGING_STATUS", "delete": "MULTI_OBJECT_DELETE"}

log = structlog.get_logger("proxy.access_logs")


class Visit(NamedTuple):
    """A request to a bucket, and its answer."""

    api: str
    """REST for S3, SWIFT or WEBSITE."""
    target: ObjectName
    request: Request
    response: Response
    begun_us: int
    answered_us: int


class _Log(NamedTuple):
    """What lines of one log object have in common."""

    account: str
    bucket: bytes
    configuration: str
    day: int


class AccessLogs:
    """The logs of one process."""

    def __init__(self, store: ObjectStore, region: str) -> None:
        self._store = store
        self._region = region
        self._lines: dict[_Log, bytearray] = {}
        self._held_bytes = self._new_bytes = 0
        self._full = trio.Event()
        self._flushing = trio.Lock()
        self.dropped = 0
        """Lines that could not be stored."""

    def add(self, configuration: str, visit: Visit, sent_bytes: int) -> None:
        """Note a request that has ended."""
        if self._held_bytes > BUFFER_BYTES_MAX:
            self.dropped += 1
            return
        text = line(visit, sent_bytes, self._store.now_us())
        name = _Log(visit.target.account, visit.target.container, configuration, visit.begun_us // DAY_US)
        self._lines.setdefault(name, bytearray()).extend(text)
        self._held_bytes += len(text)
        self._new_bytes += len(text)
        if self._new_bytes > FLUSH_BYTES:
            self._full.set()

    async def run(self, interval_s: float) -> None:
        """Store the logs regularly, until cancelled."""
        while True:
            with trio.move_on_after(interval_s):
                await self._full.wait()
            await self.flush()

    async def flush(self) -> None:
        """Store what was noted."""
        async with self._flushing:
            await self._flush()

    async def _flush(self) -> None:
        self._full = trio.Event()
        self._new_bytes = 0
        for name, lines in list(self._lines.items()):
            content = bytes(lines)
            try:
                await self._store.put_object(*self._place(name), BytesBody(content), PutObjectRequest("text/plain"))
            except Unavailable:
                continue
            except StoreError as error:
                self.dropped += content.count(b"\n")
                log.warning("an access log can't be stored", bucket=name.bucket.decode(), reason=str(error))
            del lines[: len(content)]
            self._held_bytes -= len(content)
            if not lines:
                del self._lines[name]

    def _place(self, name: _Log) -> ObjectName:
        enabled = orjson.loads(name.configuration)["LoggingEnabled"]
        partitioned = enabled.get("TargetObjectKeyFormat", {}).get("PartitionedPrefix")
        by_event = partitioned and partitioned["PartitionDateSource"] == "EventTime"
        time = datetime.fromtimestamp((name.day * DAY_US if by_event else self._store.now_us()) / 1e6, UTC)
        key = enabled["TargetPrefix"]
        if partitioned is not None:
            key += f"{name.account.removeprefix('AUTH_')}/{self._region}/{name.bucket.decode()}/{time:%Y/%m/%d}/"
        key += f"{time:%Y-%m-%d-%H-%M-%S}-{self._store.cluster.clock.stamp():016X}"
        return ObjectName(name.account, enabled["TargetBucket"].encode(), key.encode())


def line(visit: Visit, sent_bytes: int, ended_us: int) -> bytes:
    request, response = visit.request, visit.response
    account, bucket, key = visit.target
    headers, parameters = request.headers, parse_query(request.query)
    _, day, month, year, time, _ = http_date(visit.begun_us).decode().split()
    code = response.reason.partition(":")[0] if isinstance(response, Refusal) else ""
    resource = _resource(set(parameters), key)
    size_bytes = object_size(request, response) if resource in ("OBJECT", "PART") else None
    signature, authentication = _signed(request)
    fields = (
        account.removeprefix("AUTH_"),
        quote(bucket),
        f"[{day}/{month}/{year}:{time} +0000]",
        quote(host_of(request.client), safe=":"),
        quote(request.caller.full_name, safe=_PLAIN) if request.caller else "",
        request.transaction_id,
        f"{visit.api}.{'COPY' if is_copy(request) else request.method}.{resource}",
        quote(key),
        _quoted(b"%b %b HTTP/1.1" % (request.method.encode(), _without_secrets(request))),
        response.status,
        code if code in CODES else "",
        sent_bytes or "",
        "" if size_bytes is None else size_bytes,
        max(0, ended_us - visit.begun_us) // 1000,
        max(0, visit.answered_us - visit.begun_us) // 1000,
        _quoted(headers.get(b"referer", b"-").partition(b"?")[0]),
        _quoted(headers.get(b"user-agent", b"-")),
        quote(parameters.get("versionId", ""), errors="replace"),
        "",  # host id
        signature,
        "",  # cipher suite
        authentication,
        quote(headers.get(b"host", b""), safe=":"),
        *("", "", ""),  # TLS version, access point, whether an ACL was needed
    )
    return " ".join(str(field) or "-" for field in fields).encode() + b"\n"


def is_copy(request: Request) -> bool:
    """Whether a request of either dialect copies an object."""
    return request.method == "COPY" or b"x-amz-copy-source" in request.headers or b"x-copy-from" in request.headers


def object_size(request: Request, response: Response) -> int | None:
    """The size of the whole object that was read or uploaded; None where the headers don't tell."""
    if response.status >= 300 or is_copy(request) or request.method not in ("GET", "HEAD", "PUT"):
        return None
    if request.method == "PUT":
        text = request.headers.get(b"x-amz-decoded-content-length") or request.headers.get(b"content-length", b"")
        return int(text) if text.isdigit() and len(text) < 20 else None
    answer = {name.lower(): value for name, value in response.headers}
    text = answer.get(b"content-range", b"").rpartition(b"/")[2] or answer.get(b"content-length", b"")
    return int(text) if text.isdigit() else response.length


def _resource(parameters: set[str], key: bytes) -> str:
    if "uploadId" in parameters:
        return "PART" if "partNumber" in parameters else "UPLOAD"
    for name in sorted(parameters & SUBRESOURCES - {"partNumber"}):
        return _RESOURCES.get(name, name.upper().replace("-", "_"))
    return "OBJECT" if key else "BUCKET"


def _signed(request: Request) -> tuple[str, str]:
    authorization = request.headers.get(b"authorization", b"")
    if authorization.startswith(b"AWS"):
        return "SigV4" if authorization.startswith(b"AWS4") else "SigV2", "AuthHeader"
    if b"Signature=" in request.query:
        return "SigV4" if b"X-Amz-Signature=" in request.query else "SigV2", "QueryString"
    return "", ""


def _without_secrets(request: Request) -> bytes:
    if not request.query:
        return request.path
    pairs = ((pair.partition(b"=")[0], pair) for pair in request.query.split(b"&"))
    shown = (name + b"=XXXX" if _SECRET.search(unquote_to_bytes(name)) else pair for name, pair in pairs)
    return request.path + b"?" + b"&".join(shown)


def _quoted(value: bytes) -> str:
    return f'"{quote(value, safe=_PLAIN + " ")}"'
