"""HTTP requests to the real S3, Swift and IAM applications of a simulated proxy.

There is no socket: a request is handed to the application as the HTTP server would hand it over. Requests are signed by the
proxy's own clock, so that a proxy whose clock is wrong still serves them.
"""

from __future__ import annotations

import hmac
from collections.abc import Mapping
from hashlib import sha256
from time import gmtime, strftime
from typing import NamedTuple
from urllib.parse import parse_qsl, quote

from proxy.http.message import Handler, Request
from proxy.store.streams import BytesBody
from tests.proxy.s3.client import Answer

HOST = "localhost"
REGION = "us-east-1"


class Credentials(NamedTuple):
    """An access key."""

    access_key: str
    secret_key: str
    session_token: str = ""


class BrokenOff(Exception):
    """The answer began with a good status, and its body ended early."""


def make_request(method: str, path: str, query: str, body: bytes, headers: Mapping[str, str]) -> Request:
    """`path` is not encoded yet; `query` is."""
    target = quote(path, safe="/~") + (f"?{query}" if query else "")
    sent = {"host": HOST, "content-length": str(len(body)), **headers}
    encoded = {name.lower().encode(): value.encode() for name, value in sent.items()}
    return Request(method, target.encode(), encoded, BytesBody(body), "127.0.0.1:4000", "tx")


def sign(request: Request, body: bytes, credentials: Credentials, now_s: float, service: str = "s3") -> None:
    """Add a signature of version 4. botocore would use the real clock, and cost more than the request."""
    moment = strftime("%Y%m%dT%H%M%SZ", gmtime(now_s))
    payload = sha256(body).hexdigest()
    request.headers[b"x-amz-date"] = moment.encode()
    request.headers[b"x-amz-content-sha256"] = payload.encode()
    if credentials.session_token:
        request.headers[b"x-amz-security-token"] = credentials.session_token.encode()
    headers = sorted((name.decode(), value.decode()) for name, value in request.headers.items())
    names = ";".join(name for name, _ in headers)
    path, _, query = request.target.decode().partition("?")
    pairs = sorted((quote(n, safe="~"), quote(v, safe="~")) for n, v in parse_qsl(query, keep_blank_values=True))
    lines = "".join(f"{name}:{value}\n" for name, value in headers)
    canonical = "\n".join((request.method, path, "&".join(map("=".join, pairs)), lines, names, payload))
    scope = f"{moment[:8]}/{REGION}/{service}/aws4_request"
    key = f"AWS4{credentials.secret_key}".encode()
    for part in (*scope.split("/"), f"AWS4-HMAC-SHA256\n{moment}\n{scope}\n{sha256(canonical.encode()).hexdigest()}"):
        key = hmac.digest(key, part.encode(), "sha256")
    said = f"Credential={credentials.access_key}/{scope}, SignedHeaders={names}, Signature={key.hex()}"
    request.headers[b"authorization"] = f"AWS4-HMAC-SHA256 {said}".encode()


async def send(handler: Handler, request: Request) -> Answer:
    """Read the whole answer. Raises BrokenOff."""
    response = await handler(request)
    body = response.body
    if isinstance(body, (bytes, memoryview)):
        return Answer(response, bytes(body))
    pieces = []
    try:
        while piece := await body.read():
            pieces.append(bytes(piece))
    except Exception as error:  # the HTTP server would close the connection
        raise BrokenOff(f"{type(error).__name__}: {error}") from error
    finally:
        await body.aclose()
    return Answer(response, b"".join(pieces))
