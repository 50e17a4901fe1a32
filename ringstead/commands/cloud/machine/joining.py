"""`ringstead machine join`: make one machine, or all machines of a file, nodes of this cluster.

Every machine is inspected and planned before any is written, so there is one plan and one question.

Invariant: an installer that no BMC has started gets the join token only if a person has confirmed or typed its key.
"""

from __future__ import annotations

import json
import re
import uuid
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click

from ringstead.commands.cloud.logins import FILE
from ringstead.commands.cloud.machine.enrolment import needs_inspection
from ringstead.commands.cloud.machine.following import failure_text, follow_all, started_text
from ringstead.commands.cloud.machine.options import (
    confirm,
    erase_device_option,
    for_people,
    parse_key,
    public_keys,
    wait_option,
    yes_option,
)
from ringstead.commands.cloud.machine.text import as_json, print_plan
from ringstead.commands.cloud.options import given
from ringstead.commands.cloud.session import Session, owner_command
from ringstead.commands.output import count_text, safe_text
from ringstead.errors import ClusterDown, RingsteadError, UsageError
from ringstead_common.messages import short
from scheduler.requests.base import Request
from scheduler.requests.machines import InspectMachine, JoinMachine, ListMachines, PlanJoin, SetMachine, ShowMachine

if TYPE_CHECKING:
    from scheduler.answers.machines import JoinPlan, MachineDetails

A = TypeVar("A")


class _JoinRun:
    """One command's work on its machines. A machine's failure is noted, so that those of all are reported together."""

    def __init__(self, session: Session, *, dry_run: bool) -> None:
        self.session = session
        self.dry_run = dry_run
        self.wanted: list[PlanJoin] = []
        self._inspections: list[MachineDetails] = []
        self._failures: list[str] = []

    def send(self, name: str, request: Request[A]) -> A | None:
        """Send a request about the machine `name`, and return its answer. A refusal is noted as a failure, and gives None.

        For a single machine, a refusal is raised as it is.
        """
        try:
            return self.session.send(request, typed=True)
        except RingsteadError as error:
            if len(self.wanted) == 1 or isinstance(error, ClusterDown):
                raise
            self._failures.append(_naming_machine(str(error), name))
            return None

    def tell(self, text: str) -> None:
        """Print a line for the operator; with `--json`, on standard error."""
        click.echo(safe_text(text), err=self.session.as_json)

    def prepare(self, details: MachineDetails | None, key: str) -> None:
        """Approve the named key, or start an inspection unless the inventory can be trusted to be current."""
        if details is None or self.dry_run:
            return
        name = details.record.name
        if key:
            self.send(name, SetMachine(name, key=key))
        elif needs_inspection(details):
            is_inspecting = details.work is not None and details.record.state.value == "inspecting"
            replaces = next((each.replaces for each in self.wanted if each.name == name), "")
            started = details if is_inspecting else self.send(name, InspectMachine(name, replaces=replaces))
            if started:
                self._inspections.append(started)

    def plan(self) -> list[JoinPlan]:
        """Wait for the inspections, and return the controller's plan for each machine.

        Raises RingsteadError unless every machine is ready.
        """
        from ringstead.commands.cloud.machine.join_file import refuse_shared

        self._stop_if_failed("no disk was written")
        for inspected in follow_all(self.session, self._inspections):
            if failure := failure_text(inspected):
                self._failures.append(failure)
        self._stop_if_failed("no disk was written")
        answers = [self.send(each.name, each) for each in self.wanted]
        plans = [plan for plan in answers if plan]
        self._stop_if_failed("no disk was written")
        try:
            refuse_shared("address", ((plan.machine, plan.setup.address) for plan in plans))
        except ValueError as error:
            raise UsageError(str(error)) from None
        return plans

    def install(self, plans: Sequence[JoinPlan]) -> list[MachineDetails]:
        """Start all planned joins, follow them unless `--no-wait` is given, and return the machines afterwards.

        It prints a line for each machine. Raises RingsteadError if one has failed.
        """
        answers = [
            self.send(plan.machine, JoinMachine(plan.machine, plan.setup, plan.key, wanted.erase_devices))
            for plan, wanted in zip(plans, self.wanted, strict=True)
        ]
        started = [each for each in answers if each]
        ended = []
        reinstalled = {plan.machine for plan in plans if plan.setup.reinstalls}
        for each in follow_all(self.session, started) if self.session.wait else started:
            ended.append(each)
            if failure := failure_text(each):
                self._failures.append(failure)
            else:
                self.tell(f"machine {each.record.name} {_outcome(each, each.record.name in reinstalled)}")
        joined = {each.record.name for each in ended if not (each.work or each.record.fault)}
        setups = [plan.setup for plan in plans if plan.machine in joined]
        if any(setup.data_disks for setup in setups):
            self.tell("`ringstead node apply` shows how data will move to the new disks, and starts that")
        if any(setup.is_host and not setup.reinstalls for setup in setups):  # its CPU is known only now
            self.tell("`ringstead pool check hosts` shows which running servers can't move to a new host's CPU")
        self._stop_if_failed("running the file again repeats only those")
        return ended

    def _stop_if_failed(self, consequence: str) -> None:
        """Raise RingsteadError if a machine has failed. With several, print each failure, and name the `consequence`."""
        if self._failures and len(self.wanted) == 1:
            raise RingsteadError(self._failures[0])
        for failure in self._failures:
            click.echo(safe_text(failure), err=True)
        if self._failures:
            raise RingsteadError(f"{len(self._failures)} of {len(self.wanted)} machines failed; {consequence}")


