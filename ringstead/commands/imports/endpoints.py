"""The two S3 servers of an import: clients for both, keys that `ps` does not show, and errors in one line.

Problem: the source may be any S3 server, with its own signature region, host names and certificates. What it answers while
terabytes are copied decides between trying again, going on with the next object, and stopping.

Idea: botocore, AWS's own client, signs and sends; every call goes through `Endpoint`, which turns whatever went wrong into
one `S3Failure` that says whose fault it is and whether trying again can help. botocore's own retries are off: a body that
came from the other server cannot be sent twice, so the whole transfer has to be repeated.

Rejected: importing through the devices, as `ringstead user` does. It would need the cluster key where the import runs, and
pass by what proxies decide (access, limits, names). With a user's keys the import is a client like others, and may run
beside the old server.

Invariants:
- Keys are always given to botocore: it never looks for any in profiles or asks a metadata service.
- Object headers pass as they came, also values that botocore's parameters cannot express (`Expires: 0`, text in UTF-8).
"""

from __future__ import annotations

import itertools
import os
import random
import shlex
import threading
from collections.abc import Callable, Mapping
from dataclasses import astuple, dataclass
from pathlib import Path
from typing import Any, Final, Literal, TypeVar
from urllib.parse import quote, urlencode, urlsplit

import ringstead_common.tls  # noqa: F401 (botocore's connections need its TlsSocket)
from ringstead.errors import RingsteadError, UsageError
from ringstead_common.text import NotText, text_of
from ringstead_common.waiting import backoff_s

T = TypeVar("T")
Style = Literal["path", "host"]

ACCESS_KEY_NAMES: Final = ("AWS_ACCESS_KEY_ID", "MINIO_ROOT_USER", "MINIO_ACCESS_KEY")
SECRET_KEY_NAMES: Final = ("AWS_SECRET_ACCESS_KEY", "MINIO_ROOT_PASSWORD", "MINIO_SECRET_KEY")
DOCUMENT: Final = "RingsteadDocument"
"""Where an answer has its XML as it came."""
CONNECT_TIMEOUT_S: Final = 15
READ_TIMEOUT_S: Final = 120
"""A server that completes a large upload may be silent for long."""
_TRY_AGAIN: Final = frozenset(
    {"BadDigest", "ConditionalRequestConflict", "InternalError", "OperationAborted", "RequestTimeout", "SlowDown"}
    | {"IncompleteBody", "XMinioServerNotInitialized"}
)
_KEYS: Final = frozenset(
    {"ExpiredToken", "InvalidAccessKeyId", "InvalidToken", "RequestTimeTooSkewed", "SignatureDoesNotMatch"}
)
"""Whoever gets one of these gets it for every request."""
_UNREACHABLE: Final = frozenset({"ConnectTimeoutError", "EndpointConnectionError", "ProxyConnectionError", "SSLError"})
_FINAL: Final = frozenset({"ParamValidationError", "SSLError"})
"""Failures of botocore that come again with each attempt: a certificate that is not trusted, a name that it refuses."""


@dataclass(frozen=True)
class Keys:
    """What requests to a server are signed with."""

    access_key: str
    secret_key: str
    session_token: str | None = None


class Failure(Exception):
    """A request that failed, in one line that names the server."""

    def __init__(
        self, server: str, code: str, message: str, *, status: int = 0, again: bool = False, unreachable: bool = False
    ) -> None:
        super().__init__(f"{server}: {message} ({code})" if code else f"{server}: {message}")
        self.server = server
        self.code = code
        self.status = status
        self.again = again
        """Whether the same request may succeed later."""
        self.unreachable = unreachable
        """No connection could be made."""
        self.throttled_s: float | None = None
        """If the server limits the rate of requests: for how long it asks to be left alone, or 0."""
        self.headers: Mapping[str, str] = {}
        """The headers of the server's answer, with names in lower case."""

    @property
    def ends_all(self) -> bool:
        """No other request can succeed either."""
        return self.unreachable


class S3Failure(Failure):
    """The failure of a request to an S3 server; `code` is S3's."""

    @property
    def forbids(self) -> bool:
        """The object is there, and these keys alone do not read it: a client's encryption, an archive, a policy."""
        return self.status in (400, 403) and not self.ends_all

    @property
    def ends_all(self) -> bool:
        """No other request can succeed either: the server is away for good, or refuses the keys."""
        return self.unreachable or self.code in _KEYS


class Stopped(Exception):
    """The import is being interrupted."""


