"""How the commands for servers and volumes reach a controller, wait for what takes long, and print.

A command builds a request of `scheduler.requests`, and `Controller.send` sends it to the controller's socket.

What takes long comes back as a task; with `--wait` the command stays and shows the progress: a line that is rewritten on
a terminal, a line a stage elsewhere. Whoever does not wait gets the task's number.

A controller that is just starting is given a moment: `ringstead up` has the object store ready before it.

On a node, requests go through its agent to the active controller, and wait during a failover. If that controller fails
before it answers, only a request that reads, or that creates something under a chosen id, is sent again.
"""

from __future__ import annotations

import base64
import json
import math
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property, wraps
from pathlib import Path
from typing import Any, Final, Literal, TypeVar, cast, overload

import click

from old_imports import renamed_in
from ringstead.commands.options import config_option, data_option, json_option
from ringstead.commands.sizes import LIMIT as LIMIT
from ringstead.commands.sizes import SIZE as SIZE
from ringstead.commands.sizes import BinarySize as BinarySize
from ringstead.errors import ClusterDown, RingsteadError, UsageError
from ringstead.processes.control_client import LOST, ask, control_path, gateway_path
from ringstead.services.controller.request_json import OPERATION, encode_request
from ringstead.settings.sizes import short_size_text
from scheduler.errors import RequestError
from scheduler.requests.base import Request
from scheduler.requests.tasks import WaitForTask

__getattr__ = renamed_in(__name__)

A = TypeVar("A")
F = TypeVar("F", bound=Callable[..., Any])

CONTROLLER: Final = "controller"
DEFAULT_PROJECT: Final = "default"
"""It repeats the controller's constant, because its modules take long to import."""
CONNECT_TIMEOUT_S: Final = 30.0
"""How long a controller that does not answer yet is waited for. After a crash it can take 20 s to get its lease."""
FAILOVER_TIMEOUT_S: Final = 60.0
"""The same on a node, while a controller starts or a standby is about to take over."""
DEATHS_MAX: Final = 4
"""One that has died so often is not waited for."""
ANSWER_TIMEOUT_S: Final = 90.0
PROJECTS_NAMED_MAX: Final = 5
PING_S: Final = 2.0
AGENT_PING_S: Final = 10.0
WAIT_STEP_S: Final = 2.0
REFUSALS_MAX: Final = 7
"""How often in a row a pool refuses what has to be done before nobody waits for it any longer: after half a minute."""


class OldController(RingsteadError):
    """The package was upgraded, but the controller was not restarted yet."""


class Controller:
    """The controller that a command speaks to."""

    def __init__(self, data: Path, config: Path | None) -> None:
        self._data = data
        self._config = config
        self._path: Path | None = None

    @overload
    def send(self, request: Request[Any]) -> dict[str, Any]: ...
    @overload
    def send(self, request: Request[A], *, typed: Literal[True]) -> A: ...
    def send(self, request: Request[A], *, typed: bool = False) -> dict[str, Any] | A:
        """The answer as the JSON that `--json` prints. Raises RingsteadError with what the controller refuses.

        With `typed`, it is the answer of `CloudService.ask`. Importing its types takes too long for a list command.
        """
        message = encode_request(request) | ({"typed": True} if typed else {})
        try:
            answer = self._checked(self._ask(OPERATION, message, request))
        except OldController:
            if typed or (old := _old_message(request)) is None:
                raise
            return self.ask(old[0], **old[1])
        if not typed:
            return answer
        from ringstead.services.controller import wire

        return wire.decode_answer(request, answer["answer"])

    def send_fields(self, request_class: str, **fields: Any) -> dict[str, Any]:
        """As `send`, by the name of the class."""
        from ringstead.services.controller import wire

        return self.send(wire.decode_request({"type": request_class, "fields": fields}))

    def call(self, request: Request[A]) -> A:
        """As `send` with `typed`."""
        return self.send(request, typed=True)

    def ask(self, operation: str, **arguments: Any) -> dict[str, Any]:
        """The answer to an operation of the socket. Raises RingsteadError with what the controller refuses."""
        return self._checked(self._ask(operation, arguments))

    @staticmethod
    def _checked(answer: dict[str, Any]) -> dict[str, Any]:
        if str(answer.get("error")).startswith("no such operation"):
            raise OldController("the controller runs an earlier release that can't do this; restart it")
        if answer.get("unknown"):
            raise OldController(f"{answer['error']}: it runs an earlier release; restart it")
        if "error" in answer:
            error = UsageError if answer.get("code") == 2 else RingsteadError
            raise error(str(answer["error"]))
        return answer

    def _ask(self, operation: str, arguments: dict[str, Any], request: Request[Any] | None = None) -> dict[str, Any]:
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
        progress = Progress()
        while True:
            state: dict[str, Any] = self.send(WaitForTask(task, WAIT_STEP_S))["task"]
            if not quiet:
                progress.show(_progress_line(state))
            if state["state"] != "open" or state.get("held") or state.get("refusals", 0) >= REFUSALS_MAX:
                break
        progress.clear()
        if state.get("held"):
            raise RingsteadError(f"task {task}, {task_title(state)}, is {state['error']}")
        if state["state"] == "open":
            raise RingsteadError(
                f"task {task}, {task_title(state)}, is not done: {state['error']}. "
                "It resumes automatically once that is fixed"
            )
        if state["state"] == "failed":
            raise RingsteadError(f"task {task}, {task_title(state)}, failed: {state['error'] or 'no reason was given'}")
        for notice in () if quiet else state.get("notices", ()):
            click.echo(f"note: {notice}", err=True)
        return state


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


