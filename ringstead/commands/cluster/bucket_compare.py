"""`ringstead bucket compare`: asks a bucket's target whether it has what the rules say."""

from __future__ import annotations

import json
import time
from collections import Counter
from contextlib import aclosing
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.cluster.bucket_lookup import lookup_bucket
from ringstead.commands.cluster.bucket_replicate import chosen_link, printable
from ringstead.commands.cluster.remotes import with_sites
from ringstead.commands.options import config_option, data_option, json_option
from ringstead.errors import UsageError

if TYPE_CHECKING:
    from proxy.sites.service import Sites
    from proxy.store.bucket_settings.settings import ContainerSettings

SHOWN_MAX: Final = 1000
"""How many differences of each kind are shown. All are counted."""
PROGRESS_S: Final = 5.0


@click.command()
@click.argument("name")
@click.option("--to", "target", metavar="REMOTE/BUCKET", help="The target, if the bucket has several.")
@click.option("--project", metavar="NAME", help="The bucket's project. Needed if it was created through Swift.")
@click.option("--deep", is_flag=True, help="Also compare metadata, tags and locks: two requests for each version.")
@click.option("--repair", is_flag=True, help="Send missing versions, tags and locks again, also those from the target.")
@data_option
@config_option
@json_option
def compare(
    name: str, target: str | None, project: str | None, data: Path, config: Path | None, **options: bool
) -> int:
    """Compare a bucket with its copy.

    Exits with 1 if a version is missing or differs there. Extra versions at the target are listed, but are not an error.
    """

    async def run(sites: Sites) -> int:
        return await compare_link(sites, await lookup_bucket(sites.store, name, project), target, **options)

    return with_sites(data, config, run)


async def compare_link(
    sites: Sites, source: ContainerSettings, to: str | None, *, deep: bool, repair: bool, as_json: bool
) -> int:
    """Print the differences. Returns the exit code."""
    from proxy.sites import differences
    from proxy.sites.differences import Finding
    from proxy.store.sites.ledger import Ledger

    link = chosen_link(source, to)
    if not link.enabled:
        raise UsageError(f"replication to {link.target} is paused; --resume it first")
    ledger = Ledger(sites.store.containers, link.id)
    target = await sites.open_target(source, link)
    counts, shown, told_s = Counter[Finding](), [], time.monotonic()
    versions = differences.compare(link, ledger, target, deep=deep, repair=repair)
    async with aclosing(target.client), aclosing(versions):
        async for one in versions:
            counts[one.finding] += 1
            if one.finding is not Finding.SAME and counts[one.finding] <= SHOWN_MAX:
                shown.append({"key": one.key.decode(), "version_id": one.version_id, "finding": one.finding})
                if not as_json:
                    click.echo(f"{one.finding:<15} {printable(one.key)}  {printable(one.version_id.encode())}")
            if time.monotonic() > told_s + PROGRESS_S:
                told_s = time.monotonic()
                click.echo(f"{counts.total():,} versions compared", err=True)
    differs = bool(counts.keys() - {Finding.SAME, Finding.EXTRA})
    if repair:
        await sites.compare_again(link.id)
    if as_json:
        click.echo(json.dumps({"target": link.target, "counts": counts, "differences": shown}))
        return int(differs)
    totals = ", ".join(f"{counts[kind]:,} {kind}" for kind in Finding if counts[kind]) or "no objects"
    click.echo(f"{link.target}: {totals}")
    if differs and repair:
        click.echo("the repair runs in the background; `replicate --wait` shows the progress")
        if counts[Finding.DELETING]:
            click.echo("the target is still replicating those deletions; to undo them, stop its rule and repair again")
        if counts[Finding.CONTENT] or counts[Finding.NOT_CURRENT]:
            click.echo("what was written at the target stays; to replace it, delete it there and repair again")
    elif differs and await ledger.queue.page(1):
        click.echo("changes are still on their way; `replicate --wait` waits for them")
    return int(differs)