def read_text(file: Path) -> str:
    """A file that somebody may have saved with any editor. Raises UsageError."""
    try:
        return text_of(file.read_bytes())
    except (NotText, OSError) as error:
        raise UsageError(f"{file}: {error}") from error


def read_exports(text: str) -> dict[str, str]:
    """The variables that a file for a shell or for systemd sets; other lines are passed over."""
    values = {}
    for line in text.splitlines():
        try:
            words = shlex.split(line, comments=True)
        except ValueError:
            continue
        for word in words[1:] if words[:1] == ["export"] else words[:1]:
            name, equals, value = word.partition("=")
            if equals:
                values[name] = value
    return values


def keys_in(values: Mapping[str, str], origin: str) -> Keys:
    """The keys among variables, by AWS's names or MinIO's. Raises UsageError."""
    access = next((values[name] for name in ACCESS_KEY_NAMES if values.get(name)), None)
    secret = next((values[name] for name in SECRET_KEY_NAMES if values.get(name)), None)
    if access is None or secret is None:
        raise UsageError(f"{origin} does not set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
    return Keys(access, secret, values.get("AWS_SESSION_TOKEN") or None)


def check_endpoint(url: str) -> str:
    """The address of a server without a slash at its end. Raises UsageError."""
    parts = urlsplit(url)
    if parts.scheme not in ("http", "https") or not parts.hostname or parts.query or parts.username:
        raise UsageError(f"{url!r} is not the address of a server: write http://HOST:PORT or https://HOST")
    return url.rstrip("/")


class Retries:
    """Repeats what may succeed later, with growing pauses; an interruption ends them.

    A server that is being restarted, or limits the rate, is waited for much longer than a request that keeps failing.
    """

    def __init__(
        self,
        stop: threading.Event,
        most: int = 6,
        most_unreachable: int = 25,
        first_s: float = 0.5,
        longest_s: float = 30,
    ) -> None:
        self.stop = stop
        self._most = most
        self._most_unreachable = most_unreachable
        self._first_s = first_s
        self._longest_s = longest_s

    def pause(self, failure: Failure, count: int) -> None:
        """Wait after the failure number `count`. Raises the failure where another attempt makes no sense, or Stopped."""
        patient = failure.unreachable or failure.throttled_s is not None
        if not failure.again or count >= (self._most_unreachable if patient else self._most):
            raise failure
        pause_s = backoff_s(count, self._first_s, self._longest_s)
        if self.stop.wait(max(pause_s * random.uniform(0.5, 1.0), failure.throttled_s or 0)):
            raise Stopped

    def call(self, function: Callable[[], T]) -> T:
        """What `function` returns in the end. Raises Failure, Stopped."""
        for count in itertools.count(1):
            try:
                return function()
            except Failure as failure:
                self.pause(failure, count)
        raise AssertionError


class Endpoint:
    """One of the two servers."""

    def __init__(
        self,
        name: str,
        url: str,
        keys: Keys,
        retries: Retries,
        *,
        region: str = "us-east-1",
        style: Style = "path",
        ca: str | None = None,
        connections: int = 10,
    ) -> None:
        self.name = name
        self.url = url
        self.keys = keys
        self.retries = retries
        self._client = _client(url, keys, region, style, ca, connections)
        self._region = region
        self._ca = ca

    def once(self, operation: str, headers: Mapping[str, str] | None = None, **parameters: Any) -> Any:
        """Ask once; `headers` are sent beside those that botocore makes of the parameters. Raises S3Failure."""
        from botocore.exceptions import BotoCoreError, ClientError
        from botocore.parsers import ResponseParserError

        if headers:
            parameters[_RAW] = headers
        try:
            return getattr(self._client, operation)(**parameters)
        except ClientError as error:
            raise self._refused(error.response) from error
        except (BotoCoreError, ResponseParserError) as error:
            raise self.broken(error) from error

    def ask(self, operation: str, headers: Mapping[str, str] | None = None, **parameters: Any) -> Any:
        """Ask until there is an answer. Not for bodies that can be read only once. Raises S3Failure, Stopped."""
        return self.retries.call(lambda: self.once(operation, headers, **parameters))

    def send(
        self,
        method: str,
        path: str,
        query: Mapping[str, str] | None = None,
        *,
        headers: Mapping[str, str] | None = None,
        signed: bool = True,
    ) -> Any:
        """A request that is no S3 operation. Returns urllib3's response, for the caller to close. Raises S3Failure."""
        from botocore.auth import S3SigV4Auth
        from botocore.awsrequest import AWSRequest
        from botocore.credentials import Credentials
        from botocore.exceptions import BotoCoreError
        from botocore.httpsession import URLLib3Session
        from botocore.utils import get_environ_proxies

        url = self.url + path + (f"?{urlencode(query, quote_via=quote)}" if query else "")
        session = URLLib3Session(self._ca or True, get_environ_proxies(url), (CONNECT_TIMEOUT_S, READ_TIMEOUT_S))

        def once() -> Any:
            request = AWSRequest(method, url, headers, stream_output=True)
            if signed:
                S3SigV4Auth(Credentials(*astuple(self.keys)), "s3", self._region).add_auth(request)
            try:
                return session.send(request.prepare()).raw
            except BotoCoreError as error:
                raise self.broken(error) from error

        return self.retries.call(once)

    def body_of(self, operation: str, **parameters: Any) -> bytes:
        """The document that a request would have."""
        from botocore.serialize import create_serializer

        meta = self._client.meta
        model = meta.service_model.operation_model(meta.method_to_api_mapping[operation])
        return bytes(create_serializer("rest-xml", False).serialize_to_request(parameters, model)["body"])

    def broken(self, error: Exception) -> S3Failure:
        """The failure of a connection."""
        text, kind = " ".join(str(error).split()), type(error).__name__
        return S3Failure(self.name, "", text, again=kind not in _FINAL, unreachable=kind in _UNREACHABLE)

    def _refused(self, response: Mapping[str, Any]) -> S3Failure:
        code = str(response.get("Error", {}).get("Code", ""))
        message = " ".join(str(response.get("Error", {}).get("Message") or "no reason given").split())
        status = int(response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0))
        again = code in _TRY_AGAIN or status == 429 or (status >= 500 and status != 501)
        failure = S3Failure(self.name, code, message.rstrip("."), status=status, again=again)
        failure.headers = response.get("ResponseMetadata", {}).get("HTTPHeaders", {})
        return failure


