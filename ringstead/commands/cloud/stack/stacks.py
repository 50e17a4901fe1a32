"""`ringstead stack`: applications that a template describes."""

from __future__ import annotations

import json
import re
import shlex
import sys
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from ringstead.commands.cloud.options import combined, project_option
from ringstead.commands.cloud.printing import short, show_list, show_pairs
from ringstead.commands.cloud.resources import Fields, list_command
from ringstead.commands.cloud.session import Session, owner_command, pass_session
from ringstead.commands.cloud.stack.following import ALL_LEVELS, follow, reason_text, state_text
from ringstead.commands.cloud.stack.plans import print_plan
from ringstead.commands.cloud.when import when_text
from ringstead.commands.groups import Group
from ringstead.commands.output import safe_text
from ringstead.errors import RingsteadError
from scheduler.requests import stacks
from scheduler.requests.base import Request
from scheduler.requests.stack_plans import PlanStack, PlanStackDeletion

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
    settings: Fields = {"rolls_back": rollback} | ({"timeout_s": timeout * 60.0} if timeout else {})
    if found["stack_id"]:
        settings |= {"patch": asked.patch, "converge": asked.converge, "revision": found["revision"]}
        request: Request[Any] = stacks.UpdateStack(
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
    if (
        not yes
        and session.send(stacks.FindStack(found["stack_id"], project))["answer"]["revision"] != found["revision"]
    ):
        raise RingsteadError(f"nothing was deleted, because stack {name} has changed since this plan; try again")
    _run(session, stacks.DeleteStack(found["stack_id"], project))


def _plan_of(session: Session, request: Request[Any]) -> Fields:
    """Ask for a plan. If the template has several mistakes, each is printed on a line of its own."""
    try:
        found: Fields = session.send(request)["answer"]
    except RingsteadError as error:
        if "\n" not in str(error):
            raise
        for mistake in str(error).split("\n"):
            click.echo(safe_text(mistake), err=True)
        raise type(error)("nothing was changed; correct the mistakes above") from None
    return found


def _shown_plan(session: Session, request: Request[Any], force: bool) -> Fields:
    found = _plan_of(session, request)
    print_plan(found, err=session.as_json)
    if found["problems"] and not force:
        raise RingsteadError("nothing was changed; solve the problems, or try anyway with --force")
    return found


def _confirm(question: str, yes: bool) -> None:
    if not yes and not (sys.stdin.isatty() and click.confirm(question, err=True)):
        raise RingsteadError("nothing was changed; --yes approves the plan")


def _run(session: Session, request: Request[Any], *, with_outputs: bool = False) -> None:
    answer = {"stack": (found := session.send(request)["answer"])}
    if session.wait and found["status"] == "IN_PROGRESS":
        answer = {"stack": (found := follow(session, found))}
        if with_outputs:
            answer = session.send(stacks.ShowStack(found["id"], found["project"]))["answer"]
    session.say(answer, f"stack {found['name']}: {state_text(found)}")
    if not session.as_json:
        _print_outputs(answer.get("outputs", []))


def _action(verb: str, request: Callable[[str, str], Request[Any]], help_text: str) -> None:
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


list_ = list_command(
    stack,
    stacks.ListStacks,
    "List stacks.",
    {
        "NAME": "name",
        "PROJECT": "project",
        "STATE": state_text,
        "CHANGED": lambda each: when_text(each["updated_s"] or each["created_s"]),
    },
)


@stack.command()
@combined(_name, project_option, pass_session)
def show(session: Session, name: str, project: str | None) -> None:
    """Show a stack with its parameters, outputs and resources."""
    details = session.send(stacks.ShowStack(name, project or ""))["answer"]
    found = details["stack"]
    resources = session.send(stacks.ListStackResources(found["id"], found["project"], ALL_LEVELS))["answer"]
    if session.as_json:
        click.echo(json.dumps(details | {"resources": resources}))
        return
    pairs = {key: found[key].strip() for key in ("name", "id", "project", "description")} | {
        "state": state_text(found),
        "reason": reason_text(found),
        "changed": f"{when_text(found['updated_s'] or found['created_s'])} by {found['user']}",
        "tags": ", ".join(found["tags"]),
    }
    show_pairs([(key, safe_text(value)) for key, value in pairs.items()])
    _print_values("Parameters", {key: each for key, each in details["parameters"].items() if key[:4] != "OS::"})
    _print_outputs(details["outputs"])
    click.echo()
    resources.sort(key=lambda each: each["path"].split("/"))
    columns: Fields = {"RESOURCE": "path", "TYPE": "type", "STATE": state_text, "ID": _shown_id}
    show_list(resources, columns, as_json=False)
    failed = [each for each in resources if each["status"] == "FAILED"]
    parents = {each["path"].rpartition("/")[0] for each in failed}
    for each in (each for each in failed if each["path"] not in parents):
        click.echo(safe_text(f"{each['path']}: {reason_text(each)}", "red"))
    for each in resources:
        if each.get("is_kept") and each["status"] == "COMPLETE":
            click.echo(safe_text(f"{each['path']}: {each['reason']}", "yellow"))


def _shown_id(resource: Fields) -> str:
    """A UUID is cut as in other lists. A bucket's name stays whole."""
    identifier: str = resource["physical_id"]
    return short(identifier) if re.fullmatch(r"[0-9a-f]{8}-[0-9a-f-]{27}", identifier) else identifier


def _print_outputs(outputs: list[Fields]) -> None:
    _print_values(
        "Outputs", {each["key"]: f"error: {each['error']}" if each["error"] else each["value"] for each in outputs}
    )


def _print_values(heading: str, values: Fields) -> None:
    if values:
        click.echo(f"\n{heading}:")
    texts = {
        key: each if each and isinstance(each, str) else json.dumps(each, ensure_ascii=False)
        for key, each in values.items()
    }
    show_pairs([(safe_text(f"  {key}"), safe_text(text)) for key, text in texts.items()])


@stack.command()
@click.option(
    "--limit", type=click.IntRange(0, 100_000), default=100, help="The newest so many; 0 for all.  [default: 100]"
)
@combined(_name, project_option, pass_session)
def events(session: Session, name: str, project: str | None, limit: int) -> None:
    """List what has happened to a stack, oldest first."""
    request = stacks.ListStackEvents(name, project or "", nested_depth=ALL_LEVELS, limit=limit, newest_first=True)
    found = [each for each in reversed(session.send(request)["answer"]) if each["path"] or not each["ancestors"]]
    columns = {
        "TIME": lambda each: when_text(each["time_s"]),
        "RESOURCE": lambda each: each["path"] or "(stack)",
        "STATE": state_text,
        "REASON": reason_text,
    }
    show_list(found, columns, as_json=session.as_json)
