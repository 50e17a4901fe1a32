"""Requests to a Redfish service (DMTF DSP0266): TLS, the login, ETags, errors and tasks.

Each request logs in by HTTP Basic, because BMCs have few sessions and a controller that dies would leave one behind.

Invariants:
- The password goes only to the host that the operator named, after its certificate was checked.
- An error has the BMC's own reason, as one printable line.
- Every wait ends.
"""

from __future__ import annotations

import hashlib
import json
import math
import socket
import ssl
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from http.client import HTTPException
from typing import Any, Final
from urllib.parse import urlsplit

import trio
from urllib3 import make_headers
from urllib3.connection import HTTPSConnection
from urllib3.exceptions import HTTPError, SSLError

from ringstead_common.control_characters import remove_unprintable
from ringstead_common.messages import short
from ringstead_common.tls import client_context, unchecked_context
from ringstead_common.trio_waiting import polls
from scheduler.bmc.login import PATH, BmcError, BmcLogin, BmcRefusal

Page = dict[str, Any]
Condition = Callable[[], Awaitable[bool]]

TIMEOUT_S: Final = 20.0
POLL_S: Final = 1.0
ANSWER_BYTES_MAX: Final = 1 << 20
MEMBERS_MAX: Final = 64
_REASON_CHARACTERS_MAX: Final = 240
_REDIRECTS: Final = (301, 302, 307, 308)
_NOT_OFFERED: Final = (404, 405, 501)
_PRECONDITIONS: Final = (412, 428)
_BUSY: Final = (429, 503)
_IN_SELF_TEST: Final = b"UnableToModifyDuringSystemPOST"
"""HPE's iLO says so with status 400, until the firmware has started."""
_FAILED_STATES: Final = ("Exception", "Killed", "Cancelled")
_OLDER_CIPHERS: Final = "ECDHE+AES:RSA+AESGCM:RSA+AES:!aNULL:!eNULL"
"""With RSA key exchange, and without DHE, for which older BMCs have keys that OpenSSL finds too short."""


class RequestRefused(BmcRefusal):
    """The service has accepted the login, but not this form of the request. `body` is its whole answer."""

    def __init__(self, message: str, status: int = 0, body: bytes = b"") -> None:
        super().__init__(message)
        self.status = status
        self._body = body.lower()

    def mentions(self, *names: str) -> bool:
        """Tell whether the answer has one of these words, in any case and in any field: services differ in that."""
        return any(name.lower().encode() in self._body for name in names)


@dataclass(frozen=True, slots=True)
class Accepted:
    """A change that was not refused. `remark` is what the service has said, after a colon, or is empty."""

    remark: str = ""
    has_ended: bool = True


@dataclass(frozen=True, slots=True)
class _Answer:
    request: str
    status: int
    location: str
    etag: str
    data: bytes

    def json(self) -> Page | None:
        """Return the body as a JSON object; None if it is anything else."""
        try:
            page = json.loads(self.data)
        except (ValueError, RecursionError):
            return None
        return page if isinstance(page, dict) else None

    def reason(self) -> str:
        """Return the messages of an error or a task on one line, after a colon; empty if there are none."""
        page = self.json() or {}
        error = part(page, "error")
        details = error.get("@Message.ExtendedInfo") or page.get("@Message.ExtendedInfo") or page.get("Messages")
        if not isinstance(details, list):
            details = [details]
        messages = [part(each) for each in details]
        grave = [each for each in messages if each.get("Severity") != "OK"] or messages
        texts = [each.get("Message") or each.get("MessageId") for each in grave]  # iLO gives only the id
        distinct = dict.fromkeys(str(text) for text in texts if text)
        said = " ".join(distinct) or str(error.get("message") or "")
        line = remove_unprintable(" ".join(said.split())).rstrip(".")
        return f": {short(line, _REASON_CHARACTERS_MAX)}" if line else ""


