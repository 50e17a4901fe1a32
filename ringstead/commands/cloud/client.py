"""How cloud commands reach a controller.

A command builds a request of `scheduler.requests`, and `Controller.send` sends it to the controller's socket.

A controller that is just starting is given a moment: `ringstead up` has the object store ready before it.

On a node, requests go through its agent to the active controller, and wait during a failover. If that controller fails
before it answers, only a request that reads, or that creates something under a chosen id, is sent again.
"""

from __future__ import annotations

import math
import sys
import time
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Literal, TypeVar, overload

import click

from old_imports import renamed_in
from ringstead.commands.cloud.following import follow_task
from ringstead.errors import ClusterDown, RingsteadError, UsageError
from ringstead.processes.control_client import LOST, ask, control_path, gateway_path
from ringstead.services.controller.request_json import OPERATION, encode_request
from ringstead_common.waiting import pause, polls
from scheduler.requests.base import Request
from scheduler.requests.tasks import WaitForTask

if TYPE_CHECKING:
    from scheduler.answers.as_json.tasks import AwaitedTaskJson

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
CONNECT_POLL_S: Final = 0.2
FAILOVER_POLL_S: Final = 0.5
ANSWER_TIMEOUT_S: Final = 90.0
PING_S: Final = 2.0
AGENT_PING_S: Final = 10.0
WAIT_STEP_S: Final = 2.0


class OldController(RingsteadError):
    """The package was upgraded, but the controller was not restarted yet."""


class Controller:
    """A client of the active controller. `data` and `config` are the options that say where its socket is."""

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
        message = encode_request(request)
        if typed:
            message["typed"] = True
        try:
            answer = self.ask(OPERATION, sent=request, **message)
        except OldController:
            old_message = None if typed else _old_message(request)
            if old_message is None:
                raise
            operation, arguments = old_message
            return self.ask(operation, **arguments)
        if not typed:
            return answer
        from ringstead.services.controller import wire

        return wire.decode_answer(request, answer["answer"])

    def ask(self, operation: str, *, sent: Request[Any] | None = None, **arguments: Any) -> dict[str, Any]:
        """Send an operation to the socket and return its answer. Raises RingsteadError with what the controller refuses.

        `sent` is the request that the arguments describe. It says whether they may be sent again.
        """
        answer = self._ask(operation, arguments, sent)
        if _lacks_operation(answer):
            raise OldController("the controller runs an earlier release that can't do this; restart it")
        if answer.get("unknown"):
            raise OldController(f"{answer['error']}: it runs an earlier release; restart it")
        if "error" in answer:
            error = UsageError if answer.get("code") == 2 else RingsteadError
            raise error(str(answer["error"]))
        return answer

    def _ask(self, operation: str, arguments: dict[str, Any], request: Request[Any] | None) -> dict[str, Any]:
        """Deliver a message, through this node's agent if there is one, and return the raw answer. Raises ClusterDown.

        Operations called `controller.*` are about this machine's own controller, so they never go through the agent.
        """
        if not operation.startswith("controller.") and self._gateway is not None:
            return _ask_active(self._gateway, operation, arguments, request)
        path = self._path or self._find()
        for _ in polls(CONNECT_TIMEOUT_S, CONNECT_POLL_S):
            try:
                return ask(path, operation, ANSWER_TIMEOUT_S, **arguments)
            except ClusterDown as error:
                failure = error
            if not self._is_starting(path):
                break
        raise ClusterDown(self._explain_silence(path, failure))

    @cached_property
    def _gateway(self) -> Path | None:
        """The socket of this node's agent, if it answers."""
        state_dir = self._data.absolute() if self._config is None else self._config.absolute().parent.parent
        path = gateway_path(state_dir / "run")
        if path.exists():
            with suppress(ClusterDown):
                ask(path, "ping", AGENT_PING_S)
                return path
        return None

    def _find(self) -> Path:
        """Return the path of this machine's controller socket, and remember it. Raises ClusterDown if it runs none."""
        usual = control_path(self._data.absolute() / "run", CONTROLLER)
        if self._config is None:
            with suppress(ClusterDown):  # reading the settings takes longer than most requests
                ask(usual, "ping", PING_S)
                self._path = usual
                return usual
        return self._find_by_settings()

    def _find_by_settings(self) -> Path:
        """Find the socket like `_find`, by reading the cluster's settings."""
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

    def _explain_silence(self, path: Path, error: ClusterDown) -> str:
        """Return why no controller answers: its last error message, if it has left one since it last ran well."""
        error_log = path.parent.parent / "logs" / f"{CONTROLLER}.err"
        try:
            lines = error_log.read_text(errors="replace").splitlines()
        except OSError:
            lines = []
        if lines and self._death_counts(path):
            return f"the controller does not start: {lines[-1].removeprefix('ringstead: ')}"
        return f"no controller answers; is the cluster running? (`ringstead up`): {error}"

    def _is_starting(self, path: Path) -> bool:
        """Return whether a supervisor is about to start a controller, so that its socket is worth waiting for."""
        return any(deaths < DEATHS_MAX for deaths in self._death_counts(path))

    def _death_counts(self, path: Path) -> list[int]:
        """Return how often each controller of this machine's supervisor has died, except those that are held down."""
        try:
            services = ask(path.parent / "supervisor.control", "status", 5.0).get("services", [])
        except ClusterDown:
            return []
        return [each["deaths"] for each in services if each["kind"] == CONTROLLER and each["state"] != "held"]

    def follow(self, task: int, *, quiet: bool) -> AwaitedTaskJson:
        """Wait for a task, showing its progress unless `quiet`, and return its last state.

        Raises RingsteadError if it has failed, or can't go on without an operator.
        """
        request = WaitForTask(task, WAIT_STEP_S)
        return follow_task(task, lambda: self.send(request)["task"], quiet=quiet)


