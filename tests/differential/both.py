"""Sends each request to Swift and to Ringstead, and notes where the answers differ."""

from __future__ import annotations

import itertools
from collections.abc import Collection, Mapping
from functools import cached_property

from proxy.identity.users import User
from tests.differential.comparison import Comparison
from tests.differential.differences import is_documented
from tests.differential.exchange import Answer, exchange
from tests.differential.our_swift import OurSwift
from tests.differential.real_swift import PASSWORD, RealSwift

HOST = "swift.test"
STAMP = b"12345678"


class Servers:
    """The two servers, and their users."""

    request_count = 0
    """Of the whole test run."""

    def __init__(self, swift: RealSwift, ours: OurSwift) -> None:
        self.swift = swift
        self.ours = ours
        self.tokens: dict[str, tuple[str, str]] = {}
        """By PROJECT:NAME: Swift's and ours."""
        self._numbers = itertools.count()
        self.log_in(User("ops", "root", admin=True, stamp=STAMP))

    def new_project(self) -> str:
        """A project that no test has used, with its user `owner`."""
        project = f"p{next(self._numbers)}"
        self.log_in(User(project, "owner", stamp=STAMP))
        return project

    def log_in(self, user: User) -> None:
        """Make a user on our side, and get tokens for it and for Swift's user of that name."""
        self.ours.add_user(user)
        name = f"{user.project}:{user.name}"
        headers = [(b"Host", HOST.encode()), (b"X-Auth-User", name.encode()), (b"X-Auth-Key", PASSWORD.encode())]
        theirs = exchange(self.swift.port, "GET", b"/auth/v1.0", headers, b"").headers["x-auth-token"]
        self.tokens[name] = theirs, self.ours.identity.issue_token(user)[0]


class Both:
    """What one test has: `owner` with an account and a container `c`, `other` with an account, and `root`."""

    def __init__(self, servers: Servers) -> None:
        self.servers = servers
        self.project = servers.new_project()
        self.account = f"AUTH_{self.project}"
        self.problems: list[str] = []
        self.sent: list[str] = []
        self.answers: tuple[Answer, Answer]
        """Swift's last answer, and ours."""
        self._comparison = Comparison()
        self.ask("PUT", "c", status=201)

    @cached_property
    def other_project(self) -> str:
        return self.servers.new_project()

    @property
    def other_account(self) -> str:
        return f"AUTH_{self.other_project}"

    def tokens(self, by: str) -> tuple[str, str]:
        """Swift's token and ours, of `owner`, `guest`, `other`, `root` or PROJECT:NAME."""
        if by == "guest":
            by = f"{self.project}:guest"
            if by not in self.servers.tokens:
                self.servers.log_in(User(self.project, "guest", guest=True, stamp=STAMP))
        if by in ("owner", "other"):
            by = f"{self.project if by == 'owner' else self.other_project}:owner"
        return self.servers.tokens["ops:root" if by == "root" else by]

    def ask(
        self,
        method: str,
        path: str | bytes,
        body: bytes | str | None = None,
        headers: Mapping[str, str | bytes | tuple[str, str] | None] | None = None,
        *,
        by: str | None = "owner",
        chunked: bool = False,
        status: int | None = None,
        differs: str = "",
        ignore: Collection[str] = (),
        **named: str | bytes | tuple[str, str] | None,
    ) -> Answer:
        """Send one request to both servers, and return Swift's answer. README.md explains the arguments."""
        target = _bytes(path)
        if not target.startswith(b"/"):
            target = b"/v1/%b%b%b" % (self.account.encode(), b"/" if target[:1] not in b"?" else b"", target)
        data = _bytes(body or b"")
        given: dict[str, str | bytes | tuple[str, str] | None] = {"host": HOST}
        if by is not None:
            given["x-auth-token"] = self.tokens(by)
        if chunked:
            given["transfer-encoding"] = "chunked"
            data = (b"%x\r\n%b\r\n" % (len(data), data) if data else b"") + b"0\r\n\r\n"
        elif body is not None or method == "PUT":
            given["content-length"] = str(len(data))
        extra = {name.replace("_", "-"): value for name, value in named.items()} | dict(headers or {})
        given |= {name.lower(): value for name, value in extra.items()}

        def lines(side: int) -> list[tuple[bytes, bytes]]:
            values = {name: value[side] if isinstance(value, tuple) else value for name, value in given.items()}
            return [(name.encode(), _bytes(value)) for name, value in values.items() if value is not None]

        translated = self._comparison.translated
        theirs = exchange(self.servers.swift.port, method, target, lines(0), data)
        our_lines = [(name, translated(value)) for name, value in lines(1)]
        ours = exchange(self.servers.ours.port, method, translated(target), our_lines, data)
        self.answers = theirs, ours
        Servers.request_count += 1
        self.sent.append(f"{method} {target[:200]!r} by {by} {str(extra)[:300]} {data[:150]!r} -> {theirs.status}")
        self._note(method, status, differs, ignore)
        return theirs

    def put(self, path: str, body: bytes | str = b"data", **arguments: object) -> Answer:
        """Store an object; it must work."""
        return self.ask("PUT", path, body, status=201, **arguments)

    def _note(self, method: str, status: int | None, differs: str, ignore: Collection[str]) -> None:
        theirs, ours = self.answers
        assert not differs or is_documented(differs), f"docs/reference/swift.md has no row that begins with {differs!r}"
        found = self._comparison.differences(method, theirs, ours, ignore)
        if differs and not ignore:
            found = [] if found else [f"the answers are the same, though {differs!r} says otherwise"]
        if ours.status == 500:
            found.append("we answer 500")
        if status is not None and theirs.status != status:
            found.append(f"the test expects {status} of Swift, which says {theirs.body[:300]!r}")
        if found:
            self.problems.append("\n    ".join((f"#{len(self.sent)} {self.sent[-1]}", *found)))


def _bytes(text: str | bytes) -> bytes:
    return text.encode() if isinstance(text, str) else text