_RAW: Final = "RingsteadHeaders"


def _client(url: str, keys: Keys, region: str, style: Style, ca: str | None, connections: int) -> Any:
    """A client that takes nothing from this user's AWS configuration."""
    try:
        from botocore.config import Config
        from botocore.session import Session
    except ImportError as error:
        raise RingsteadError("the import needs botocore, which is not installed: pip install botocore") from error

    nothing = (None, None, None, None)
    session = Session(
        session_vars={
            "profile": nothing,
            "config_file": (None, None, os.devnull, None),
            "credentials_file": (None, None, os.devnull, None),
        }
    )
    client = session.create_client(
        "s3",
        region_name=region,
        endpoint_url=url,
        verify=ca,
        aws_access_key_id=keys.access_key,
        aws_secret_access_key=keys.secret_key,
        aws_session_token=keys.session_token,
        config=Config(
            signature_version="s3v4",
            connect_timeout=CONNECT_TIMEOUT_S,
            read_timeout=READ_TIMEOUT_S,
            max_pool_connections=connections,
            retries={"total_max_attempts": 1, "mode": "standard"},
            defaults_mode="legacy",
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
            s3={"addressing_style": "path" if style == "path" else "virtual", "payload_signing_enabled": False},
        ),
    )
    client.meta.events.register_first("before-parameter-build.s3", _take_headers)
    client.meta.events.register("before-call.s3", _add_headers)
    client.meta.events.register_last("before-send.s3", _encode_headers)
    client.meta.events.register("after-call.s3", _keep_document)
    return client


def _keep_document(http_response: Any, parsed: dict[str, Any], model: Any, **_: Any) -> None:
    if not model.has_streaming_output:
        parsed[DOCUMENT] = http_response.content


def _take_headers(params: dict[str, Any], context: dict[str, Any], **_: Any) -> None:
    """Keep what botocore's model of an operation has no parameter for."""
    context[_RAW] = params.pop(_RAW, {})


def _add_headers(params: dict[str, Any], context: dict[str, Any], **_: Any) -> None:
    params["headers"].update(context.get(_RAW, {}))


def _encode_headers(request: Any, **_: Any) -> None:
    """Send text as UTF-8, which is how it was signed; Python's HTTP client would send Latin-1."""
    for name, value in list(request.headers.items()):
        if isinstance(value, str) and not value.isascii():
            request.headers[name] = value.encode()
