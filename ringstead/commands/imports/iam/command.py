"""`ringstead import iam`: its options, and what an operator reads."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from ringstead.commands.identities import with_identity
from ringstead.commands.imports.options import dry_run_option
from ringstead.commands.options import config_option, data_option, json_option
from ringstead.errors import RingsteadError

if TYPE_CHECKING:
    from ringstead.commands.imports.iam.run import Report

_NAMES_SHOWN: Final = 20


@click.command()
@click.argument("file", type=click.Path(path_type=Path, exists=True))
@click.option("--project", default="admin", show_default=True, help="The project that owns the imported buckets.")
@click.option("--root-user", default="", metavar="NAME", help="MinIO's root user, to import its service accounts.")
@dry_run_option
@click.option("--delete", is_flag=True, help="Delete imported users, groups and policies that MinIO no longer has.")
@click.option("--overwrite", is_flag=True, help="Also replace imported ones that were changed or deleted here.")
@data_option
@config_option
@json_option
def iam(file: Path, data: Path, config: Path | None, as_json: bool, **options: Any) -> None:
    """Copy MinIO's users, groups, service accounts and policies. Their keys are copied too.

    FILE is the archive that `mc admin cluster iam export` writes.
    """
    from ringstead.commands.imports.iam.export import read_export
    from ringstead.commands.imports.iam.run import Choices, import_iam

    choices = Choices(**options)
    report = with_identity(data, config, partial(import_iam, read_export(file), choices))
    click.echo(
        json.dumps(_describe(report, choices.dry_run)) if as_json else "\n".join(_lines(report, choices.dry_run))
    )
    if report.conflicts:
        names = ", ".join(report.conflicts[:_NAMES_SHOWN])
        raise RingsteadError(f"changed both here and in MinIO, and not updated: {names}; --overwrite takes MinIO's")
    if count := sum(map(len, report.left_out.values())):
        raise RingsteadError(
            f"{count} of {count + report.key_count} access keys can't be imported; the report says why"
        )


def _describe(report: Report, dry_run: bool) -> dict[str, Any]:
    return {
        "project": report.project,
        "dry_run": dry_run,
        "access_keys": report.key_count,
        "changes": [change._asdict() for change in report.changes],
        "warnings": [{"reason": reason, "names": names} for reason, names in report.warnings.items()],
        "left_out": [{"reason": reason, "names": names} for reason, names in report.left_out.items()],
    }


def _lines(report: Report, dry_run: bool) -> Iterator[str]:
    yield f"project      {report.project}"
    for kind, label in (("user", "users"), ("group", "groups"), ("policy", "policies")):
        counts = Counter(change.outcome for change in report.changes if change.kind == kind)
        yield f"{label:13}{', '.join(f'{count} {outcome}' for outcome, count in counts.items()) or 'none'}"
    yield f"access keys  {report.key_count}"
    gone = [f"{change.kind} {change.name}" for change in report.changes if change.outcome == "deleted"]
    deleted = {"no longer in the export": gone} if gone else {}
    for label, reasons in (("deleted", deleted), ("warning", report.warnings), ("left out", report.left_out)):
        for reason, names in reasons.items():
            more = f" and {len(names) - _NAMES_SHOWN} more (see --json)" if len(names) > _NAMES_SHOWN else ""
            line = f"{label}: {', '.join(names[:_NAMES_SHOWN])}{more}: {reason}"
            yield line if line.isprintable() else ascii(line)[1:-1]
    if dry_run:
        yield "Nothing was changed (--dry-run)."
