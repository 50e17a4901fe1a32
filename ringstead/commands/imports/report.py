"""What an operator reads of an import's plan and result, whichever kind of server it copies from."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Any, Final

import click

from ringstead.commands.imports.compare import KeyVerdict
from ringstead.commands.imports.remarks import Level, Remark
from ringstead.commands.imports.results import Failed, Result
from ringstead.commands.imports.survey import BucketPlan
from ringstead.commands.output import count_text, decimal_size_text, print_table
from ringstead.errors import UsageError
from ringstead_common.control_characters import escape_unprintable
from ringstead_common.duration_text import short_duration

_SHOWN: Final = 10
"""Failures that are printed; all are in a file."""


def print_plans(plans: Sequence[BucketPlan]) -> None:
    """A table of the buckets, and what has to be said of them."""
    names = [
        pair.source if pair.source == pair.target else f"{pair.source} -> {pair.target}"
        for pair in (plan.pair for plan in plans)
    ]
    print_sizes("bucket", names, plans)
    print_remarks(plans)
    if undone := sum(plan.undone for plan in plans):
        click.echo(f"\nDeleted or hidden by lifecycle rules here, and to be restored: {count_text(undone, 'object')}")


def remarks_of(plans: Sequence[BucketPlan], accepted: Collection[str], *levels: Level) -> dict[Remark, list[str]]:
    """The remarks of these levels that are not accepted, each with its buckets."""
    found: dict[Remark, list[str]] = {}
    for level in levels:
        for plan in plans:
            for remark in dict.fromkeys(plan.remarks):
                if remark.level is level and remark.topic not in accepted:
                    found.setdefault(remark, []).append(plan.pair.source)
    return found


def print_levels(plans: Sequence[BucketPlan], accepted: Collection[str], *levels: Level) -> None:
    """One line for each remark, however many buckets it is about."""
    for remark, buckets in remarks_of(plans, accepted, *levels).items():
        names = "all buckets" if len(buckets) == len(plans) > 1 else ", ".join(buckets)
        option = f" (--accept {remark.topic})" if remark.topic else ""
        click.echo(escape_unprintable(f"{remark.level}: {names}: {remark.text}{option}"))


def describe_plans(plans: Sequence[BucketPlan], accepted: Collection[str]) -> dict[str, Any]:
    """The buckets, and the remarks by level, for --json."""
    return {"buckets": [describe_plan(plan) for plan in plans]} | {
        name: [
            {"buckets": buckets, "what": remark.text, "accept": remark.topic}
            for remark, buckets in remarks_of(plans, accepted, level).items()
        ]
        for name, level in (("notes", Level.NOTE), ("warnings", Level.WARNING), ("will_fail", Level.FAILS))
    }


def print_sizes(noun: str, names: Sequence[str], plans: Sequence[BucketPlan]) -> None:
    """What each bucket or container holds, and how much of it is to be copied."""
    rows = [
        (
            escape_unprintable(name),
            f"{plan.objects:,}",
            decimal_size_text(plan.size_bytes),
            f"{plan.copy_objects:,}",
            decimal_size_text(plan.copy_bytes),
        )
        for name, plan in zip(names, plans, strict=True)
    ]
    print_table((noun, "objects", "size", "to copy", "size"), rows, left=(noun,))


def print_remarks(plans: Sequence[BucketPlan], accepted: bool = False) -> None:
    """Settings, what would be lost, and what is left as it is. `accepted`: the options accept all losses."""
    for plan in plans:
        if plan.finished:
            click.echo(f"{plan.pair.target}: its migration was finished; nothing more is imported")
        elif names := [name for name, value in plan.settings.items() if value]:
            click.echo(escape_unprintable(f"{plan.pair.source}: with {', '.join(names)}"))
    if any(plan.losses for plan in plans):
        until = "Nothing is copied until the" if not accepted else "The"
        click.echo(f"\n{until} options in brackets accept this:")
    for plan in plans:
        for option in sorted({loss.option for loss in plan.losses}):
            texts = ", ".join(loss.text for loss in plan.losses if loss.option == option)
            click.echo(escape_unprintable(f"  {plan.pair.source}: {texts} ({option})"))
    left = {
        KeyVerdict.GONE: "Deleted at the source; --delete deletes the copies:",
        KeyVerdict.KEPT: "Changed or deleted in Ringstead since they were copied, and not overwritten:",
        KeyVerdict.CONFLICT: "Other objects of the same names are in Ringstead; --overwrite replaces them:",
    }
    for verdict, text in left.items():
        if count := sum(plan.verdicts[verdict] for plan in plans):
            click.echo(f"\n{text} {count_text(count, 'object')}")


def missing_options(plans: Sequence[BucketPlan], options: dict[str, Any], skipped: Collection[str]) -> list[str]:
    """Return the options that would accept a loss, and that are not given."""
    given = {f"--{name.replace('_', '-')}" for name, value in options.items() if value is True}
    given |= {f"--skip-setting {name}" for name in skipped}
    return sorted({loss.option for plan in plans for loss in plan.losses} - given)


def check_losses(plans: Sequence[BucketPlan], options: dict[str, Any], skipped: Collection[str]) -> None:
    """Refuse an import that would lose something without an option that accepts it. Raises UsageError."""
    if missing := missing_options(plans, options, skipped):
        raise UsageError(f"nothing was copied: some things cannot be imported; to skip them, add {' '.join(missing)}")


def print_result(result: Result, took_s: float, failed_file: Path) -> None:
    """What was copied, and what was not."""
    copied = f"{count_text(result.copied, 'object')} ({decimal_size_text(result.copied_bytes)})"
    same = count_text(result.compared[KeyVerdict.SAME], "object")
    click.echo(f"\ncopied {copied} in {short_duration(took_s, coarse=True)}; {same} the same on both servers")
    for count, text in (
        (result.restored, "restored, which lifecycle rules had deleted or hidden here"),
        (result.deleted, "deleted in Ringstead, as at the source"),
        (
            result.compared[KeyVerdict.KEPT],
            "changed or deleted in Ringstead since they were copied, and not overwritten",
        ),
        (result.compared[KeyVerdict.GONE], "deleted at the source, and still in Ringstead (--delete)"),
        (result.newer, "changed at the source meanwhile; run the import again to copy them"),
    ):
        if count:
            click.echo(f"{count_text(count, 'object')} {text}")
    print_failures(result.failed, failed_file, "not copied")


def print_failures(failed: Sequence[Failed], file: Path, what_happened: str) -> None:
    """Print the first few, and write all to the file."""
    file.unlink(missing_ok=True)
    if failed:
        for failure in failed[:_SHOWN]:
            version = f" (version {failure.version})" if failure.version else ""
            click.echo(escape_unprintable(f"{failure.bucket}/{failure.key}{version}: {failure.reason}"), err=True)
        file.write_text("".join(f"{json.dumps(vars(failure))}\n" for failure in failed))
        counts = Counter("object" if failure.key else "setting" for failure in failed)
        what = " and ".join(count_text(count, noun) for noun, count in counts.items())
        click.echo(f"{what} {what_happened}; {file} lists them", err=True)


def describe_plan(plan: BucketPlan) -> dict[str, Any]:
    return {
        "source": plan.pair.source,
        "bucket": plan.pair.target,
        "exists": plan.exists,
        "objects": plan.objects,
        "bytes": plan.size_bytes,
        "to_copy": plan.copy_objects,
        "to_copy_bytes": plan.copy_bytes,
        "settings": [name for name, value in plan.settings.items() if value],
        "read_through": plan.read_through and not plan.finished,
        "finished": plan.finished,
        "not_taken_over": [{"what": loss.text, "option": loss.option} for loss in plan.losses],
    }


def describe_result(result: Result) -> dict[str, Any]:
    return {
        "copied": result.copied,
        "copied_bytes": result.copied_bytes,
        "same": result.compared[KeyVerdict.SAME],
        "kept": result.compared[KeyVerdict.KEPT],
        "gone": result.compared[KeyVerdict.GONE],
        "deleted": result.deleted,
        "changed_meanwhile": result.newer,
        "failed": [vars(failure) for failure in result.failed],
    }