class Progress:
    """One line on standard error that is rewritten on a terminal, and printed when it changes elsewhere."""

    def __init__(self) -> None:
        self.began = time.monotonic()
        self._shown = ""

    def show(self, line: str) -> None:
        """On a terminal, the seconds since the beginning follow the line."""
        if sys.stderr.isatty():
            click.echo(f"\r\x1b[K{line}  {time.monotonic() - self.began:.0f} s", nl=False, err=True)
        elif line != self._shown:
            click.echo(line, err=True)
        self._shown = line

    def clear(self) -> None:
        """Erase the line from a terminal."""
        if self._shown and sys.stderr.isatty():
            click.echo("\r\x1b[K", nl=False, err=True)


def _progress_line(task: dict[str, Any]) -> str:
    if task.get("held"):
        return f"{action_text(task)}: held"
    stage = stage_text(task)
    line = f"{action_text(task)}: {stage if task['state'] == 'open' else task['state']}"
    if task["state"] == "open":
        if 0 < task["progress"] < 1:
            line += f" {task['progress']:.0%}"
        if task["error"]:
            line += f" (retrying, attempt {task['attempt'] + 1}: {task['error']})"
    return line


# --------------------------------------------------------------------------------------------------------------- options


def cloud_command(function: F) -> F:
    """`--data`, `--config`, `--json` for a command on servers and what belongs to them."""

    @wraps(function)
    def command(*arguments: Any, **options: Any) -> Any:
        try:
            return function(*arguments, **options)
        except RequestError as error:  # a value that is refused while its request is built
            raise UsageError(str(error)) from None

    return data_option(config_option(json_option(cast(F, command))))


def wait_option(function: F) -> F:
    """`--wait`: until it is done."""
    return click.option("--wait/--no-wait", default=False, help="Wait until the task is done.")(function)


def project_option(function: F) -> F:
    """`--project NAME`."""
    return click.option(
        "--project", envvar="RINGSTEAD_PROJECT", metavar="NAME", help="The project.  [default, or $RINGSTEAD_PROJECT]"
    )(function)


def owner_option(function: F) -> F:
    """`--project NAME` for a request that needs a project. Operators are logged in to the service's default project."""
    return click.option(
        "--project",
        envvar="RINGSTEAD_PROJECT",
        metavar="NAME",
        callback=_owner,
        help="The project.  [default, or $RINGSTEAD_PROJECT]",
    )(function)


def _owner(_context: click.Context, _option: click.Parameter, project: str | None) -> str:
    return project or DEFAULT_PROJECT


def given(**options: Any) -> dict[str, Any]:
    """Options as fields of a request. Those that were left out are dropped, so that the request's defaults apply."""
    return {name: value for name, value in options.items() if value is not None}


def filled(**fields: Any) -> dict[str, Any]:
    """The fields that are not empty, as JSON values for `Controller.send_fields`. The class's defaults must be empty."""
    given = {name: value for name, value in fields.items() if value}
    return {name: base64.b64encode(v).decode() if isinstance(v, bytes) else v for name, v in given.items()}


def disk_size(size_bytes: int | None) -> int:
    """A size option as a request has it. There 0 means "not given", so a size of 0 is refused here. RequestError."""
    from scheduler.drivers.limits import check_disk_bytes

    return 0 if size_bytes is None else size_bytes or check_disk_bytes(0)


def storage_option(function: F) -> F:
    """`--storage local|shared|ring`."""
    return click.option(
        "--storage",
        type=click.Choice(["local", "shared", "ring"]),
        help="On one host, on a NAS or SAN, or as three copies on the ring.  [see `volume storage default`]",
    )(function)


