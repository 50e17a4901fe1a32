"""How cloud commands reach a controller.

A command builds a request of `scheduler.requests`, and `Controller.send` sends it to the controller's socket.

A controller that is just starting is given a moment: `ringstead up` has the object store ready before it.

On a node, requests go through its agent to the active controller, and wait during a failover. If that controller fails
before it answers, only a request that reads, or that creates something under a chosen id, is sent again.
"""

from __future__ import annotations

import math
import sys
import threading
import time
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Any, Final, Literal, TypeVar, overload

import click

from old_imports import renamed_in
from ringstead.commands.cloud.following import follow_task
from ringstead.errors import ClusterDown, RingsteadError, UsageError
from ringstead.processes.control_client import LOST, ask, control_path, gateway_path
from ringstead.services.controller.request_json import OPERATION, encode_request
from scheduler.requests.base import Request
from scheduler.requests.tasks import WaitForTask

__getattr__ = renamed_in(__name__)

A = TypeVar("A")
J = TypeVar("J")

CONTROLLER: Final = "controller"
CONNECT_TIMEOUT_S: Final = 30.0
"""How long a controller that does not answer yet is waited for. After a crash it can take 20 s to get its lease."""
FAILOVER_TIMEOUT_S: Final = 60.0
"""Like `CONNECT_TIMEOUT_S`, on a node, while a controller starts or a standby is about to take over."""
DEATHS_MAX: Final = 4
"""A controller that has died so often is not waited for."""
ANSWER_TIMEOUT_S: Final = 90.0
PING_S: Final = 2.0
AGENT_PING_S: Final = 10.0
WAIT_STEP_S: Final = 2.0


class OldController(RingsteadError):
    """The package was upgraded, but the controller was not restarted yet."""


