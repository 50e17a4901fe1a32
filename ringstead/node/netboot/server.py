"""What a boot server answers.

    plain HTTP   /boot.ipxe, /choice.ipxe, /BUILD/vmlinuz, /BUILD/initrd, /BUILD/installer.iso, /installer.iso
    TLS          POST /call, /objects/TICKET/NAME

Firmware and BMCs cannot verify the cluster's CA, so they get plain HTTP, and nothing secret. A BMC that demands HTTPS gets
the same files at the same port. A path names its build, so a machine that is booting never gets a mix of two. Files stream
from the store as they are sent.

Invariant: clients are not authenticated, so everything that they can cause is bounded.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote

import trio

from proxy.forwarding import host_of
from proxy.http.message import Refusal, Request, Response, ResponseStream, parse_query
from proxy.http.ranges import parse_ranges
from proxy.store.model import NoSuchContainer, NoSuchObject, StoreError
from ringstead.node.netboot import scripts
from ringstead.node.netboot.record import Netboot
from ringstead.node.netboot.stored import BootStore, has_valid_ticket
from ringstead.processes.control_client import Answer, gateway_path
from ringstead.processes.sockets import reachable
from ringstead_common.cluster_keys import ClusterKeys
from ringstead_common.trio_waiting import polls
from scheduler.formats.installer_protocol import CALL_BYTES_MAX

ISO: Final = "installer.iso"
PUBLIC_FILES: Final = ("vmlinuz", "initrd", ISO)
ASK_S_MAX: Final = 20.0
ASKS_MAX: Final = 16
"""At once. The gateway's other connections stay free for operators."""
RETRY_S: Final = 1.0
CLIENTS_MAX: Final = 4096
_MAC: Final = re.compile(r"[0-9a-f]{2}(-[0-9a-f]{2}){5}")
_UUID: Final = re.compile(r"[0-9a-f-]{36}")


class Served:
    """What the latest clients were given: bytes of the ISO by address, and scripts by MAC. It explains a silent machine."""

    def __init__(self) -> None:
        self._counts: dict[str, int] = {}

    def add(self, client: str, count: int) -> None:
        """Add to a client's count. Beyond CLIENTS_MAX, the client that was served longest ago is forgotten."""
        self._counts[client] = self._counts.pop(client, 0) + count
        if len(self._counts) > CLIENTS_MAX:
            del self._counts[next(iter(self._counts))]

    def total(self, clients: Iterable[str]) -> int:
        """Return the sum of what these clients were given."""
        return sum(self._counts.get(client, 0) for client in clients)


