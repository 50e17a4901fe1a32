"""`ringstead pool check`: prints a pool's findings, follows an exercise, and writes the report.

The exercise runs in the controller. If this command is killed, the exercise still ends and removes what it made.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import sys
import textwrap
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from ringstead.commands.cloud.client import Controller
from ringstead.commands.cloud.session import Session, pass_session
from ringstead.commands.output import count_text, duration_text
from ringstead.errors import UsageError
from scheduler.requests.pools import CheckPool, ExercisePool, WatchExercise

if TYPE_CHECKING:
    from scheduler.answers.pools import ExerciseProgress
    from scheduler.drivers.checks import Finding

EXIT_FAILURES: Final = 3
_COLOURS: Final = {"ok": "green", "warning": "yellow", "failure": "red", "skipped": None}
_INDENT: Final = " " * len("  warning  ")
_SLOW_S: Final = 2.0


@click.command(name="check")
@click.argument("name")
@click.option(
    "--exercise", is_flag=True, help="Also take a scratch server and volume through every operation, then remove them."
)
@click.option(
    "--image",
    default="",
    metavar="IMAGE",
    help="An image with guest tools for the scratch server. Without one, the steps that need a guest are skipped.",
)
@click.option("--sr", default="", metavar="SR", help="Where the scratch disks go.  [a shared SR, if there is one]")
@click.option(
    "--report",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Write the findings to this file.  [with --exercise: pool-check-NAME-TIME.json]",
)
@pass_session
def pool_check(session: Session, name: str, exercise: bool, image: str, sr: str, report: Path | None) -> None:
    """Check that a pool is set up correctly.

    It covers versions, roles, certificates, plugins, storage and networks. Only --exercise changes anything.

    Exit codes: 0 nothing failed, 3 something failed, 1 the check could not run.
    """
    if (image or sr) and not exercise:
        raise UsageError("--image and --sr need --exercise")
    if exercise and report is None:
        report = Path(f"pool-check-{re.sub(r'[^A-Za-z0-9_.-]', '_', name)[:60]}-{time.strftime('%Y%m%d-%H%M%S')}.json")
    if report is not None and not os.access(report if report.exists() else report.parent, os.W_OK):
        raise UsageError(f"cannot write {report.absolute()}; name another file with --report")
    screen = _Screen(quiet=session.as_json)
    screen.status(f"checking pool {name}")
    try:
        checked = session.send(CheckPool(name), typed=True)
        started = session.send(ExercisePool(name, image, sr), typed=True) if exercise and checked.usable else None
    finally:
        screen.status("")
    complete = False
    try:
        screen.add(checked.findings)
        if started is not None:
            _follow(session, started, screen)
        complete = started is not None or not exercise
    finally:
        screen.status("")
        document = _document(checked.pool, screen.findings, exercised=started is not None, complete=complete)
        if report is not None:
            report.write_text(json.dumps(document, indent=2, ensure_ascii=False) + "\n", encoding="utf-8")
        click.echo(json.dumps(document, indent=2) if session.as_json else _summary(document, report, exercise=exercise))
    if document["counts"]["failure"]:
        raise click.exceptions.Exit(EXIT_FAILURES)


def _follow(controller: Controller, progress: ExerciseProgress, screen: _Screen) -> None:
    """Until it has ended. Ctrl-C stops its steps, and is raised after the removal; a second one does not wait for that."""
    before, stop, step, since = len(screen.findings), False, "", time.monotonic()
    while not progress.ended:
        try:
            progress = controller.send(WatchExercise(progress.task_id, stop), typed=True)
            screen.add(progress.findings[len(screen.findings) - before :])
            if progress.step != step:
                step, since = progress.step, time.monotonic()
            share = f", {progress.step_done:.0%}" if 0 < progress.step_done < 1 else ""
            screen.status(f"{step or 'waiting for the controller'} ({duration_text(time.monotonic() - since)}{share})")
        except KeyboardInterrupt:
            screen.status("")
            if stop:
                click.echo(f"task {progress.task_id} keeps removing the scratch objects", err=True)
                raise
            stop = True
            click.echo("removing the scratch objects; press Ctrl-C again to stop waiting", err=True)
    if stop:
        raise KeyboardInterrupt


class _Screen:
    """Prints findings as they come. On a terminal, a line below them says what is being done."""

    def __init__(self, *, quiet: bool) -> None:
        self.findings: list[Finding] = []
        self._quiet = quiet

    def status(self, line: str) -> None:
        if sys.stderr.isatty():
            click.echo(f"\r\x1b[K{line[: _width()]}", nl=False, err=True)

    def add(self, findings: Sequence[Finding]) -> None:
        for finding in findings:
            is_new_area = not self.findings or self.findings[-1].area != finding.area
            self.findings.append(finding)
            if not self._quiet:
                self.status("")
                click.echo("\n".join([click.style(finding.area, bold=True)] * is_new_area + _lines(finding)))


def _width() -> int:
    return max(40, shutil.get_terminal_size().columns - 1)


def _wrapped(text: str, indent: str) -> list[str]:
    printable = "".join(each if each.isprintable() else "?" for each in text)
    return textwrap.wrap(
        printable,
        _width(),
        initial_indent=indent,
        subsequent_indent=indent,
        break_long_words=False,
        break_on_hyphens=False,
    )


def _lines(finding: Finding) -> list[str]:
    text = f"{finding.subject or '(no name)'}: {finding.seen}" if finding.seen else finding.subject
    first, *rest = _wrapped(text + f" ({duration_text(finding.took_s)})" * (finding.took_s >= _SLOW_S), _INDENT)
    status = click.style(f"{finding.status.value:9}", fg=_COLOURS[finding.status.value])
    return [f"  {status}{first.lstrip()}", *rest, *_wrapped(finding.remedy and f"Remedy: {finding.remedy}", _INDENT)]


def _document(pool: str, findings: Sequence[Finding], *, exercised: bool, complete: bool) -> dict[str, Any]:
    """The report, which `--json` prints too."""
    from importlib.metadata import version

    counts = Counter(each.status.value for each in findings)
    return {
        "pool": pool,
        "ringstead": version("ringstead"),
        "time": datetime.now(UTC).isoformat(timespec="seconds"),
        "exercised": exercised,
        "complete": complete,
        "counts": {status: counts[status] for status in _COLOURS},
        "findings": [{**asdict(each), "status": each.status.value} for each in findings],
    }


def _summary(document: dict[str, Any], report: Path | None, *, exercise: bool) -> str:
    counts = document["counts"]
    problems = f"{count_text(counts['failure'], 'failure')}, {count_text(counts['warning'], 'warning')}"
    lines = ["", f"pool {document['pool']}: {problems}, {counts['ok']} ok, {counts['skipped']} skipped"]
    if exercise and not document["exercised"]:
        lines.append("The exercise did not run: it needs a login.")
    if report is not None:
        lines += [f"report: {report}", "It names hosts, SRs and networks, but holds no secrets and no users' data."]
    return "\n".join(lines)
