"""`ringstead pool check`: prints a pool's findings, follows an exercise, and writes the report.

The exercise runs in the controller. If this command is killed, the exercise still ends and removes what it made.
"""

from __future__ import annotations

import json
import os
import re
import shutil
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
from ringstead.commands.output import count_text
from ringstead.commands.progress import Progress
from ringstead.errors import UsageError
from ringstead_common.control_characters import replace_unprintable
from ringstead_common.duration_text import short_duration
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
        safe_name = re.sub(r"[^A-Za-z0-9_.-]", "_", name)[:60]
        report = Path(f"pool-check-{safe_name}-{time.strftime('%Y%m%d-%H%M%S')}.json")
    if report is not None and not os.access(report if report.exists() else report.parent, os.W_OK):
        raise UsageError(f"cannot write {report.absolute()}; name another file with --report")
    screen = _Screen(quiet=session.as_json)
    screen.status(f"checking pool {name}")
    try:
        checked = session.send(CheckPool(name), typed=True)
        started = None
        if exercise and checked.usable:
            started = session.send(ExercisePool(name, image, sr), typed=True)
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
    """Show an exercise's findings and steps until it has ended.

    Ctrl-C stops its steps, and is raised after the scratch objects are removed. A second one does not wait for that.
    """
    check_count = len(screen.findings)
    stop = False
    step = ""
    step_began_s = time.monotonic()
    while not progress.ended:
        try:
            progress = controller.send(WatchExercise(progress.task_id, stop), typed=True)
            shown_count = len(screen.findings) - check_count
            screen.add(progress.findings[shown_count:])
            if progress.step != step:
                step = progress.step
                step_began_s = time.monotonic()
            elapsed = short_duration(time.monotonic() - step_began_s, coarse=True)
            share = f", {progress.step_done:.0%}" if 0 < progress.step_done < 1 else ""
            screen.status(f"{step or 'waiting for the controller'} ({elapsed}{share})")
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
        self._progress = Progress(timed=False)

    def status(self, line: str) -> None:
        """Replace the line below the findings. Outside a terminal there is none."""
        if self._progress.is_on_terminal:
            self._progress.show(line[: _width()])

    def add(self, findings: Sequence[Finding]) -> None:
        """Keep findings and print them, with a heading before each new area."""
        for finding in findings:
            is_new_area = not self.findings or self.findings[-1].area != finding.area
            self.findings.append(finding)
            if self._quiet:
                continue
            self._progress.clear()
            if is_new_area:
                click.echo(click.style(finding.area, bold=True))
            click.echo("\n".join(_lines(finding)))


def _width() -> int:
    return max(40, shutil.get_terminal_size().columns - 1)


def _wrapped(text: str, indent: str) -> list[str]:
    """Return text as indented lines that fit the terminal, with `?` for each unprintable character."""
    return textwrap.wrap(
        replace_unprintable(text, "?"),
        _width(),
        initial_indent=indent,
        subsequent_indent=indent,
        break_long_words=False,
        break_on_hyphens=False,
    )


def _lines(finding: Finding) -> list[str]:
    """Return the lines that show a finding: its status, what was seen, and the remedy."""
    text = f"{finding.subject or '(no name)'}: {finding.seen}" if finding.seen else finding.subject
    if finding.took_s >= _SLOW_S:
        text += f" ({short_duration(finding.took_s, coarse=True)})"
    lines = _wrapped(text, _INDENT)
    status = click.style(f"{finding.status.value:9}", fg=_COLOURS[finding.status.value])
    lines[0] = f"  {status}{lines[0].lstrip()}"
    if finding.remedy:
        lines += _wrapped(f"Remedy: {finding.remedy}", _INDENT)
    return lines


def _document(pool: str, findings: Sequence[Finding], *, exercised: bool, complete: bool) -> dict[str, Any]:
    """Return the report, which `--json` prints too."""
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
    """Return the last lines for people: the counts of findings, and where the report is."""
    counts = document["counts"]
    problems = f"{count_text(counts['failure'], 'failure')}, {count_text(counts['warning'], 'warning')}"
    lines = ["", f"pool {document['pool']}: {problems}, {counts['ok']} ok, {counts['skipped']} skipped"]
    if exercise and not document["exercised"]:
        lines.append("The exercise did not run: it needs a login.")
    if report is not None:
        lines += [f"report: {report}", "It names hosts, SRs and networks, but holds no secrets and no users' data."]
    return "\n".join(lines)