class Controller:
    def __init__(self, data: Path, config: Path | None) -> None:
        self._data = data
        self._config = config
        self._path: Path | None = None

    @overload
    def send(self, request: Request[Any, J]) -> J: ...
    @overload
    def send(self, request: Request[A], *, typed: Literal[True]) -> A: ...
    def send(self, request: Request[Any], *, typed: bool = False) -> object:
        """Send a request and return its answer. Raises RingsteadError with what the controller refuses.

        The answer is the JSON that `--json` prints, typed by the `TypedDict` that the request's class names.

        With `typed`, it is the value that `CloudService.ask` returns. Importing its classes takes several times as long
        as a command's start, so that is for commands that are slow anyway or need the value's methods.
        """
        message = encode_request(request) | ({"typed": True} if typed else {})
        try:
            answer = self.ask(OPERATION, sent=request, **message)
        except OldController:
            if typed or (old := _old_message(request)) is None:
                raise
            return self.ask(old[0], **old[1])
        if not typed:
            return answer
        from ringstead.services.controller import wire

        return wire.decode_answer(request, answer["answer"])

    def ask(self, operation: str, *, sent: Request[Any] | None = None, **arguments: Any) -> dict[str, Any]:
        """The answer to an operation of the socket. Raises RingsteadError with what the controller refuses.

        `sent` is the request that the arguments describe. It says whether they may be sent again.
        """
        answer = self._ask(operation, arguments, sent)
        if str(answer.get("error")).startswith("no such operation"):
            raise OldController("the controller runs an earlier release that can't do this; restart it")
        if answer.get("unknown"):
            raise OldController(f"{answer['error']}: it runs an earlier release; restart it")
        if "error" in answer:
            error = UsageError if answer.get("code") == 2 else RingsteadError
            raise error(str(answer["error"]))
        return answer

    def _ask(self, operation: str, arguments: dict[str, Any], request: Request[Any] | None) -> dict[str, Any]:
        if not operation.startswith("controller.") and self._gateway is not None:
            return _ask_active(self._gateway, operation, arguments, request)
        path = self._path or self._find()
        deadline = time.monotonic() + CONNECT_TIMEOUT_S
        while True:
            try:
                return ask(path, operation, ANSWER_TIMEOUT_S, **arguments)
            except ClusterDown as error:
                if not self._may_come(path) or time.monotonic() > deadline:
                    raise ClusterDown(self._why_not(path, error)) from None
                threading.Event().wait(0.2)

    @cached_property
    def _gateway(self) -> Path | None:
        """The socket of this node's agent, if it answers."""
        state = self._data.absolute() if self._config is None else self._config.absolute().parent.parent
        if (path := gateway_path(state / "run")).exists():
            with suppress(ClusterDown):
                ask(path, "ping", AGENT_PING_S)
                return path
        return None

    def _find(self) -> Path:
        usual = control_path(self._data.absolute() / "run", CONTROLLER)
        if self._config is None:
            with suppress(ClusterDown):  # reading the settings takes longer than most requests
                ask(usual, "ping", PING_S)
                self._path = usual
                return usual
        return self._find_by_settings()

    def _find_by_settings(self) -> Path:
        from ringstead.commands.access import service_settings
        from ringstead.one_machine.layout import DataDirectory, load_shape

        if self._config is None and not load_shape(DataDirectory(self._data.absolute())).xen:
            if DataDirectory(self._data).member_file.exists():
                if self._gateway is None:
                    raise ClusterDown(
                        "this node runs no controller, and its agent does not answer; see `ringstead status`"
                    )
                raise ClusterDown("this node runs no controller; `ringstead node list` shows which ones do")
            raise ClusterDown("this cluster runs without a controller; `ringstead up --xen` runs one")
        settings = service_settings(self._data, self._config, CONTROLLER)
        self._path = control_path(settings.socket_dir, settings.title if settings.service == CONTROLLER else CONTROLLER)
        return self._path

    def _why_not(self, path: Path, error: ClusterDown) -> str:
        """Why no controller answers, in its own last words if it left any since it was last well."""
        try:
            lines = (path.parent.parent / "logs" / f"{CONTROLLER}.err").read_text(errors="replace").splitlines()
        except OSError:
            lines = []
        if lines and self._supervised(path):
            return f"the controller does not start: {lines[-1].removeprefix('ringstead: ')}"
        return f"no controller answers; is the cluster running? (`ringstead up`): {error}"

    def _may_come(self, path: Path) -> bool:
        """Whether a supervisor is about to start one: then its socket is worth waiting for."""
        return any(deaths < DEATHS_MAX for deaths in self._supervised(path))

    def _supervised(self, path: Path) -> list[int]:
        """How often each controller of this machine's supervisor has died; those that are held down are left out."""
        try:
            services = ask(path.parent / "supervisor.control", "status", 5.0).get("services", [])
        except ClusterDown:
            return []
        return [each["deaths"] for each in services if each["kind"] == CONTROLLER and each["state"] != "held"]

    def follow(self, task: int, *, quiet: bool) -> dict[str, Any]:
        """Wait for a task, showing how far it is; its last state. Raises RingsteadError if it failed, or if it cannot go on
        before somebody does something."""
        return follow_task(task, lambda: self.send(WaitForTask(task, WAIT_STEP_S))["task"], quiet=quiet)


def _old_message(request: Request[Any]) -> tuple[str, dict[str, Any]] | None:
    """The operation and arguments for a controller of an earlier release, if they can say all that the request says."""
    from ringstead.services.controller import wire
    from ringstead.services.controller.old_messages.writing import old_message

    try:
        return old_message(wire.decode_request(encode_request(request)))  # its fields may hold JSON
    except wire.BadMessage:
        return None


def _ask_active(
    gateway: Path, operation: str, arguments: dict[str, Any], request: Request[Any] | None
) -> dict[str, Any]:
    """Raises ClusterDown if no controller answers."""
    deadline_s, may_have_run = math.inf, False
    reads, is_repeatable = (request.is_read, request.is_repeatable) if request else (False, False)
    while True:
        try:
            answer = ask(gateway, operation, ANSWER_TIMEOUT_S, **arguments)
        except ClusterDown as error:
            answer = {"error": LOST, "lost": True}
            if isinstance(error.__cause__, ConnectionRefusedError | FileNotFoundError):
                answer = {"error": "this node has stopped; use another one", "unavailable": True, "may_come": True}
        is_lost = answer.get("lost") is True
        if not is_lost and answer.get("unavailable") is not True:
            return answer
        may_have_run |= is_lost and not reads
        if not (is_repeatable if is_lost else answer["may_come"]) or time.monotonic() > deadline_s:
            raise ClusterDown(LOST if may_have_run else answer["error"])
        if deadline_s == math.inf:
            deadline_s = time.monotonic() + FAILOVER_TIMEOUT_S
            if sys.stderr.isatty():
                click.echo("\r\x1b[Kwaiting for a controller ...", err=True)
        threading.Event().wait(0.5)