class Service:
    """A client of one BMC's Redfish service. All methods raise BmcError."""

    def __init__(self, login: BmcLogin) -> None:
        self.address = login.address
        self._login = login
        self._needs_older_ciphers = False

    async def get(self, path: str) -> Page:
        """Fetch the resource at `path`, with its ETag under `@odata.etag`."""
        return self._page(await self._request("GET", path))

    async def members(self, page: Page, collection: str) -> list[str]:
        """List the paths in a collection that the page links to; none if the BMC does not offer it."""
        if not part(page, collection):
            return []
        answer = await self._request("GET", self.path(page[collection]))
        if answer.status in _NOT_OFFERED:
            return []
        return self.paths(self._page(answer).get("Members"))

    def paths(self, links: object) -> list[str]:
        """Return the paths in a list of links, at most MEMBERS_MAX; none if it is no list."""
        if not isinstance(links, list):
            return []
        return [self.path(link) for link in links[:MEMBERS_MAX]]

    def path(self, holder: object, key: str = "@odata.id") -> str:
        """Return the path that a JSON object has under `key`. Raises BmcError unless it is below /redfish/v1/."""
        path = part(holder).get(key)
        if not isinstance(path, str) or not PATH.fullmatch(path):
            raise BmcError(f"{self.address} gives no usable {key!r}; is it a Redfish service?")
        return path

    async def post(self, action: Page, body: Page, wait_s: float, is_done: Condition | None = None) -> Accepted:
        """Invoke an action, and wait up to `wait_s` for its task, or until `is_done`."""
        answer = await self._request("POST", self.path(action, "target"), body, timeout_s=max(wait_s, TIMEOUT_S))
        return await self._follow(answer, wait_s, is_done)

    async def patch(
        self, path: str, page: Page, changes: Page, wait_s: float, is_done: Condition | None = None
    ) -> Accepted:
        """Change the page that was read from `path`, and wait as `post` does.

        Some services demand the page's ETag. Of those, some refuse the weak one that they gave.
        """
        etag = page.get("@odata.etag")
        if not (isinstance(etag, str) and etag.isascii() and etag.isprintable()):
            etag = ""
        for each in dict.fromkeys((etag, etag.removeprefix("W/"), "*")):
            answer = await self._request("PATCH", path, changes, each, max(wait_s, TIMEOUT_S))
            if answer.status not in _PRECONDITIONS:
                break
        return await self._follow(answer, wait_s, is_done)

    async def _follow(self, answer: _Answer, wait_s: float, is_done: Condition | None) -> Accepted:
        """Check the answer to a change. If it has status 202, wait up to `wait_s` for its task, or until `is_done`.

        See "Asynchronous operations" in the specification.
        """
        self._check(answer)
        page = answer.json() or {}
        named = (answer.location, page.get("@odata.id"))
        task = next((each for each in named if isinstance(each, str) and PATH.fullmatch(each)), "")
        if answer.status != 202 or not task:
            return Accepted(answer.reason())
        why = f": its task has not ended within {wait_s:g} s"
        with trio.move_on_after(wait_s):
            async for _ in polls(math.inf, POLL_S):
                try:
                    seen = await self._request("GET", task)
                    if is_done is not None and _is_ambiguous(seen):
                        why = f": its task answers with status {seen.status}{seen.reason()}"
                    elif ended := self._task_end(answer.request, seen):
                        return ended
                except BmcRefusal:
                    raise
                except BmcError:  # many are slow to answer while they work
                    pass
                with suppress(BmcError):
                    if is_done is not None and await is_done():
                        return Accepted()
        return Accepted(why, has_ended=False)

    def _task_end(self, request: str, answer: _Answer) -> Accepted | None:
        """Return how a task has ended, by the answer to a look at it; None while it runs.

        The answer may also be from the task's monitor, which ends by giving the request's own answer. Raises RequestRefused
        if the task has failed.
        """
        task = answer.json() or {}
        state = task.get("TaskState")
        if answer.status in (401, 403, 404, 410) and not state:  # it is gone, or not for this user to see
            return Accepted()
        if answer.status in _BUSY:
            return None
        has_ended_badly = state == "Completed" and task.get("TaskStatus") == "Critical"
        if state in _FAILED_STATES or has_ended_badly or answer.status >= 400:
            message = f"{self.address} has accepted {request}, but its task failed{answer.reason()}"
            raise RequestRefused(message, answer.status, answer.data)
        is_running = state != "Completed" if state else answer.status == 202
        return None if is_running else Accepted(answer.reason())

    def _page(self, answer: _Answer) -> Page:
        """Check an answer, and return its JSON, with the header ETag under `@odata.etag`."""
        self._check(answer)
        page = answer.json()
        if page is None:
            raise BmcError(f"{self.address} does not answer with JSON; is it a Redfish service?")
        if answer.etag:
            page["@odata.etag"] = answer.etag
        return page

    def _check(self, answer: _Answer) -> None:
        """Raise unless the status is 2xx: BmcRefusal for the login, BmcError if the BMC is busy, or else RequestRefused."""
        if 200 <= answer.status < 300:
            return
        at = self.address
        user = self._login.user
        reason = answer.reason()
        if answer.status in (401, 403) and b"PasswordChangeRequired" in answer.data:
            raise BmcRefusal(f"{at} wants a new password for {user}{reason}; change it on the BMC's web page")
        if answer.status == 403 and reason:
            raise BmcRefusal(f"{at} does not allow {answer.request} for the user {user}{reason}")
        if answer.status in (401, 403):
            raise BmcRefusal(f"{at} refuses the user {user}{reason}; check its password and its rights")
        message = f"{at} answers {answer.request} with status {answer.status}{reason}"
        if answer.status in _BUSY or _IN_SELF_TEST in answer.data:
            raise BmcError(f"{message}; try again later")
        raise RequestRefused(message, answer.status, answer.data)

    async def _request(
        self, method: str, path: str, body: Page | None = None, etag: str = "", timeout_s: float = TIMEOUT_S
    ) -> _Answer:
        """Send a request from a thread, follow one redirect on the same BMC, and return the answer whatever its status."""
        exchange = partial(self._exchange, method, body=body, etag=etag, timeout_s=timeout_s)
        with trio.move_on_after(timeout_s):
            answer = await trio.to_thread.run_sync(exchange, path, abandon_on_cancel=True)
            if answer.status in _REDIRECTS and PATH.fullmatch(answer.location):  # some add a final slash
                return await trio.to_thread.run_sync(exchange, answer.location, abandon_on_cancel=True)
            return answer
        raise BmcError(f"{self.address} does not answer")

    def _exchange(self, method: str, path: str, *, body: Page | None, etag: str, timeout_s: float) -> _Answer:
        """Send one request on a new connection, and read its answer. This blocks."""
        login = self._login
        headers = make_headers(basic_auth=f"{login.user}:{login.password}", basic_auth_encoding="utf-8")
        headers |= {"Accept": "application/json", "Content-Type": "application/json", "OData-Version": "4.0"}
        if etag:
            headers["If-Match"] = etag
        try:
            with closing(self._connect()) as connection:
                connection.timeout = timeout_s
                data = None if body is None else json.dumps(body).encode()
                connection.request(method, path, data, headers, preload_content=False)
                with closing(connection.getresponse()) as got:
                    return _Answer(
                        request=f"{method} {path}",
                        status=got.status,
                        location=urlsplit(got.headers.get("Location", "")).path,
                        etag=got.headers.get("ETag", ""),
                        data=got.read(ANSWER_BYTES_MAX),
                    )
        except (OSError, ValueError, HTTPError, HTTPException) as error:
            cause = error.__cause__ or error
            raise BmcError(f"{self.address} does not answer: {getattr(cause, 'strerror', '') or cause}") from error

    def _connect(self) -> HTTPSConnection:
        """Connect, and check the certificate. Older ciphers are offered only to a BMC that has refused Python's."""
        at = self.address
        pin = self._login.fingerprint or None
        is_older = self._needs_older_ciphers
        context = self._context(self._login.verify)
        connection = HTTPSConnection(at.host, at.port, timeout=TIMEOUT_S, ssl_context=context, assert_fingerprint=pin)
        try:
            connection.connect()
        except (ssl.SSLCertVerificationError, SSLError) as error:
            connection.close()
            raise BmcError(self._untrusted_text()) from error
        except (ssl.SSLError, ConnectionResetError) as error:
            connection.close()
            self._needs_older_ciphers = not is_older
            if not is_older:
                return self._connect()
            why = getattr(error, "reason", None) or error.strerror
            if why == "WRONG_VERSION_NUMBER":
                raise BmcError(f"{at} speaks no TLS at this port; Redfish is mostly at 443") from error
            raise BmcError(
                f"{at} agrees on no cipher of TLS 1.2 or later ({why}); check its port, update its firmware, "
                "or use ipmi://"
            ) from error
        return connection

    def _context(self, verify: str) -> ssl.SSLContext:
        """Make the TLS context for a value of `BmcLogin.verify`. For a pin it checks nothing; the connection does."""
        kind, _, ca_file = verify.partition(":")
        if kind in ("pin", "off"):
            context = unchecked_context()
        else:
            try:
                context = client_context(ca_file=ca_file)
            except OSError as error:
                raise BmcError(f"the controller cannot read certificates from {ca_file}: {error.strerror}") from error
        if self._needs_older_ciphers:
            context.set_ciphers(_OLDER_CIPHERS)
        return context

    def _untrusted_text(self) -> str:
        """Make the message for an untrusted certificate. It connects once more, without a check, to show the fingerprint."""
        at = self.address
        try:
            with (
                socket.create_connection((at.host, at.port), TIMEOUT_S) as plain,
                self._context("off").wrap_socket(plain, server_hostname=at.host) as secured,
            ):
                shown = secured.getpeercert(binary_form=True) or b""
        except OSError:
            return f"{at} does not complete a TLS handshake"
        return (
            f"the certificate of {at} is not trusted; give its authority with --ca-file, or compare its SHA-256 with the "
            f"BMC's own and give --fingerprint {hashlib.sha256(shown).hexdigest()}"
        )


async def comes_true(condition: Condition, wait_s: float) -> bool:
    """Poll a condition for up to `wait_s`, and tell whether it came to hold. A slow BMC's answer still counts."""
    async for _ in polls(wait_s, POLL_S):
        if await condition():
            return True
    return False


async def pause() -> None:
    """Give a BMC a moment to end what it is doing."""
    await trio.sleep(3 * POLL_S)


def part(page: object, *keys: str) -> Page:
    """Return the JSON object that is nested in `page` under these keys; an empty one if there is none."""
    for key in keys:
        page = page.get(key) if isinstance(page, dict) else None
    return page if isinstance(page, dict) else {}


def allowed(holder: Page, name: str, *values: str) -> str:
    """Choose the first value that the service allows for a property; the very first if it lists none of them."""
    listed = holder.get(f"{name}@Redfish.AllowableValues")
    if isinstance(listed, list):
        for value in values:
            if value in listed:
                return value
    return values[0]


def _is_ambiguous(answer: _Answer) -> bool:
    """Tell whether an error may be that of the look at a task, and not that of the task."""
    is_error = answer.status == 405 or answer.status >= 500
    return is_error and "TaskState" not in (answer.json() or {})
