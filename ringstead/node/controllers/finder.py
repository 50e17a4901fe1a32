"""Connecting to the active controller, wherever it runs (`ringstead.processes.relay`).

Idea: try the node that was active last, and soon afterwards all others at once; the first greeting wins. Other nodes are
reached at their agent's port, with its TLS and its proof of membership, so no further port has to be open.

Rejected: reading the lease (it needs the store, names a dead holder for a while, and PostgreSQL has none).
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Any, Final

import trio

from ringstead.errors import ClusterDown
from ringstead.node import protocol
from ringstead.node.controllers.assignment import Assignment, Peer
from ringstead.node.controllers.choice import AUTOMATIC
from ringstead.node.controllers.roles import ROLE_S_MAX, ask_local, local_role
from ringstead.one_machine.layout import DataDirectory
from ringstead.processes.relay import relay_path, splice
from ringstead.processes.sockets import reachable
from ringstead.settings.wire_tls import client_context
from ringstead_common.trio_waiting import polls

GREETING_S_MAX: Final = 4.0
HEAD_START_S: Final = 0.3
RETRY_S: Final = 0.5
SKIP_SILENT_S: Final = 10.0
_HERE: Final = Peer("this node", "", 0)


class NoController(ClusterDown):
    """No controller has greeted, so nothing was sent. `may_come`: one is starting, or will take over by itself."""

    def __init__(self, text: str, *, may_come: bool) -> None:
        super().__init__(text)
        self.may_come = may_come


class Finder:
    """Finds the active controller for one process of a node."""

    def __init__(self, directory: DataDirectory) -> None:
        self._directory = directory
        self._context = client_context(directory.key_file)
        self._request = {"do": "relay", "proof": protocol.member_proof(directory.key_file)}
        self._last = _HERE
        self._silent_until_s: dict[Peer, float] = {}

    def has_controllers(self) -> bool:
        """Whether any node is known to have one, active or not."""
        return bool(self._candidates())

    async def connect(self, wait_s: float = 0.0, *, skip_silent: bool = False) -> trio.abc.Stream:
        """A stream on which the controller has greeted. Raises NoController.

        `wait_s`: for one that may come. `skip_silent`: do not wait again for nodes that have just timed out.
        """
        async for _ in polls(wait_s, RETRY_S):
            try:
                return await self._search(trio.current_time() if skip_silent else math.inf)
            except NoController as error:
                if not error.may_come:
                    raise
                failure = error
        raise failure

    def _candidates(self) -> list[Peer]:
        """Return the controllers to try: the one that answered last, then this node's own, then the assigned ones."""
        here = [_HERE] if self._directory.config_file("controller").exists() else []
        return sorted([*here, *Assignment.read(self._directory.path).peers], key=lambda peer: peer != self._last)

    async def _search(self, now_s: float) -> trio.abc.Stream:
        refusals: dict[Peer, Mapping[str, Any]] = {peer: {"error": "does not answer"} for peer in self._candidates()}
        found: list[trio.abc.Stream] = []
        failed = trio.Event()

        async def attempt(peer: Peer) -> None:
            with trio.move_on_after(GREETING_S_MAX), suppress(*protocol.BROKEN):
                answer = await self._greeted(peer)
                self._silent_until_s.pop(peer, None)
                if isinstance(answer, trio.abc.Stream):
                    found.append(answer)
                    self._last = peer
                    nursery.cancel_scope.cancel()
                else:
                    refusals[peer] = answer
                failed.set()
                return
            if trio.current_time() - began_s > GREETING_S_MAX / 2:  # also "no route to host", which takes 3 s
                self._silent_until_s[peer] = trio.current_time() + SKIP_SILENT_S
            failed.set()

        began_s = trio.current_time()
        try:
            async with trio.open_nursery() as nursery:
                for peer in refusals:
                    if self._silent_until_s.get(peer, -math.inf) < now_s:
                        nursery.start_soon(attempt, peer)
                        with trio.move_on_at(began_s + HEAD_START_S):
                            await failed.wait()
            if found:
                return found.pop()
        finally:
            for stream in found:
                await trio.aclose_forcefully(stream)
        raise _no_controller(refusals)

    async def _greeted(self, peer: Peer) -> trio.abc.Stream | Mapping[str, Any]:
        """A stream, or that node's refusal. Raises one of `protocol.BROKEN`."""
        async with AsyncExitStack() as stack:
            stream: trio.abc.Stream | None
            if peer == _HERE:
                if (stream := await _open_local(self._directory.run_dir)) is None:
                    return await _refusal(self._directory.run_dir)
                stack.push_async_callback(trio.aclose_forcefully, stream)
            else:
                assert self._context is not None
                connection = await stack.enter_async_context(await trio.open_tcp_stream(peer.address, peer.port))
                stream = trio.SSLStream(connection, self._context, server_hostname=peer.address)
                await protocol.send(stream, self._request)
            if refusal := await protocol.receive(stream, protocol.REQUEST_BYTES_MAX):
                return refusal
            stack.pop_all()
            return stream


def _no_controller(refusals: Mapping[Peer, Mapping[str, Any]]) -> NoController:
    if not refusals:
        text = "this node runs no controller, and knows of none; `ringstead node list` shows where one runs"
        return NoController(f"{text}, and `ringstead controller failover automatic` starts some", may_come=False)
    reasons = ". ".join(f"On {peer.name}, it {refusals[peer]['error']}" for peer in sorted(refusals))
    may_come = any(refusal.get("may_come") for refusal in refusals.values())
    return NoController(f"no controller is active. {reasons}", may_come=may_come)


async def pass_to_controller(stream: trio.abc.Stream, socket_dir: Path) -> None:
    """The agent's end: join a member's connection to this machine's controller. Raises one of `protocol.BROKEN`."""
    if (controller := await _open_local(socket_dir)) is None:
        await protocol.send(stream, await _refusal(socket_dir))
        return
    async with controller:
        await splice(stream, controller)


async def _open_local(socket_dir: Path) -> trio.SocketStream | None:
    try:
        return await trio.open_unix_socket(reachable(relay_path(socket_dir)))
    except OSError:
        return None


async def _refusal(socket_dir: Path) -> Mapping[str, Any]:
    """Why this machine's controller takes no requests."""
    if role := await local_role(socket_dir):
        text = "is starting or stopping" if role["active"] else role["text"]
        return {"error": text, "may_come": role["active"] or role["failover"] == AUTOMATIC}
    with suppress(ClusterDown):
        for service in (await ask_local(socket_dir, "supervisor", "status", ROLE_S_MAX))["services"]:
            if service["kind"] == "controller" and service["state"] != "held":
                why = service["last_words"]
                return {"error": f"is starting again after: {why}" if why else "is starting", "may_come": True}
    return {"error": "is not running"}
