"""Which services of this machine are there, but do not answer.

Problem: a process that is stopped or hangs keeps its pid and its sockets. The supervisor calls it ready, and the kernel goes
on giving it connections, which then wait for ever.

Idea: ask all control sockets at once. The event loop that serves clients also answers there, so any answer, even a refusal,
shows that it runs. A socket that nobody listens at belongs to a process that has ended, which the supervisor reports. The
supervisor also says which children a signal has stopped; that covers those without a control socket.

Rejected: heartbeats to the supervisor (they wake idle processes, and show a fault only some beats later).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import trio

from ringstead.errors import ClusterDown
from ringstead.processes.control import Answer, ask

PROBE_TIMEOUT_S: Final = 3.0
"""Far longer than a turn of a busy event loop, and short enough for a person who waits."""
SUPERVISOR: Final = "supervisor"


@dataclass(frozen=True)
class SilentService:
    """A process that exists and does not answer."""

    name: str
    pid: int = 0
    """0 where no supervisor knows it."""
    node: str = ""
    """The node that it runs on; empty for this machine."""


async def silent_services(socket_dir: Path, timeout_s: float = PROBE_TIMEOUT_S) -> list[SilentService]:
    """Return the processes with sockets in this folder that don't answer, by name. Takes `timeout_s` if there is one."""
    answers: dict[str, Answer | None] = {}
    paths = await trio.to_thread.run_sync(lambda: list(socket_dir.glob("*.control")))
    threads = trio.CapacityLimiter(len(paths) or 1)

    async def probe(path: Path) -> None:
        operation = "status" if path.stem == SUPERVISOR else "ping"
        answers[path.stem] = await trio.to_thread.run_sync(_answer, path, operation, timeout_s, limiter=threads)

    async with trio.open_nursery() as nursery:
        for path in paths:
            nursery.start_soon(probe, path)
    supervised: dict[str, Any] = {one["name"]: one for one in (answers.get(SUPERVISOR) or {}).get("services", [])}
    starting = {name for name, one in supervised.items() if one["state"] == "starting"}
    silent = {name for name, answer in answers.items() if answer is None} - starting
    silent |= {name for name, one in supervised.items() if one.get("suspended")}
    return [SilentService(name, supervised.get(name, {}).get("pid", 0)) for name in sorted(silent)]


def crashed_services(services: Iterable[Mapping[str, Any]]) -> list[str]:
    """The names of those in a supervisor's status that have died, and are not back yet."""
    return [one["name"] for one in services if one["state"] != "ready" and one["deaths"]]


def is_suspended(pid: int) -> bool:
    """Whether a signal such as SIGSTOP, or a debugger, has stopped this process."""
    try:
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b") ")[2][:1] in (b"T", b"t")
    except OSError:
        return False


def _answer(path: Path, operation: str, timeout_s: float) -> Answer | None:
    """Ask a control socket.

    Returns None if a process listens and says nothing, or has a full queue of connections; empty if none listens.
    """
    try:
        return ask(path, operation, timeout_s)
    except ClusterDown as error:
        return None if isinstance(error.__cause__, (TimeoutError, BlockingIOError)) else {}
