"""`ringstead node maintenance on|off`: empty a node until it may lose power, and fill it again.

Problem: three parties take part: the list of nodes, the node's controller, and the scheduler. No transaction spans them, and
the command can be interrupted anywhere.

Idea: the command keeps no state. Each step tells one party the goal, which that party stores, and can be repeated. So either
command finishes or undoes whatever an earlier one began.

Invariants:
- A refusal changes nothing.
- The node is listed first and unlisted last, by a conditional write. Of two commands for different nodes, one is refused.
- `on` succeeds only if all nodes in maintenance may lose power together.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Collection
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from proxy.monitoring.health.names import listed
from proxy.store.store import ObjectStore
from ringstead.commands.access import run_command
from ringstead.commands.cloud.client import Controller
from ringstead.commands.groups import Group
from ringstead.commands.node.session import connected, survey, this_node
from ringstead.commands.options import json_option
from ringstead.commands.progress import Progress
from ringstead.errors import ClusterDown, RingsteadError
from ringstead.health.loss import may_stop
from ringstead.node.controllers.roles import ControllerState, ask_controller, list_controllers
from ringstead.node.maintenance import CONFIRM_S, POLL_S, Permission
from ringstead_common.waiting import pause, polls
from scheduler.requests.base import AnswerJson, Request
from scheduler.requests.hosts import BeginMaintenance, CheckMaintenance, EndMaintenance, ShowMaintenance
from scheduler.requests.tasks import WaitForTask

if TYPE_CHECKING:
    from scheduler.answers.as_json.hosts import MaintenanceEndJson
    from scheduler.answers.as_json.tasks import TaskJson

T = TypeVar("T")

DOUBT_S: Final = 15.0
"""How long the check waits for a yes. The node that was in maintenance before may have only just returned."""


@click.group(cls=Group)
def maintenance() -> None:
    """Empty a node for a reboot or repair, and fill it again."""


_node_argument = click.argument("name", metavar="[NODE]", required=False)
_timeout_option = click.option(
    "--timeout",
    "timeout_s",
    type=click.IntRange(1, 10**7),
    default=3600,
    show_default=True,
    metavar="SECONDS",
    help="Stop waiting after this long. Moves go on.",
)


@maintenance.command()
@_node_argument
@click.option(
    "--force",
    is_flag=True,
    help="Begin even if other nodes are down or in maintenance, or no controller can take over.",
)
@_timeout_option
@json_option
def on(name: str | None, force: bool, timeout_s: int, as_json: bool) -> None:
    """Empty a node, and wait until it may be switched off.

    Its servers, routers, load balancers and active controller move to other nodes. NODE is this one by default. If
    something cannot move, nothing is changed.
    """
    work = _Maintenance(name, timeout_s, force=force)
    if not work.was_on:
        work.check()
    work.set_listed(is_on=True)
    undo = f"`ringstead node maintenance off {work.member.name}`"
    try:
        work.hand_over()
        work.empty()
        work.wait(work.why_not_stop)
    except RingsteadError as error:
        raise RingsteadError(f"do not stop {work.member.name}: {error}. Repeat this command, or run {undo}") from None
    work.report(f"is in maintenance and may be switched off. Afterwards, run {undo}", is_on=True, as_json=as_json)


@maintenance.command()
@_node_argument
@click.option("--force", is_flag=True, help="Do not wait for the node, for example if it is lost for good.")
@_timeout_option
@json_option
def off(name: str | None, force: bool, timeout_s: int, as_json: bool) -> None:
    """Wait for a node, and bring its servers back. NODE is this one by default."""
    work = _Maintenance(name, timeout_s, force=force)
    if work.was_on and not force:
        work.wait(work.why_not_back)
    work.reopen()
    work.set_listed(is_on=False)
    work.refill()
    work.report("is out of maintenance" if work.was_on else "is not in maintenance", is_on=False, as_json=as_json)


class _Maintenance:
    """The steps for one node. They raise RingsteadError."""

    def __init__(self, name: str | None, timeout_s: float, *, force: bool) -> None:
        self._node = this_node()
        self._force = force
        self._first = survey(self._node)
        self.member = self._first.record.member(name or self._node.member.name)
        self.was_on = self.member.number in self._first.maintenance
        self._is_host = self.member.number in self._first.hosts
        self._controller = Controller(self._node.directory.path, None)
        self._deadline_s = time.monotonic() + timeout_s
        self._notes: list[str] = []

    def wait(self, obstacle: Callable[[], str]) -> None:
        """Wait until `obstacle` returns nothing. It is asked again during a failover."""
        progress = Progress()
        try:
            for _ in polls(self._deadline_s - time.monotonic(), POLL_S):
                try:
                    reason = obstacle()
                except ClusterDown as error:
                    reason = str(error)
                if not reason:
                    return
                progress.show(f"waiting: {reason}")
            raise RingsteadError(f"the time is up, and {reason}")
        finally:
            progress.clear()

    def report(self, text: str, *, is_on: bool, as_json: bool) -> None:
        if as_json:
            click.echo(json.dumps({"node": self.member.name, "maintenance": is_on, "notes": self._notes}))
        else:
            click.echo("\n".join([*(f"note: {note}" for note in self._notes), f"{self.member.name} {text}."]))

    def set_listed(self, *, is_on: bool) -> None:
        """Enter the node in the list of those in maintenance, or remove it."""

        def change(numbers: frozenset[int]) -> frozenset[int]:
            if is_on and self.member.number not in numbers:
                self._refuse(self._others_in(numbers))
            return numbers | {self.member.number} if is_on else numbers - {self.member.number}

        connected(self._node, lambda registry, _: registry.change_maintenance(change))

    # ------------------------------------------------------------------------------------------------------------------ on

    def check(self) -> None:
        """Refuse if the node could not be emptied, or could not stop then."""
        found = self._first
        self._refuse(self._others_in(found.maintenance))
        down = [one for one in found.record.members if one.number not in found.reports and one != self.member]
        self._refuse([f"{one.name} is down; start it, or add --force" for one in down if not self._force])
        self._refuse(self._ask(CheckMaintenance) if self._is_host else [])
        until_s = time.monotonic() + DOUBT_S

        def why_not() -> str:
            answer = self._may_stop({*found.maintenance, self.member.number}, "servers", "controller")
            if not (answer.may_stop or answer.is_catching_up) and time.monotonic() > until_s:
                self._refuse([answer.reason])
            return "" if answer.may_stop else answer.reason

        self.wait(why_not)
        if not self._force and not (answer := self._may_stop([self.member.number], "servers", "objects")).may_stop:
            self._refuse([f"{answer.reason}; run `ringstead controller failover automatic`, or add --force"])

    def _others_in(self, numbers: Collection[int]) -> list[str]:
        names = [one.name for one in self._first.record.members if one.number in numbers and not self._force]
        return [f"{name} is in maintenance; run `ringstead node maintenance off {name}` first" for name in names]

    def _refuse(self, obstacles: list[str]) -> None:
        if obstacles:
            why = ". Also, ".join(obstacles)
            raise RingsteadError(f"{self.member.name} cannot go into maintenance, and nothing was changed: {why}")

    def hand_over(self) -> None:
        """Let another controller take over.

        Call it before any server moves, because a change of controller interrupts migrations.
        """
        own, others = self._controllers()
        if own and own.failover == "automatic" and any(one.failover == "automatic" for one in others):
            self.wait(self._why_still_active)
        elif own and own.state == "active" and self._first.hosts and all(one.state != "active" for one in others):
            self._notes.append(f"no controller takes over by itself while {self.member.name} is off")

    def _why_still_active(self) -> str:
        self._listed()
        self._step_down()
        return "" if any(one.state == "active" for one in self._controllers()[1]) else "the controller is moving"

    def empty(self) -> None:
        """Move the host's servers, routers and load balancers."""
        task_id = 0

        def why_not() -> str:
            nonlocal task_id
            self._listed()
            task_id = task_id or self._ask(BeginMaintenance)
            task, host = self._task(task_id), self._ask(ShowMaintenance)
            if task["state"] == "failed":
                raise RingsteadError("; ".join(self._ask(CheckMaintenance)) or task["error"])
            if task["state"] == "open":
                return f"servers are moving away{_names(host['running'])}"
            if host["router_count"]:
                return f"routers and load balancers are moving away ({host['router_count']})"
            return ""

        if self._is_host:
            self.wait(why_not)

    def why_not_stop(self) -> str:
        """A yes counts only if it is repeated; see `ringstead.node.maintenance`."""
        ignored = ["controller"] if self._force else []
        for pause_s in (CONFIRM_S, 0.0):
            answer = self._may_stop(self._listed(), *ignored)
            if not answer.may_stop:
                return answer.reason
            pause(pause_s)
        return ""

    def _listed(self) -> frozenset[int]:
        numbers = connected(self._node, lambda registry, _: registry.read_hosts()).maintenance
        if self.member.number not in numbers:
            raise RingsteadError("another command has ended its maintenance")
        return numbers

    def _may_stop(self, numbers: Collection[int], *ignored: str) -> Permission:
        names = [one.name for one in self._first.record.members if one.number in numbers]
        ask = partial(may_stop, self._node.proxy(), nodes=names, power_off=True, ignored=ignored)
        return connected(self._node, lambda _, cluster: ask(ObjectStore(cluster)))

    # ----------------------------------------------------------------------------------------------------------------- off

    def why_not_back(self) -> str:
        """Empty once the node and its host work."""
        if self.member.number not in survey(self._node).reports:
            return f"{self.member.name} is down"
        own, _ = self._controllers()
        if own and own.state == "down":
            return f"the controller of {self.member.name} does not answer"
        return str(self._ask(ShowMaintenance)["problem"]) if self._is_host else ""

    def reopen(self) -> None:
        """Let the controller take over as early as any other, and the host take servers."""
        own, _ = self._controllers()
        if own and own.failover:
            self._step_down(undo=True)
        if self._is_host:
            self.wait(lambda: "" if self._ask(EndMaintenance)["is_settled"] else "a server is still moving away")

    def refill(self) -> None:
        """Wait for the servers that return. Those that cannot are noted, and the controller tries again later."""
        returns: MaintenanceEndJson | None = None

        def why_not() -> str:
            nonlocal returns
            if returns is None:
                returns = self._ask(EndMaintenance)
            task = self._task(returns["task_id"]) if returns["task_id"] else None
            if task and task["state"] == "open":
                return f"servers are moving back{_names(self._ask(ShowMaintenance)['away'])}"
            if returns["obstacles"]:
                self._notes += returns["obstacles"]
            elif task and task["error"]:
                self._notes.append(task["error"])
            return ""

        if self._is_host:
            self.wait(why_not)

    # --------------------------------------------------------------------------------------------------------- controllers

    def _controllers(self) -> tuple[ControllerState | None, list[ControllerState]]:
        """The node's own, and the others."""
        members, key_file = self._first.record.members, self._node.directory.key_file
        found = connected(self._node, lambda _, cluster: list_controllers(ObjectStore(cluster), members, key_file))
        own = next((one for one in found if one.node == self.member.name), None)
        return own, [one for one in found if one is not own]

    def _step_down(self, **arguments: bool) -> None:
        key_file = self._node.directory.key_file
        run_command(lambda: ask_controller(self.member, key_file, "controller.step_down", **arguments))

    def _ask(self, request: Callable[[str], Request[Any, AnswerJson[T]]]) -> T:
        """Send the controller a request about this node's host, and return the answer."""
        return self._controller.send(request(self.member.name))["answer"]

    def _task(self, task_id: int) -> TaskJson:
        """Return a task's state, after waiting half a second for its end."""
        return self._controller.send(WaitForTask(task_id=task_id, within_s=0.5))["task"]


def _names(servers: list[str]) -> str:
    return f": {listed(servers, 'and')}" if servers else ""


COMMANDS: Final = (maintenance,)