class BootServer:
    """The handlers of both ports. `options` gives `scripts.cluster_options` as they are now."""

    def __init__(
        self,
        store: BootStore,
        keys: ClusterKeys,
        socket_dir: Path,
        record: Callable[[], Netboot],
        options: Callable[[], str],
    ) -> None:
        self._store = store
        self._keys = keys
        self._gateway = gateway_path(socket_dir)
        self._record = record
        self._options = options
        self._asks = trio.Semaphore(ASKS_MAX)
        self.served = Served()

    async def plain(self, request: Request) -> Response:
        """Answer a request at the public port: an iPXE script, the kernel, the initrd, or the ISO for this cluster."""
        if request.method not in ("GET", "HEAD"):
            return Refusal(405, "use GET", [(b"Allow", b"GET, HEAD")])
        if request.path == b"/boot.ipxe":
            return _script(scripts.FIRST_SCRIPT)
        if request.path == b"/choice.ipxe":
            return await self._choose(request)
        build_id, _, name = request.path[1:].decode("latin-1").rpartition("/")
        build = self._record().build(build_id) if build_id else self._record().installer
        if build is None or name not in PUBLIC_FILES:
            return Refusal(404, "there is no such file")
        patch = build.manifest.iso_patch(self._options()) if name == ISO else None
        return await self._send(request, build.object_name(name), patch)

    async def secure(self, request: Request) -> Response:
        """Answer a request at the TLS port: an installer's call, or a download whose path has a valid ticket."""
        if (request.method, request.path) == ("POST", b"/call"):
            return await self._call(request)
        name = unquote(request.path.rpartition(b"/")[2].decode("latin-1"))
        has_ticket = has_valid_ticket(self._keys(), name, request.path)
        if request.method not in ("GET", "HEAD") or not has_ticket:
            return Refusal(404, "there is no such file")
        return await self._send(request, name)

    async def _choose(self, request: Request) -> Response:
        """Ask the controller what a machine should boot, and answer with the iPXE script for the installer or the disk."""
        query = parse_query(request.query)
        mac = query.get("mac", "").lower().replace(":", "-")
        uuid = query.get("uuid", "").lower()
        if not _MAC.fullmatch(mac):
            return Refusal(400, "`mac` must be a MAC address")
        fields = {"mac": mac.replace("-", ":"), "uuid": uuid if _UUID.fullmatch(uuid) else ""}
        self.served.add(fields["mac"], 1)
        answer: Answer = {}
        with trio.move_on_after(ASK_S_MAX):  # the machine asks only once, so it waits for a failover
            async for _ in polls(math.inf, RETRY_S):
                answer = await self._ask("ChooseBoot", fields)
                if not (answer.get("may_come") or answer.get("lost")):
                    break
        if answer.get("answer") and (build := self._record().installer):
            return _script(scripts.installer_script(build, self._options(), mac))
        reason = "nothing is to be installed" if "answer" in answer else "no controller answers"
        return _script(scripts.disk_script(reason))

    async def _call(self, request: Request) -> Response:
        """Pass an installer's call on to the controller, and answer with its reply."""
        body = bytearray()
        while piece := await request.body.read():
            body += piece
            if len(body) > CALL_BYTES_MAX:
                return Refusal(413, f"a call has at most {CALL_BYTES_MAX} bytes", close=True)
        answer = await self._ask("InstallerCall", {"call": body.decode(errors="replace")})
        if "answer" in answer:
            return Response(200, [(b"Content-Type", b"application/json")], answer["answer"].encode())
        if answer.get("code") == 2:
            return Refusal(400, answer["error"])
        return Refusal(503, "no controller takes the call now")

    async def _ask(self, request_class: str, fields: dict[str, Any]) -> Answer:
        """Send the active controller a request, and return its answer (`ringstead.services.controller.wire`), or {}."""
        message = {"do": "request", "type": request_class, "fields": fields, "typed": True}
        with trio.move_on_after(ASK_S_MAX), suppress(OSError, ValueError, trio.BrokenResourceError):
            async with self._asks, await trio.open_unix_socket(reachable(self._gateway)) as stream:
                await stream.send_all(json.dumps(message).encode() + b"\n")
                answer: Answer = json.loads(b"".join([piece async for piece in stream]))
                return answer
        return {}

    async def _send(self, request: Request, object_name: str, patch: tuple[int, bytes] | None = None) -> Response:
        """Answer with an object of the store, or with one range of it. Several ranges get all of it, as RFC 9110 allows.

        `patch` is an offset, and the bytes that replace the object's there.
        """
        headers = [(b"Content-Type", b"application/octet-stream"), (b"Accept-Ranges", b"bytes")]
        try:
            found = await self._store.open(object_name)
            size_bytes = found.info.size_bytes
            status = 200
            start = 0
            stop = size_bytes
            ranges = parse_ranges(request.headers.get(b"range", b""), size_bytes)
            if ranges == []:
                return Refusal(416, "the range is outside the file", [(b"Content-Range", b"bytes */%d" % size_bytes)])
            if ranges and len(ranges) == 1:
                status = 206
                start, stop = ranges[0]
                headers.append((b"Content-Range", b"bytes %d-%d/%d" % (start, stop - 1, size_bytes)))
            stream = found.stream(start, stop) if request.method == "HEAD" else await found.begin(start, stop)
        except (NoSuchObject, NoSuchContainer):
            return Refusal(404, "there is no such file")
        except StoreError:
            return Refusal(503, "the store cannot give the file now")
        if patch:
            count_served = partial(self.served.add, host_of(request.client))
            stream = Patched(stream, start, *patch, on_read=count_served)
        return Response(status, headers, stream, stop - start)


def _script(text: str) -> Response:
    """Return the response that carries an iPXE script."""
    return Response(200, [(b"Content-Type", b"text/plain"), (b"Cache-Control", b"no-store")], text.encode())


class Patched:
    """A file's bytes from `start` on, in which `patch` replaces those at `offset`. `on_read` hears each piece's size."""

    def __init__(
        self,
        stream: ResponseStream,
        start: int,
        offset: int,
        patch: bytes,
        on_read: Callable[[int], None] = lambda _: None,
    ) -> None:
        self._stream = stream
        self._ahead_bytes = offset - start
        self._patch = patch
        self._on_read = on_read

    async def read(self) -> bytes | memoryview:
        """Return the file's next piece, with the part of the patch that falls into it; empty at the end."""
        piece = await self._stream.read()
        at = self._ahead_bytes  # where the patch begins, counted from the start of this piece
        self._ahead_bytes -= len(piece)
        self._on_read(len(piece))
        start = max(at, 0)
        stop = min(at + len(self._patch), len(piece))
        if start >= stop:
            return piece
        return b"".join((piece[:start], self._patch[start - at : stop - at], piece[stop:]))

    async def aclose(self) -> None:
        await self._stream.aclose()
