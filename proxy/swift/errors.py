"""Everything that goes wrong in the Swift dialect, and how it is said over HTTP: in this one place.

Problem: errors arise in the model (`NoSuchContainer`), in a body that does not arrive (`BodyTimeout`), in users
(`IdentityBusy`) and in the dialect itself, and Swift clients read the status, seldom more.

Idea: the dialect raises `SwiftError` with a status; the others are translated here. The body is Swift's little HTML page,
or a line of text where there is something particular to say.

Invariants: an error of ours (500) tells the client nothing but the transaction id; every 401 has a challenge.
"""

from __future__ import annotations

from collections.abc import Sequence
from html import escape
from urllib.parse import quote_from_bytes, unquote_to_bytes

from proxy.access.authorization import Refused
from proxy.http.message import BodyError, BodyTimeout, BodyTooLarge, ClientDisconnected, HeaderList, Refusal, Response
from proxy.identity.identity import BadCredentials, IdentityBusy, IdentityError
from proxy.identity.users import TooManyFailures
from proxy.store import model
from ringstead_common.messages import short_message
from storage_node.http_phrases import phrase_of

PAGES: dict[int, str] = {
    202: "It will be done.",
    301: "The resource has moved.",
    400: "The request is malformed.",
    401: "This request needs valid credentials.",
    403: "You may not do this.",
    404: "The resource was not found.",
    405: "This resource does not support the method.",
    406: "The resource is not available in a format that the Accept header allows.",
    408: "The server has waited too long for the rest of the request.",
    409: "The request conflicts with the resource's current state.",
    411: "The request needs a Content-Length header or chunked encoding.",
    412: "A precondition of the request does not hold.",
    413: "The body of the request is too large.",
    416: "The object has no bytes in the requested range.",
    422: "The request's body does not match its checksum.",
    499: "The client went away.",
    500: "The server had an internal error. Its log has the reason under this transaction ID.",
    503: "The server can't do this now. Try again.",
    507: "There is no room left to store this.",
}
"""What the page of a status says when nothing more particular is known."""

PLAIN = (b"Content-Type", b"text/plain; charset=UTF-8")
HTML = (b"Content-Type", b"text/html; charset=UTF-8")


class SwiftError(Exception):
    """A request that is answered with an error.

    A `message` becomes the text of the answer; without one the status' page does. `close` ends the connection.
    """

    def __init__(
        self, status: int, message: str = "", headers: Sequence[tuple[bytes, bytes]] = (), close: bool = False
    ) -> None:
        message = "\n".join(map(short_message, message.split("\n")))  # a manifest gets a line for each problem
        super().__init__(f"{status} {message}")
        self.status = status
        self.message = message
        self.headers = headers
        self.close = close


def reason(status: int) -> str:
    """The phrase of a status: "Not Found"."""
    return "Client Disconnect" if status == 499 else phrase_of(status)


def page(status: int) -> bytes:
    return f"<html><h1>{escape(reason(status))}</h1><p>{escape(PAGES.get(status, ''))}</p></html>".encode()


def error_response(error: SwiftError, path: bytes = b"") -> Response:
    """The answer to a request for `path` that failed."""
    headers: HeaderList = [*error.headers]
    if not any(name == b"Content-Type" for name, _ in headers):
        headers.insert(0, PLAIN if error.message else HTML)
    if error.status == 401 and not any(name == b"Www-Authenticate" for name, _ in headers):
        headers.append(challenge(path))
    body = error.message.rstrip().encode("utf-8", "replace") if error.message else page(error.status)
    return Refusal(error.status, log_reason(error), headers, body, close=error.close)


def response_to(error: Exception, path: bytes) -> Response:
    """The answer to a request for `path` that raised `error`. Raises it again if it is a defect of ours."""
    known = translated(error)
    if known is None:
        raise error
    if known is not error:
        known.__cause__ = error
    return error_response(known, path)


def log_reason(error: SwiftError) -> str:
    """Why a request was turned down, for our own log: it may say more than the answer does."""
    cause = error.__cause__ or error.__context__
    return error.message or (str(cause) if cause is not None else "") or PAGES.get(error.status, "")


def challenge(path: bytes) -> tuple[bytes, bytes]:
    """The WWW-Authenticate header that a 401 must have (RFC 9110, section 15.5.2).

    As in Swift (`Response.www_authenticate` in swift/common/swob.py), the realm is the account, percent-encoded.
    """
    account = unquote_to_bytes(path).removeprefix(b"/v1/").partition(b"/")[0] if path.startswith(b"/v1/") else b""
    realm = quote_from_bytes(account) or "unknown"
    return b"Www-Authenticate", f'Swift realm="{realm}"'.encode()


def translated(error: Exception) -> SwiftError | None:
    """The `SwiftError` that says what another error means; None for what should never have come this far."""
    match error:
        case SwiftError():
            return error
        case model.StoreError():
            return _from_store(error)
        case Refused():
            return SwiftError(401 if error.anonymous else 403, error.told)
        case BodyError():
            return _from_body(error)
        case BadCredentials():
            return SwiftError(401)
        case TooManyFailures():
            return SwiftError(429, str(error), ((b"Retry-After", b"%d" % error.retry_after_s),))
        case IdentityBusy():
            return SwiftError(503, str(error), ((b"Retry-After", b"1"),))
        case IdentityError():
            return None
        case _:
            return None


def _from_store(error: model.StoreError) -> SwiftError:
    match error:
        case model.AccountDeleted():
            return SwiftError(404, headers=((b"X-Account-Status", b"Deleted"),))
        case model.NoSuchAccount() | model.NoSuchContainer() | model.NoSuchObject():
            return SwiftError(404)
        case model.ObjectLocked() | model.EncryptionRefused():
            return SwiftError(403, str(error))
        case model.ContainerNotEmpty() | model.ContainerExists():
            return SwiftError(409, str(error))
        case model.PreconditionFailed():
            return SwiftError(412, str(error))
        case model.BadDigest():
            return SwiftError(422)
        case model.EntityTooLarge():
            return SwiftError(413, str(error), close=True)
        case model.QuotaExceeded():
            return SwiftError(413, "Upload exceeds policy quota." if error.of_policy else "Upload exceeds quota.")
        case model.NameInvalid():
            return SwiftError(400, str(error))
        case model.NoRoomToArchive():
            return SwiftError(507, str(error))
        case model.InsufficientStorage():
            return SwiftError(507)
        case model.Unavailable():
            return SwiftError(503, str(error), ((b"Retry-After", b"1"),))
        case model.SegmentMissing():
            return SwiftError(409, str(error))
        case _:
            return SwiftError(500)


def _from_body(error: BodyError) -> SwiftError:
    match error:
        case BodyTimeout():
            return SwiftError(408, close=True)
        case BodyTooLarge():
            return SwiftError(413, close=True)
        case ClientDisconnected():
            return SwiftError(499, close=True)
        case _:
            return SwiftError(400, str(error), close=True)