def _lacks_operation(answer: dict[str, Any]) -> bool:
    """Return whether the socket does not know the operation. Earlier releases say that only in the error's text."""
    return str(answer.get("error")).startswith("no such operation")


def _old_message(request: Request[Any]) -> tuple[str, dict[str, Any]] | None:
    """Return the operation and arguments for a controller of an earlier release, or None if they can't say it all."""
    from ringstead.services.controller import wire
    from ringstead.services.controller.old_messages.writing import old_message

    try:
        return old_message(wire.decode_request(encode_request(request)))  # its fields may hold JSON
    except wire.BadMessage:
        return None


def _ask_active(
    gateway: Path, operation: str, arguments: dict[str, Any], request: Request[Any] | None
) -> dict[str, Any]:
    """Send a message through the agent to the active controller, and wait for one during a failover.

    A message whose answer was lost is sent again only if its `request` is repeatable. Raises ClusterDown.
    """
    is_read = request is not None and request.is_read
    is_repeatable = request is not None and request.is_repeatable
    may_have_run = False
    deadline_s = math.inf  # it counts from the first failure, which may itself take ANSWER_TIMEOUT_S
    while True:
        answer = _ask_agent(gateway, operation, arguments)
        if answer.get("lost") is True:
            may_have_run = may_have_run or not is_read
            may_retry = is_repeatable
        elif answer.get("unavailable") is True:
            may_retry = answer["may_come"]
        else:
            return answer
        if not may_retry or time.monotonic() > deadline_s:
            raise ClusterDown(LOST if may_have_run else answer["error"])
        if deadline_s == math.inf:
            deadline_s = time.monotonic() + FAILOVER_TIMEOUT_S
            if sys.stderr.isatty():
                click.echo("\r\x1b[Kwaiting for a controller ...", err=True)
        pause(FAILOVER_POLL_S)


def _ask_agent(gateway: Path, operation: str, arguments: dict[str, Any]) -> dict[str, Any]:
    """Send a message to the agent once. If the agent itself fails, return the answer that it gives for a controller."""
    try:
        return ask(gateway, operation, ANSWER_TIMEOUT_S, **arguments)
    except ClusterDown as error:
        if isinstance(error.__cause__, ConnectionRefusedError | FileNotFoundError):
            return {"error": "this node has stopped; use another one", "unavailable": True, "may_come": True}
        return {"error": LOST, "lost": True}
