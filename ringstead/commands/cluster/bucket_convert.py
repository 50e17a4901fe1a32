"""`ringstead bucket convert`: gives a bucket another storage policy, and shows the progress."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from ringstead.commands.cluster.bucket_lookup import lookup_bucket
from ringstead.commands.figures import size_text
from ringstead.commands.options import config_option, data_option, json_option
from ringstead.commands.output import count_text, print_table
from ringstead.commands.sizes import LIMIT
from ringstead.errors import UsageError
from ringstead_common.duration_text import short_duration

if TYPE_CHECKING:
    from proxy.conversion.progress import Conversion
    from proxy.store.bucket_settings.settings import ContainerSettings
    from proxy.store.store import ObjectStore

POLL_S: Final = 1.0
LOG_LINE_US: Final = 30_000_000
"""Between two lines of progress where the output is no terminal."""
RATE_MIN: Final = 1024


@click.command()
@click.argument("name", required=False)
@click.option(
    "--policy", metavar="NAME", help="Start converting to this storage policy; `default` is the built-in one."
)
@click.option("--project", metavar="NAME", help="The bucket's project. Needed if it was created through Swift.")
@click.option("--rate", type=LIMIT, metavar="SIZE", help="The limit in bytes per second, such as 20M; -1 is no limit.")
@click.option("--pause/--resume", "paused", default=None, help="Pause or resume the conversion.")
@click.option("--wait", is_flag=True, help="Show the progress until the conversion is done. Ctrl-C leaves it running.")
@data_option
@config_option
@json_option
def convert(
    name: str | None,
    policy: str | None,
    project: str | None,
    rate: int | None,
    paused: bool | None,
    wait: bool,
    data: Path,
    config: Path | None,
    as_json: bool,
) -> None:
    """Convert a bucket to another storage policy.

    New objects get the policy at once, and existing ones in the background. Objects that have a storage class keep it.
    Without NAME, all conversions are listed.
    """
    from proxy.conversion.progress import BucketConversions
    from ringstead.commands.access import Target, open_store, run_command

    if not name and (name == "" or policy is not None or rate is not None or paused is not None or wait):
        raise UsageError("name a bucket; `ringstead bucket convert` alone lists all conversions")
    if rate is not None and rate != -1 and not RATE_MIN <= rate < 1 << 63:
        raise UsageError("a rate is at least 1K, or -1 for no limit; --pause pauses a conversion")
    settings = Target(data, config).settings()

    async def run() -> None:
        async with open_store(settings) as store:
            if not name:
                found = [one for one in await BucketConversions(store).all() if project in (None, _project(one))]
                _show_all(found, store.now_us(), as_json=as_json)
                return
            conversion = await _apply(store, await lookup_bucket(store, name, project), policy, rate, paused)
            if wait:
                conversion = await _wait(store, conversion, quiet=as_json)
            now_us = store.now_us()
            click.echo(json.dumps(describe(conversion, now_us)) if as_json else "\n".join(_lines(conversion, now_us)))

    run_command(run)


async def _apply(
    store: ObjectStore, bucket: ContainerSettings, policy: str | None, rate: int | None, paused: bool | None
) -> Conversion:
    from proxy.conversion.progress import BucketConversions
    from proxy.store.model import NoSuchPolicy
    from proxy.store.storage_classes.policy_table import name_of

    conversions, place = BucketConversions(store), (bucket.account, bucket.container)
    conversion: Conversion | None
    if policy is None:
        conversion = await conversions.of_bucket(bucket)
    else:
        try:
            conversion = await conversions.start(*place, (await store.policies.stored()).named(policy))
        except NoSuchPolicy as error:
            raise UsageError(str(error)) from None
    if conversion is None:
        raise UsageError(
            f"the bucket has the policy {name_of(bucket.storage_policy)} and no conversion; --policy NAME starts one"
        )
    if rate is None and paused is None:
        return conversion
    if conversion.finished:
        raise UsageError("the bucket's conversion is done; --policy NAME starts another")
    return await conversions.steer(*place, paused=paused, bytes_per_s=None if rate is None else max(0, rate))


async def _wait(store: ObjectStore, conversion: Conversion, *, quiet: bool) -> Conversion:
    """Follow a conversion to its end. An outage does not end the waiting."""
    import trio

    from proxy.conversion.progress import BucketConversions
    from proxy.store.model import Unavailable
    from ringstead.errors import RingsteadError

    with _display(quiet=quiet) as draw:
        while not conversion.finished:
            draw(conversion, store.now_us())
            await trio.sleep(POLL_S)
            try:
                now = await BucketConversions(store).stored(conversion.account, conversion.bucket.encode())
            except Unavailable:
                continue
            if now is None or now.id != conversion.id:
                raise RingsteadError("the bucket was deleted, or another conversion has replaced this one")
            conversion = now
    return conversion


@contextmanager
def _display(*, quiet: bool) -> Iterator[Callable[[Conversion, int], None]]:
    """A bar on a terminal; elsewhere a line now and then, on stderr."""
    if quiet or not sys.stdout.isatty():
        said_state, said_us = "", 0

        def say(conversion: Conversion, now_us: int) -> None:
            nonlocal said_state, said_us
            if not quiet and (conversion.state(now_us) != said_state or now_us >= said_us + LOG_LINE_US):
                said_state, said_us = conversion.state(now_us), now_us
                click.echo(_progress_text(conversion, now_us), err=True)

        yield say
        return
    from rich.progress import BarColumn, Progress, TextColumn

    with Progress(BarColumn(bar_width=20), TextColumn("{task.description}", markup=False), transient=True) as bar:
        task = bar.add_task("", total=1.0)
        yield lambda one, now_us: bar.update(task, completed=one.share, description=_progress_text(one, now_us))


def _progress_text(conversion: Conversion, now_us: int) -> str:
    progress, state = conversion.progress, conversion.state(now_us)
    text = (
        f"{conversion.share:.0%}, {size_text(progress.checked_bytes)} of {size_text(conversion.total_bytes)}, {state}"
    )
    return f"{text}: {progress.problem}" if state == "retrying" else text


def _project(conversion: Conversion) -> str:
    return conversion.account.removeprefix("AUTH_")


def describe(conversion: Conversion, now_us: int) -> dict[str, Any]:
    from proxy.store.storage_classes.policy_table import name_of

    progress = conversion.progress
    return {
        "project": _project(conversion),
        "bucket": conversion.bucket,
        "policy": name_of(conversion.policy),
        "state": conversion.state(now_us),
        "share": round(conversion.share, 4),
        "total_objects": conversion.total_objects,
        "total_bytes": conversion.total_bytes,
        "checked_objects": progress.checked_objects,
        "checked_bytes": progress.checked_bytes,
        "converted_objects": progress.converted_objects,
        "converted_bytes": progress.converted_bytes,
        "failed_objects": progress.failed_objects,
        "failed_passes": progress.failed_passes,
        "problem": progress.problem,
        "bytes_per_s": conversion.bytes_per_s or None,
        "started_us": conversion.started_us,
        "finished_us": progress.finished_us or None,
    }


def _lines(conversion: Conversion, now_us: int) -> Iterator[str]:
    from proxy.store.storage_classes.policy_table import name_of

    progress, bucket, policy = conversion.progress, conversion.bucket, name_of(conversion.policy)
    converted = f"{count_text(progress.converted_objects, 'object')} ({size_text(progress.converted_bytes)})"
    if conversion.finished:
        took = short_duration(max(0, progress.finished_us - conversion.started_us) / 1e6, coarse=True)
        yield f"{bucket} has the policy {policy}. Converted {converted} in {took}."
        return
    limit = f", at most {size_text(conversion.bytes_per_s)}/s" if conversion.bytes_per_s else ""
    yield f"Converting {bucket} to the policy {policy}{limit}."
    yield f"  checked    {_progress_text(conversion, now_us)}"
    yield f"  converted  {converted}"
    if conversion.paused:
        yield "Objects that were under way at the pause still finish, so these counts can rise for a few seconds."
        yield f"`ringstead bucket convert {bucket} --resume` resumes the conversion."
    elif conversion.state(now_us) == "waiting" and now_us - conversion.started_us > LOG_LINE_US:
        yield "No node works on it: `ringstead daemon converter` shows whether a node's converter is paused or busy."
    else:
        yield f"`ringstead bucket convert {bucket} --wait` shows the progress."


def _show_all(conversions: list[Conversion], now_us: int, *, as_json: bool) -> None:
    described = [describe(one, now_us) for one in conversions]
    if as_json:
        click.echo(json.dumps(described))
        return
    if not described:
        click.echo("No bucket has been converted. `ringstead bucket convert BUCKET --policy NAME` starts a conversion.")
        return
    rows = [
        [
            *(one[key] for key in ("project", "bucket", "policy", "state")),
            f"{one['share']:.0%}",
            f"{one['converted_objects']:,}",
            size_text(one["converted_bytes"]),
            f"{size_text(one['bytes_per_s'])}/s" if one["bytes_per_s"] else "no limit",
        ]
        for one in described
    ]
    left = ["PROJECT", "BUCKET", "POLICY", "STATE"]
    print_table([*left, "CHECKED", "CONVERTED", "COPIED", "RATE"], rows, left=left)
