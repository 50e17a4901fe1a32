"""Requests whose work may take longer than clients wait: the answer begins before the work is done.

Problem: copying 5 GiB, or deleting ten thousand objects, takes minutes. Clients give up after a minute without a byte, and
so do reverse proxies in front of us; then the client sends the request again, and the work is done twice.

Idea: the work runs beside the request. If it is done within `QUIET_S` its answer goes out as it is, with its own status and
headers. Otherwise the head goes out with 200, then white space every `QUIET_S`, which neither XML nor JSON minds, and in the
end the document. What goes wrong after that can only be told in the document, which is what S3's clients expect of these
operations, and Swift's of a bulk deletion. Only operations that answer with 200 and a document can do this: the 201 of
Swift's COPY says that there is a copy, and has its etag among the headers.

A Swift client can also ask for a heartbeat. Then the head goes out at once, with 202 (`answer_at_once`).

The work goes on when the client has left: who asks again finds it done, or under way.

Rejected: starting each such answer at once (an error would never have its status again), interim responses (HTTP/1.0 has
none, so that many a reverse proxy drops them).

Invariant: whatever the work raises reaches the client, as an error or as `failure` words it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

import trio

from proxy.http.message import HeaderList, Response
from proxy.store.model import Unavailable
from proxy.store.replicas.cluster import Cluster

QUIET_S: Final = 10.0
"""How long a client is left without a byte."""
SPACE: Final = b"\n"


class _Work:
    """Something that is done beside a request, and what became of it."""

    def __init__(self, work: Callable[[], Awaitable[Response]]) -> None:
        self._work = work
        self._outcome: Response | Exception = Unavailable("the server is about to stop; retry")
        self.done = trio.Event()

    async def run(self) -> None:
        """Do the work, and keep its result or error. Raises nothing but cancellation."""
        try:
            self._outcome = await self._work()
        except Exception as error:
            self._outcome = error
        finally:
            self.done.set()

    def response(self) -> Response:
        """The answer, once it is done. Raises what the work raised."""
        if isinstance(self._outcome, Exception):
            raise self._outcome
        return self._outcome


class _LateDocument:
    """A document whose beginning is sent before its content is known (a `ResponseStream`)."""

    def __init__(
        self,
        work: _Work,
        beginning: bytes,
        failure: Callable[[Exception], bytes],
        quiet_s: float,
        space: bytes = SPACE,
        separator: bytes = b"",
    ) -> None:
        self._space = space
        self._separator = separator
        self._work = work
        self._beginning = beginning
        self._failure = failure
        self._quiet_s = quiet_s
        self._begun = self._ended = False

    async def read(self) -> bytes:
        """The beginning, then white space now and then, then the rest; b"" at the end."""
        if self._ended:
            return b""
        if not self._begun:
            self._begun = True
            return self._beginning or self._space
        with trio.move_on_after(self._quiet_s):
            await self._work.done.wait()
        if not self._work.done.is_set():
            return self._space
        self._ended = True
        try:
            body = self._work.response().body
        except Exception as error:
            body = self._failure(error)
        assert isinstance(body, bytes)
        return self._separator + body.removeprefix(self._beginning)

    async def aclose(self) -> None:
        """The work goes on."""


async def answer_slowly(
    cluster: Cluster,
    work: Callable[[], Awaitable[Response]],
    headers: HeaderList,
    failure: Callable[[Exception], bytes],
    *,
    beginning: bytes = b"",
    quiet_s: float = QUIET_S,
    space: bytes = SPACE,
    separator: bytes = b"",
) -> Response:
    """The answer of `work`, or, where that takes too long, the beginning of a 200 with these headers.

    `beginning` is what the document has to begin with, before any white space (an XML declaration); `failure` makes a
    document of what was raised too late for a status. `separator` stands between the `space` and the rest of the document.
    Raises what the work raises until then.
    """
    if cluster.background is None:
        return await work()
    running = _Work(work)
    cluster.start_soon(running.run)
    with trio.move_on_after(quiet_s):
        await running.done.wait()
    if running.done.is_set():
        return running.response()
    return Response(200, headers, _LateDocument(running, beginning, failure, quiet_s, space, separator))


async def answer_at_once(
    cluster: Cluster,
    work: Callable[[], Awaitable[Response]],
    headers: HeaderList,
    failure: Callable[[Exception], bytes],
    *,
    quiet_s: float = QUIET_S,
    space: bytes = SPACE,
    separator: bytes = b"",
) -> Response:
    """202 with these headers; its body is white space until `work` has a document. The arguments are `answer_slowly`'s."""
    running = _Work(work)
    if cluster.background is None:
        await running.run()
    else:
        cluster.start_soon(running.run)
    return Response(202, headers, _LateDocument(running, b"", failure, quiet_s, space, separator))
