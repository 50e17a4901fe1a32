"""`ringstead stack`: applications that a template describes."""

from __future__ import annotations

import json
import re
import shlex
import sys
import uuid
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.cloud.options import combined, project_option
from ringstead.commands.cloud.printing import ColumnsOf, short, show_list, show_pairs
from ringstead.commands.cloud.resources import list_command
from ringstead.commands.cloud.session import Session, owner_command, pass_session
from ringstead.commands.cloud.stack.following import ALL_LEVELS, follow, reason_text, state_text
from ringstead.commands.cloud.stack.plans import print_plan
from ringstead.commands.cloud.when import when_text
from ringstead.commands.groups import Group
from ringstead.commands.output import safe_text
from ringstead.errors import RingsteadError
from scheduler.requests import stacks
from scheduler.requests.base import AnswerJson, Request
from scheduler.requests.stack_plans import PlanStack, PlanStackDeletion

if TYPE_CHECKING:
    from scheduler.answers.as_json.stacks import OutputJson, PlanJson, StackEventJson, StackJson, StackResourceJson

    PlanRequest = Request[Any, AnswerJson[PlanJson]]
    StackRequest = Request[Any, AnswerJson[StackJson]]

_name = click.argument("name")
_yes = click.option("--yes", "-y", is_flag=True, help="Don't ask.")
_force = click.option("--force", is_flag=True, help="Go on although the plan has found problems.")
_wait = click.option("--wait/--no-wait", default=True, help="Follow it to its end.  [default: wait]")
_source_options = combined(
    _name,
    click.argument("file", type=click.Path(path_type=Path)),
    click.option(
        "--environment",
        "-e",
        "environments",
        multiple=True,
        type=click.Path(path_type=Path),
        metavar="FILE",
        help="A file with parameters and type mappings. A later one overrides an earlier one.",
    ),
    click.option("--parameter", "-p", "parameters", multiple=True, metavar="NAME=VALUE", help="Set a parameter."),
    click.option("--existing", is_flag=True, help="Keep the stack's other parameters and environments."),
    click.option("--converge", is_flag=True, help="Also undo changes that were made outside the stack."),
)


@click.group(cls=Group)
def stack() -> None:
    """Stacks: servers, networks, volumes and more, described in one template."""


def _plan_request(
    name: str,
    project: str,
    file: Path,
    environments: tuple[Path, ...],
    parameters: tuple[str, ...],
    existing: bool,
    converge: bool,
) -> PlanStack:
    """Read a template with its environments and parameters, and return the request for its plan."""
    from ringstead.commands.cloud.stack.files import read_source

    return PlanStack(name, project, read_source(file, environments, parameters), patch=existing, converge=converge)


@stack.command()
@_source_options
@owner_command
def plan(session: Session, **options: Any) -> None:
    """Show what applying the template FILE would do, and why.

    It also checks quotas, room, networks and what the pools can enforce, and exits with 1 if it finds a problem.
    """
    found = _plan_of(session, _plan_request(**options))
    if session.as_json:
        click.echo(json.dumps(found))
    else:
        print_plan(found)
    if found["problems"]:
        raise RingsteadError("this plan would fail")


@stack.command()
@_source_options
@click.option(
    "--destroy-data",
    multiple=True,
    metavar="RESOURCE",
    help="Agree to lose the data of this volume or bucket. --yes does not do that.",
)
@click.option("--rollback/--no-rollback", default=True, help="Undo it if it fails.  [default: rollback]")
@click.option("--timeout", type=click.IntRange(1), metavar="MINUTES", help="Fail after so long.  [default: 60]")
@combined(_force, _yes, _wait, owner_command)
def apply(
    session: Session,
    destroy_data: tuple[str, ...],
    rollback: bool,
    timeout: int | None,
    force: bool,
    yes: bool,
    **options: Any,
) -> None:
    """Create or update a stack from the template FILE. It shows the plan, and asks first."""
    asked = _plan_request(**options)
    found = _shown_plan(session, asked, force)
    at_risk = [each["path"] for each in found["resources"] if each["data_at_risk"]]
    if lacking := [path for path in at_risk if not stacks.has_consent(path, destroy_data)]:
        flags = safe_text(" ".join(f"--destroy-data {shlex.quote(path)}" for path in lacking))
        raise RingsteadError(f"nothing was changed, because this plan destroys data; to agree, add {flags}")
    _confirm("Apply this plan?", yes)
    settings: dict[str, Any] = {"rolls_back": rollback}
    if timeout:
        settings["timeout_s"] = timeout * 60.0
    request: StackRequest
    if found["stack_id"]:
        settings |= {"patch": asked.patch, "converge": asked.converge, "revision": found["revision"]}
        request = stacks.UpdateStack(
            found["stack_id"], asked.project, asked.source, destroy_data=tuple(at_risk), **settings
        )
    else:
        request = stacks.CreateStack(asked.name, asked.project, asked.source, id=str(uuid.uuid4()), **settings)
    _run(session, request, with_outputs=True)


