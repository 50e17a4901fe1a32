"""`ringstead zone rehearse`: a drill of a zone's loss."""

from __future__ import annotations

import json
import sys
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.cloud.options import cloud_command
from ringstead.commands.cloud.when import Duration
from ringstead.commands.output import print_table
from ringstead.commands.progress import Progress
from ringstead.errors import RingsteadError, UsageError

if TYPE_CHECKING:
    from ringstead.health.drill.report import Rehearsal

DURATION_S_MIN: Final = 10
EXIT_FAILED: Final = 3


@click.command()
@click.argument("name", metavar="ZONE")
@click.option(
    "--for", "duration_s", type=Duration(), default="60s", show_default=True, help="How long the cut lasts, 10s to 5m."
)
@click.option("--yes", is_flag=True, help="Do not ask.")
@cloud_command
def rehearse(name: str, duration_s: int, yes: bool, data: Path, config: Path | None, as_json: bool) -> None:
    """Cut a zone off for a while, and report what happened.

    It first checks that this is safe, and asks. The zone's servers restart on other hosts, as after a power cut. The cut
    ends by itself, also if this command dies. Run it on a node of another zone.

    Exit codes: 0 the cluster coped, 3 it did not, 1 the drill was not safe and nothing was cut off.
    """
    from ringstead.commands.access import Target, with_store
    from ringstead.health.drill.running import ZoneDrill
    from ringstead.node.drill import DURATION_S_MAX
    from ringstead.one_machine.layout import DataDirectory
    from scheduler.pools.placement_requests import parse_zone

    if not DURATION_S_MIN <= duration_s <= DURATION_S_MAX:
        raise UsageError(f"--for must be between {DURATION_S_MIN}s and {DURATION_S_MAX // 60}m")
    if (zone := parse_zone(name)) is None:
        raise UsageError("name a zone: z2")
    settings = Target(data, config).settings()
    if not DataDirectory(settings.ring_file.parent).member_file.exists():
        raise UsageError(f"a drill needs joined nodes; `ringstead zone lose {name}` shows what it would do here")
    permission = with_store(data, config, lambda store: ZoneDrill(settings, store, zone).check(duration_s))
    if not permission.may_stop:
        raise RingsteadError(f"a drill is not safe now: {permission.reason}")
    click.echo("\n  ".join((f"Zone {name} will be cut off for {duration_s} s:", *permission.details)), err=True)
    click.echo("Servers that restart lose their memory. Clients of that zone's own addresses get errors.", err=True)
    if not yes and not (sys.stdin.isatty() and click.confirm("Go ahead?", err=True)):
        raise RingsteadError("nothing was cut off; --yes starts the drill")
    with Progress() as progress:
        seen = with_store(data, config, lambda store: ZoneDrill(settings, store, zone).run(duration_s, progress.show))
    _report(name, seen, as_json)


def _report(zone: str, seen: Rehearsal, as_json: bool) -> None:
    """Print the results of a drill, and exit with its code."""
    lines = list(seen.lines())
    passed = all(ok for _, _, ok in lines)
    if as_json:
        results = [{"subject": subject, "text": text, "ok": ok} for subject, text, ok in lines]
        click.echo(json.dumps({"zone": zone, "passed": passed, "results": results, **asdict(seen)}))
    else:
        click.echo(
            f"The drill has {'passed' if passed else 'FAILED'}. Zone {zone} was cut off for {seen.cut_s:.0f} s.\n"
        )
        rows = [(subject, ("ok", "green") if ok else ("FAILED", "red"), text) for subject, text, ok in lines]
        print_table(["SUBJECT", "RESULT", "WHAT HAPPENED"], rows, right=())
    click.get_current_context().exit(0 if passed else EXIT_FAILED)
