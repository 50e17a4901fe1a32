"""The control sockets: what a running process says of itself, and what it can be told.

Problem: `ringstead status` wants the updater's backlog and the supervisor's children, tests and operators want to stop one
service and start it again, and none of this belongs on a port that the network reaches.

Idea: each process listens at a Unix socket in the cluster's `run` folder, for its owner only. One connection carries one
request and one answer, each a line of JSON. The request names an operation; the process gives a function for each.

An operation that refuses raises `Refused`, whose text is what the operator reads. Every socket answers `ping`.

Invariants: whatever is sent, the process answers with a line or closes; a client waits no longer than it said.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any, Final, TypeAlias

import trio

from old_imports import renamed_in
from ringstead.processes.control_client import ANSWER_BYTES_MAX as ANSWER_BYTES_MAX
from ringstead.processes.control_client import Answer as Answer
from ringstead.processes.control_client import ask as ask
from ringstead.processes.control_client import control_path as control_path
from ringstead.processes.sockets import listen

__getattr__ = renamed_in(__name__)

REQUEST_BYTES_MAX: Final = 32 * 1024**2
"""The largest request has a stack's 8 MiB of files, which grow when JSON escapes them."""
REQUEST_TIMEOUT_S: Final = 10.0
CONNECTIONS_MAX: Final = 64
ACCEPT_PAUSE_S: Final = 1.0

Operation: TypeAlias = Callable[[Mapping[str, Any]], Awaitable[Answer]]


class Refused(Exception):
    """The operator's: what was asked makes no sense, or cannot be done now. The message says why, and what to do."""


def _log() -> Any:
    import structlog  # commands only ask, and would pay 0.1 s for it

    return structlog.get_logger("ringstead.control")


async def serve_control(
    path: Path,
    operations: Mapping[str, Operation],
    otherwise: Operation | None = None,
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Answer at `path` until cancelled. `otherwise` answers what is none of the operations."""
    operations = {"ping": _ping, **operations}
    listener = trio.socket.from_stdlib_socket(listen(f"unix:{path}"))
    limit = trio.CapacityLimiter(CONNECTIONS_MAX)
    with listener:
        task_status.started()
        async with trio.open_nursery() as nursery:
            while True:
                try:
                    connection, _ = await listener.accept()
                except OSError as error:  # out of descriptors or memory, which passes
                    _log().warning("accepting control connections pauses", error=str(error))
                    await trio.sleep(ACCEPT_PAUSE_S)
                    continue
                nursery.start_soon(_serve_one, trio.SocketStream(connection), operations, otherwise, limit)


async def _ping(_: Mapping[str, Any]) -> Answer:
    return {}


async def _serve_one(
    stream: trio.SocketStream,
    operations: Mapping[str, Operation],
    otherwise: Operation | None,
    limit: trio.CapacityLimiter,
) -> None:
    async with stream, limit:
        try:
            with trio.fail_after(REQUEST_TIMEOUT_S):
                line = await _receive_line(stream, REQUEST_BYTES_MAX)
            answer = await answer_line(line, operations, otherwise)
            with trio.fail_after(REQUEST_TIMEOUT_S):
                await stream.send_all(json.dumps(answer).encode() + b"\n")
        except (trio.BrokenResourceError, trio.TooSlowError, ValueError) as error:
            _log().debug("control connection broke", error=str(error))


async def answer_line(line: bytes, operations: Mapping[str, Operation], otherwise: Operation | None) -> Answer:
    """Carry out one request. Every failure becomes an answer."""
    try:
        request = json.loads(line)
    except ValueError:
        return {"error": "not JSON"}
    operation = operations.get(str(request.get("do", "")), otherwise) if isinstance(request, dict) else None
    if operation is None:
        return {"error": f"no such operation; there are {', '.join(sorted(operations))}"}
    try:
        return await operation(request)
    except Refused as error:
        return {"error": str(error)}
    except (KeyError, TypeError, ValueError) as error:
        return {"error": f"bad request: {error!r}"}
    except Exception as error:  # a defect in one operation is no reason for the process to end
        _log().exception("an operation failed unexpectedly", operation=request.get("do"))
        return {"error": f"a defect: {type(error).__name__}: {error}"}


async def _receive_line(stream: trio.SocketStream, bytes_max: int) -> bytes:
    received = bytearray()
    while not received.endswith(b"\n"):
        piece = await stream.receive_some()
        received += piece
        if not piece:
            break
        if len(received) > bytes_max:
            raise ValueError("the request is too long")
    return bytes(received)