@stack.command()
@combined(_name, _force, _yes, _wait, owner_command)
def delete(session: Session, name: str, project: str, force: bool, yes: bool) -> None:
    """Delete a stack with its resources, also its volumes. It shows the plan, and asks first."""
    found = _shown_plan(session, PlanStackDeletion(name, project), force)
    _confirm(f"Delete stack {name}?", yes)
    if not yes:  # the question may have been open for long
        current = session.send(stacks.FindStack(found["stack_id"], project))["answer"]
        if current["revision"] != found["revision"]:
            raise RingsteadError(f"nothing was deleted, because stack {name} has changed since this plan; try again")
    _run(session, stacks.DeleteStack(found["stack_id"], project))


def _plan_of(session: Session, request: PlanRequest) -> PlanJson:
    """Ask for a plan. If the template has several mistakes, each is printed on a line of its own."""
    try:
        return session.send(request)["answer"]
    except RingsteadError as error:
        mistakes = str(error).split("\n")
        if len(mistakes) == 1:
            raise
        for mistake in mistakes:
            click.echo(safe_text(mistake), err=True)
        raise type(error)("nothing was changed; correct the mistakes above") from None


def _shown_plan(session: Session, request: PlanRequest, force: bool) -> PlanJson:
    """Ask for a plan, print it and return it. Raises RingsteadError if it has problems, unless `force`."""
    found = _plan_of(session, request)
    print_plan(found, err=session.as_json)
    if found["problems"] and not force:
        raise RingsteadError("nothing was changed; solve the problems, or try anyway with --force")
    return found


def _confirm(question: str, yes: bool) -> None:
    """Raise RingsteadError unless `yes` is set, or the user agrees at a terminal."""
    if not yes and not (sys.stdin.isatty() and click.confirm(question, err=True)):
        raise RingsteadError("nothing was changed; --yes approves the plan")


def _run(session: Session, request: StackRequest, *, with_outputs: bool = False) -> None:
    """Start an operation on a stack, follow it with `--wait`, and print the stack's state.

    With `with_outputs`, the outputs follow if the operation was followed to its end.
    """
    found = session.send(request)["answer"]
    details = None
    if session.wait and found["status"] == "IN_PROGRESS":
        found = follow(session, found)
        if with_outputs:
            details = session.send(stacks.ShowStack(found["id"], found["project"]))["answer"]
    session.say(details or {"stack": found}, f"stack {found['name']}: {state_text(found)}")
    if details and not session.as_json:
        _print_outputs(details["outputs"])


def _action(verb: str, request: Callable[[str, str], StackRequest], help_text: str) -> None:
    """Add a command that runs one operation on the stack NAME."""

    @stack.command(name=verb, help=help_text)
    @combined(_name, _wait, owner_command)
    def command(session: Session, name: str, project: str) -> None:
        _run(session, request(name, project))


_action(
    "check",
    stacks.CheckStack,
    "Find changes made outside a stack.\n\nIt exits with 1 if there are any. The next `stack apply` undoes them.",
)
_action("suspend", stacks.SuspendStack, "Suspend a stack's servers, alarms and scaling.")
_action("resume", stacks.ResumeStack, "Resume a suspended stack.")


@stack.command()
@click.option("--rollback/--no-rollback", default=True, help="Undo what it has done.  [default: rollback]")
@combined(_name, _wait, owner_command)
def cancel(session: Session, name: str, project: str, rollback: bool) -> None:
    """Stop a stack's operation.

    With --no-rollback, its running steps finish. A second such command stops them too.
    """
    _run(session, stacks.CancelStack(name, project, rollback))


