"""One side of an import, spoken to in Swift's API: tokens, retries and listings.

A token is renewed when the server refuses it, once for all threads. Every read asks for the newest replica (X-Newest).
A listing ends only with an empty page: Swift may give short ones.
"""

from __future__ import annotations

import json
import re
import threading
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple
from urllib.parse import quote, unquote, urlencode

from ringstead.commands.imports.endpoints import Retries
from ringstead.commands.imports.swift.connection import Answer, Connections, Readable, SwiftFailure
from ringstead.commands.imports.swift.login import Login, Session
from ringstead_common.messages import short

PAGE_ROWS: Final = 1000
_THROTTLED: Final = (429, 498, 529)
"""498 is the answer of Swift's middleware ratelimit, 529 that of its limit for storage servers."""
_THROTTLED_S_MAX: Final = 300
_MESSAGE_LETTERS_MAX: Final = 300
Fields = Mapping[str, str]


class Place(NamedTuple):
    """An account, a container or an object."""

    account: str
    container: str = ""
    name: str = ""

    def __str__(self) -> str:
        return "/".join(filter(None, self))

    def at(self, name: str) -> Place:
        """An object of this container."""
        return self._replace(name=name)


class Server:
    """The old cluster or Ringstead. Threads may share it."""

    def __init__(self, login: Login, connections: Connections, retries: Retries) -> None:
        """Log in, without retries: a wrong address should show at once. Raises SwiftFailure."""
        self.name = connections.server
        self.login = login
        self.retries = retries
        self._connections = connections
        self._lock = threading.Lock()
        self._session = login.session(connections)
        self.url, _, account = self._session.storage_url.rpartition("/")
        self.account = unquote(account)
        """The user's own."""

    def once(
        self,
        method: str,
        place: Place,
        query: Fields | None = None,
        headers: Fields | None = None,
        body: bytes | Readable | None = None,
        *,
        or_missing: bool = False,
    ) -> Answer:
        """One attempt; `or_missing`: 404 is an answer too. Raises SwiftFailure."""
        url = f"{self.url}/{quote(str(place), errors='surrogateescape')}"
        url += f"?{urlencode(query, quote_via=quote)}" if query else ""
        sent = {"User-Agent": "ringstead-import", **(headers or {})}
        if method in ("GET", "HEAD"):
            sent["X-Newest"] = "true"
        session = self._session
        answer = self._connections.send(method, url, {**sent, "X-Auth-Token": session.token}, body)
        if answer.status == 401:
            answer.close()
            session = self._renewed(session)
            if not isinstance(body, bytes | None):
                raise SwiftFailure(self.name, "401", "the token was refused", status=401, again=True)
            answer = self._connections.send(method, url, {**sent, "X-Auth-Token": session.token}, body)
        if answer.status >= 300 and not (or_missing and answer.status == 404):
            raise self._refusal(answer)
        return answer

    def ask(self, method: str, place: Place, query: Fields | None = None, headers: Fields | None = None) -> None:
        """A change without a body, with retries. Raises SwiftFailure, Stopped."""
        self.retries.call(lambda: self.once(method, place, query, headers).document())

    def head(self, place: Place, query: Fields | None = None, headers: Fields | None = None) -> Fields | None:
        """The headers, with retries; None for 404. Raises SwiftFailure, Stopped."""
        with self.retries.call(lambda: self.once("HEAD", place, query, headers, or_missing=True)) as answer:
            return None if answer.status == 404 else answer.headers

    def listing(self, place: Place, *, versions: bool = False) -> Iterator[list[dict[str, Any]]]:
        """The pages of an account or a container; none where there is no such thing. Raises SwiftFailure, Stopped."""
        query = {"format": "json", "limit": str(PAGE_ROWS)} | ({"versions": ""} if versions else {})
        while page := self.retries.call(partial(self._page, place, query)):
            last = page[-1]
            position = {"marker": last["name"]} | ({"version_marker": last["version_id"]} if versions else {})
            if position.items() <= query.items():
                raise SwiftFailure(self.name, "", f"the listing of {place} does not advance")
            query |= position
            yield page

    def policies(self) -> list[dict[str, Any]]:
        """The storage policies in /info; none where the operator has turned that off."""
        url = f"{self.url.rpartition('/')[0]}/info"
        document = self.retries.call(lambda: self._connections.send("GET", url, {}).document())
        with suppress(ValueError, KeyError, TypeError):
            return [{**policy, "name": str(policy["name"])} for policy in json.loads(document)["swift"]["policies"]]
        return []

    def _page(self, place: Place, query: Fields) -> list[dict[str, Any]]:
        answer = self.once("GET", place, query, or_missing="marker" not in query)
        document = answer.document()
        if answer.status in (204, 404):
            return []
        needed = ("name", "version_id") if "versions" in query else ("name",)
        with suppress(ValueError, KeyError, TypeError):
            rows = json.loads(document)
            if isinstance(rows, list) and all(isinstance(row[field], str) for row in rows for field in needed):
                return rows
        raise SwiftFailure(self.name, "", f"the listing of {place} is not Swift's JSON", again=True)

    def _renewed(self, refused: Session) -> Session:
        with self._lock:
            if self._session is refused:
                self._session = self.login.session(self._connections)
            return self._session

    def _refusal(self, answer: Answer) -> SwiftFailure:
        status, text = answer.status, ""
        with answer, suppress(SwiftFailure):
            text = answer.read(4096).decode(errors="replace")
        text = short(" ".join(re.sub(r"<[^>]*>", " ", text.replace("</h1>", ":")).split()), _MESSAGE_LETTERS_MAX)
        again = status in (408, 499, *_THROTTLED) or (status >= 500 and status != 501)
        failure = SwiftFailure(self.name, str(status), text.rstrip(".") or "refused", status=status, again=again)
        if status in _THROTTLED:
            wait = answer.headers.get("retry-after", "")[:9]
            failure.throttled_s = min(int(wait), _THROTTLED_S_MAX) if wait.isdecimal() else 0
        return failure