def _naming_machine(refusal: str, name: str) -> str:
    """Put the machine's name before a refusal, unless its text has that already. Only the wording depends on this."""
    subject = f"machine {name}"
    return refusal if subject in refusal else f"{subject}: {refusal}"


def _outcome(details: MachineDetails, is_reinstalled: bool) -> str:
    """Say how a machine's join has ended, or that it still runs. The text continues `machine NAME`."""
    if details.work:
        return started_text(details)
    node = details.record.node
    return f"is reinstalled, and is the node {node} again" if is_reinstalled else f"has joined as the node {node}"


@click.command()
@click.argument("name", required=False)
@click.option("--zone", metavar="ZONE", help="Its zone, such as z2.  [that of the node it replaces, or is]")
@click.option("--compute/--no-compute", "is_host", default=None, help="Also run servers on it.")
@click.option("--replace", "replaces", metavar="NODE", help="Take the place of this dead node.")
@click.option("--address", metavar="IP/PREFIX", help="Its fixed address.  [the one that the installer has]")
@click.option("--gateway", metavar="IP", help="Its default route; '' for none.  [the installer's]")
@click.option("--dns", multiple=True, metavar="IP", help="A name server; may be repeated.  [the installer's]")
@click.option("--mac", metavar="MAC", help="The NIC that gets the address.  [the one that booted]")
@click.option("--bridge", metavar="NAME", help="Put that NIC into a bridge of this name, for servers.")
@click.option("--system-disk", metavar="SERIAL", help="The disk for the system.  [the smallest empty one]")
@click.option(
    "--data-disk", "data_disks", multiple=True, metavar="SERIAL", help="May be repeated.  [all other empty disks]"
)
@click.option("--no-data-disk", is_flag=True, help="With --compute: it stores no objects.")
@click.option(
    "--ssh-key",
    "ssh_keys",
    multiple=True,
    metavar="KEY",
    help="For root: a key pair, a file or a key; may be repeated.",
)
@erase_device_option
@click.option("--key", metavar="KEY", help="The installer's key, as the machine's screen shows it.")
@click.option("--file", type=FILE, help="A TOML file that describes many machines, instead of NAME and its options.")
@click.option("--dry-run", is_flag=True, help="Show the plan by the last inspection; switch and write nothing.")
@yes_option
@wait_option
@owner_command
def join(
    session: Session, name: str | None, file: Path | None, project: str, yes: bool, dry_run: bool, **options: Any
) -> None:
    """Install a node's system on a machine, and join it.

    It shows which disks are written, and asks. A machine that is a node is reinstalled, and keeps its data disks.
    """
    has_no_data = options.pop("no_data_disk")
    if has_no_data and options["data_disks"]:
        raise UsageError("give either --data-disk or --no-data-disk")
    not_empty = {option: value for option, value in options.items() if value != ()}
    fields = given(**not_empty)
    if has_no_data:
        fields["data_disks"] = ()
    run = _JoinRun(session, dry_run=dry_run)
    keys_of = cache(partial(public_keys, session, project))
    if file is not None and name is None and not fields:
        _prepare_file(run, file, keys_of)
    elif file is None and name is not None:
        key = parse_key(fields.pop("key")) if "key" in fields else ""
        fields["ssh_keys"] = keys_of(options["ssh_keys"])
        wanted = PlanJoin(name, **fields)
        details = session.send(ShowMachine(name), typed=True)
        run.wanted = [_with_zone(wanted, details.record.node, "--zone")]
        run.prepare(details, key)
    else:
        raise UsageError("give either NAME with its options, or --file")
    plans = run.plan()
    with for_people(session):
        for plan in plans:
            print_plan(plan)
    if plans and not dry_run:
        _ask(plans, yes=yes, key_option="`key` in the file" if file else "--key")
    results = [as_json(each) for each in (plans if dry_run else run.install(plans))]
    if session.as_json:
        click.echo(json.dumps(results if file else results[0]))