_COLUMNS: ColumnsOf[StackJson] = {
    "NAME": lambda each: each["name"],
    "PROJECT": lambda each: each["project"],
    "STATE": state_text,
    "CHANGED": lambda each: when_text(each["updated_s"] or each["created_s"]),
}
list_ = list_command(
    stack,
    stacks.ListStacks,
    "List stacks.",
    lambda answer: answer["answer"],
    _COLUMNS,
)


@stack.command()
@combined(_name, project_option, pass_session)
def show(session: Session, name: str, project: str | None) -> None:
    """Show a stack with its parameters, outputs and resources."""
    details = session.send(stacks.ShowStack(name, project or ""))["answer"]
    found = details["stack"]
    resources = session.send(stacks.ListStackResources(found["id"], found["project"], ALL_LEVELS))["answer"]
    if session.as_json:
        click.echo(json.dumps({**details, "resources": resources}))
        return
    pairs = {
        "name": found["name"].strip(),
        "id": found["id"],
        "project": found["project"].strip(),
        "description": found["description"].strip(),
        "state": state_text(found),
        "reason": reason_text(found),
        "changed": f"{when_text(found['updated_s'] or found['created_s'])} by {found['user']}",
        "tags": ", ".join(found["tags"]),
    }
    show_pairs([(key, safe_text(value)) for key, value in pairs.items()])
    own_parameters = {key: value for key, value in details["parameters"].items() if not key.startswith("OS::")}
    _print_values("Parameters", own_parameters)
    _print_outputs(details["outputs"])
    click.echo()
    _print_resources(resources)


def _print_resources(resources: list[StackResourceJson]) -> None:
    """Print the table of a stack's resources, and below it why the innermost have failed and why others are kept."""
    resources = sorted(resources, key=lambda each: each["path"].split("/"))
    columns: ColumnsOf[StackResourceJson] = {
        "RESOURCE": lambda each: each["path"],
        "TYPE": lambda each: each["type"],
        "STATE": state_text,
        "ID": _shown_id,
    }
    show_list(resources, columns, as_json=False)
    failed = [each for each in resources if each["status"] == "FAILED"]
    parents = {each["path"].rpartition("/")[0] for each in failed}
    for each in failed:
        if each["path"] not in parents:
            click.echo(safe_text(f"{each['path']}: {reason_text(each)}", "red"))
    for each in resources:
        if each.get("is_kept") and each["status"] == "COMPLETE":
            click.echo(safe_text(f"{each['path']}: {each['reason']}", "yellow"))


def _shown_id(resource: StackResourceJson) -> str:
    """Return a resource's id for the table. A UUID is cut as in other lists, and a bucket's name stays whole."""
    identifier = resource["physical_id"]
    return short(identifier) if re.fullmatch(r"[0-9a-f]{8}-[0-9a-f-]{27}", identifier) else identifier


def _print_outputs(outputs: list[OutputJson]) -> None:
    values = {each["key"]: f"error: {each['error']}" if each["error"] else each["value"] for each in outputs}
    _print_values("Outputs", values)


def _print_values(heading: str, values: Mapping[str, object]) -> None:
    """Print names and values under a heading, if there are any. Empty strings and other types are written as JSON."""
    if values:
        click.echo(f"\n{heading}:")
    pairs = []
    for key, value in values.items():
        text = value if value and isinstance(value, str) else json.dumps(value, ensure_ascii=False)
        pairs.append((safe_text(f"  {key}"), safe_text(text)))
    show_pairs(pairs)


@stack.command()
@click.option(
    "--limit", type=click.IntRange(0, 100_000), default=100, help="The newest so many; 0 for all.  [default: 100]"
)
@combined(_name, project_option, pass_session)
def events(session: Session, name: str, project: str | None, limit: int) -> None:
    """List what has happened to a stack, oldest first."""
    request = stacks.ListStackEvents(name, project or "", nested_depth=ALL_LEVELS, limit=limit, newest_first=True)
    newest_first = session.send(request)["answer"]
    found = [each for each in reversed(newest_first) if each["path"] or not each["ancestors"]]
    columns: ColumnsOf[StackEventJson] = {
        "TIME": lambda each: when_text(each["time_s"]),
        "RESOURCE": lambda each: each["path"] or "(stack)",
        "STATE": state_text,
        "REASON": reason_text,
    }
    show_list(found, columns, as_json=session.as_json)