def finish(
    controller: Controller,
    answer: dict[str, Any],
    noun: str,
    *,
    wait: bool,
    as_json: bool,
    again: Callable[[], dict[str, Any]] | None = None,
) -> None:
    """Print what became of a request: at once, or once its task is done, and then as the thing (`noun`) is by then.

    `again` asks for the thing anew where there is no request `ShowNOUN`.
    """
    task = answer.get("task")
    if "deletes" in answer:
        click.echo(answer["deletes"], err=True)
        if wait:
            state = controller.follow(int(answer["task"]), quiet=as_json)
            answer, task = {**answer, noun: {**answer[noun], "state": "deleted"}, "task": state}, None
    if wait and task is not None:
        state = controller.follow(int(task), quiet=as_json)
        anew = again() if again is not None else controller.send_fields(f"Show{noun.title()}", name=answer[noun]["id"])
        answer = {**answer, **anew, "task": state}
    if as_json:
        click.echo(json.dumps(answer))
        return
    thing = answer.get(noun) or {}
    name = thing.get("name", "")
    if wait or task is None:
        click.echo(f"{noun} {name}: {thing.get('state', 'done')}" if thing else "done")
    else:
        click.echo(f"{noun} {name}: task {task} is running; follow it with `ringstead task wait {task}`")


def say(answer: dict[str, Any], text: str, *, as_json: bool) -> None:
    """Print an answer: the whole to programs, a line to people."""
    click.echo(json.dumps(answer) if as_json else text)


def show_list(
    things: Sequence[dict[str, Any]],
    columns: Mapping[str, str | Callable[[dict[str, Any]], object]],
    *,
    right: Sequence[str] = (),
    as_json: bool,
    everywhere: Callable[[], Sequence[dict[str, Any]]] | None = None,
) -> None:
    """Print things as JSON or as a table. A column is the name of a field, or a function of the thing.

    `everywhere` lists the things of all projects, for the note below an empty table.
    """
    if as_json:
        click.echo(json.dumps(things))
        return
    rows = [[each[cell] if isinstance(cell, str) else cell(each) for cell in columns.values()] for each in things]
    table(list(columns), rows, right=right)
    if not things:
        _note_project(everywhere)


def _note_project(everywhere: Callable[[], Sequence[dict[str, Any]]] | None) -> None:
    """Name the projects that have entries. If they are unknown, only say that $RINGSTEAD_PROJECT narrowed the list."""
    ctx = click.get_current_context(silent=True)
    if ctx is None or not ctx.params.get("project"):
        return
    if everywhere is None and ctx.get_parameter_source("project") is not click.core.ParameterSource.ENVIRONMENT:
        return
    note = f"note: this list is for the project {ctx.params['project']}"
    if everywhere is not None:
        if not (others := sorted({each["project"] for each in everywhere()})):
            return
        note += f"; other projects have entries: {', '.join(others[:PROJECTS_NAMED_MAX])}"
        note += " and more" if len(others) > PROJECTS_NAMED_MAX else ""
    click.echo(f"{note}; --project '' lists all projects", err=True)


def action_text(task: Mapping[str, Any]) -> str:
    """What a task does. Controllers of version 0.3 send only its verb."""
    return str(task.get("action") or task["verb"])


def stage_text(task: Mapping[str, Any]) -> str:
    """What a task's stage does. Earlier controllers send only its name, which is "do" in a task of one step."""
    return str(task.get("stage_text") or ("working" if task["stage"] == "do" else task["stage"]))


def task_title(task: Mapping[str, Any]) -> str:
    """Such as "create server web"."""
    return f"{action_text(task)} {task.get('subject_name', '')}".rstrip()


def state_text(thing: dict[str, Any]) -> str:
    """A server's or volume's state, and what is being done to it."""
    if not thing["task"]:
        return str(thing["state"])
    return f"{thing['state']} ({action_text(thing['task'])}{', held' if thing['task'].get('held') else ''})"


def table(columns: Sequence[str], rows: Sequence[Sequence[object]], *, right: Sequence[str] = ()) -> None:
    """Print a table; columns named in `right` are numbers."""
    from ringstead.commands.output import print_table

    print_table(columns, rows, left=[column for column in columns if column not in right])


size_text = short_size_text
"""Its released name."""


def show_pairs(pairs: Sequence[tuple[str, object]]) -> None:
    """Print one thing: a line for each of its properties that says something."""
    width = max((len(label) for label, _ in pairs), default=0)
    for label, value in pairs:
        if value not in ("", None, [], {}):
            click.echo(f"{label:<{width}}  {value}")


def short(identifier: str) -> str:
    """An id's beginning, as good as the whole."""
    return identifier[:8]