def _with_zone(wanted: PlanJoin, node: str, option: str) -> PlanJoin:
    """Check the zone of a join, and return the request with a bare number written as a zone, as `node join` takes it.

    The controller checks the zone too, but only after the inspection. A machine that is the node `node`, or replaces one,
    needs none. `option` names the zone in the message. Raises UsageError.
    """
    if not (wanted.zone or wanted.replaces or node):
        raise UsageError(f"machine {wanted.name} needs {option}, such as z2")
    zone = wanted.zone.strip().lower()
    if zone and not re.fullmatch(r"(r[0-9]+z|z)?[0-9]+", zone):
        raise UsageError(f"machine {wanted.name}: {short(zone)!r} is not a zone; write z2, or r1z2 with a region")
    return replace(wanted, zone=f"z{zone}" if zone.isdigit() else zone)


def _prepare_file(run: _JoinRun, file: Path, keys_of: Callable[[tuple[str, ...]], tuple[str, ...]]) -> None:
    """Add the machines of a file to the run: enrol the new ones, and approve or start inspecting each.

    Machines that are nodes already are skipped. All entries are checked before the first machine is touched.
    """
    from ringstead.commands.cloud.machine.join_file import read_entries

    entries = read_entries(file)
    enrolled = run.session.send(ListMachines(), typed=True)
    known = {each.record.name: each for each in enrolled}
    steps: list[tuple[str, Request[MachineDetails], str]] = []
    for entry in entries:
        name = entry.wanted.name
        details = known.get(name)
        if details and details.record.state.value in ("node", "joining"):
            run.tell(f"machine {name} is {'joining' if details.work else 'a node'} already, and is skipped")
            continue
        wanted = _with_zone(entry.wanted, details.record.node if details else "", "a zone")
        wanted = replace(wanted, ssh_keys=keys_of(wanted.ssh_keys))
        request = ShowMachine(name) if details else replace(entry.enrolment(), id=str(uuid.uuid4()))
        if run.dry_run and not (details and details.record.hardware.inventory):
            first = "inspected" if details else "enrolled and inspected"
            run.tell(f"machine {name} has no plan yet: it would first be {first}")
            continue
        run.wanted.append(wanted)
        steps.append((name, request, entry.key))
    for name, step, key in steps:
        run.prepare(run.send(name, step), key)


def _ask(plans: Sequence[JoinPlan], *, yes: bool, key_option: str) -> None:
    """Ask the operator to confirm the plans, and the key of each installer that is not approved. Raises if they don't.

    `yes` skips the question, but cannot confirm a key. `key_option` says in the message how to give one.
    """
    count = sum(1 + len(plan.setup.data_disks) for plan in plans)
    question = f"Erase {count_text(count, 'disk')} and install {count_text(len(plans), 'machine')}?"
    unapproved = [plan for plan in plans if not plan.is_approved]
    if not unapproved:
        confirm(question, yes=yes)
        return
    names = ", ".join(plan.machine for plan in unapproved)
    remedy = (
        f"--yes needs {key_option} for {names}: the key on the machine's screen, since a MAC address proves nothing"
    )
    if yes:
        raise UsageError(remedy)
    for plan in unapproved:
        click.echo(safe_text(f"The screen of {plan.machine} must show the key {plan.key}"), err=True)
    click.echo("The installer with that key gets the cluster key.", err=True)
    confirm(f"Does the screen show it? {question}", yes=False, remedy=remedy)


COMMANDS = (join,)
