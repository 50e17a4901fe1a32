"""`ringstead bucket replicate`: sets up a bucket's copy at another site, and shows the backlog."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from ringstead.commands.cluster.bucket_lookup import lookup_bucket
from ringstead.commands.cluster.remotes import with_sites
from ringstead.commands.options import config_option, data_option, json_option
from ringstead.commands.output import count_text, print_table
from ringstead.commands.progress import Progress
from ringstead.errors import UsageError
from ringstead.settings.sizes import Base, decimal_size_text, parse_size
from ringstead_common.control_characters import escape_unprintable
from ringstead_common.duration_text import short_duration
from ringstead_common.messages import short

if TYPE_CHECKING:
    from proxy.sites.service import Sites
    from proxy.sites.status import LinkStatus
    from proxy.store.bucket_settings.settings import ContainerSettings
    from proxy.store.bucket_settings.site_rules import Link

POLL_S: Final = 0.5
LOG_LINE_S: Final = 30.0
"""Between two lines of progress where the output is no terminal."""


@click.command()
@click.argument("name", required=False)
@click.option("--to", "target", metavar="REMOTE/BUCKET", help="The target. A bucket can have several.")
@click.option("--project", metavar="NAME", help="The bucket's project. Needed if it was created through Swift.")
@click.option("--create", is_flag=True, help="Create the target bucket, with this bucket's versioning and object lock.")
@click.option("--prefix", help="Only keys that begin with this.")
@click.option("--tag", "tags", multiple=True, metavar="KEY=VALUE", help="Only objects with this tag; can be repeated.")
@click.option(
    "--deletions",
    type=click.Choice(["none", "markers", "all"]),
    help="Which deletions to replicate: delete markers, or permanent deletions too.  [none]",
)
@click.option("--limit", metavar="RATE", help="The bandwidth limit, such as 50MB/s or 100Mbit/s; -1 is no limit.")
@click.option("--storage-class", metavar="CLASS", help="The storage class of the copies.  [the target's default]")
@click.option("--kms-key", metavar="KEY", help="The target's key for objects with SSE-KMS.  [the same name]")
@click.option("--resume/--pause", "enabled", default=None, help="Resume or pause replication.")
@click.option("--stop", is_flag=True, help="Remove the rule. The copies stay.")
@click.option("--wait", is_flag=True, help="Wait for the backlog. Exit with 1 unless the target lists every copy.")
@data_option
@config_option
@json_option
def replicate(
    name: str | None,
    target: str | None,
    project: str | None,
    create: bool,
    limit: str | None,
    stop: bool,
    wait: bool,
    data: Path,
    config: Path | None,
    as_json: bool,
    **options: Any,
) -> int:
    """Replicate the bucket NAME to another site.

    Existing and new objects are copied in the background. Repeat the command to change an option; the others stay. Without
    options it shows the backlog, and without NAME that of all buckets.
    """
    changes, rate = _rule_changes(options), rate_of(limit)
    sets = bool(changes or create or rate is not None)
    if not name and (name == "" or sets or target is not None or stop or wait):
        raise UsageError("name a bucket; `ringstead bucket replicate` alone lists all that are replicated")
    if stop and (sets or wait):
        raise UsageError("--stop removes the rule; leave out the other options")

    async def run(sites: Sites) -> int:
        from proxy.store.names import project_of

        if not name:
            statuses = [one for one in await sites.statuses() if project in (None, project_of(one.account))]
            print_statuses(statuses, sites.store.now_us(), as_json)
            return 0
        source = await lookup_bucket(sites.store, name, project)
        if stop:
            await stop_link(sites, source, target, as_json)
            return 0
        if sets or target is not None:
            await set_link(sites, source, target, changes, rate, create=create)
        return await show(sites, source, target, wait=wait, as_json=as_json)

    return with_sites(data, config, run)


def chosen_link(source: ContainerSettings, target: str | None) -> Link:
    """The link to `target`, or the only one. Raises UsageError."""
    links, name = [link for link in source.links if _is_to(link, target)], source.container.decode()
    if not source.links:
        raise UsageError(f"{name} is not replicated; `replicate` with --to REMOTE/BUCKET starts replication")
    if len(links) != 1:
        raise UsageError(f"name a target of {name} with --to: {', '.join(link.target for link in source.links)}")
    return links[0]


async def set_link(
    sites: Sites,
    source: ContainerSettings,
    target: str | None,
    changes: Mapping[str, Any],
    rate: int | None,
    *,
    create: bool,
) -> None:
    """Add a link, or change it. `changes` are fields of its rule."""
    from proxy.sites.errors import TargetMissing
    from proxy.store.bucket_settings.site_rules import Link

    if target is None or any(_is_to(link, target) for link in source.links):
        link = chosen_link(source, target)
        if not changes and rate is None and not create:
            return
    else:
        remote, _, bucket = target.strip().rstrip("/").partition("/")
        if not remote or not bucket:
            raise UsageError(f"--to {short(target)!r}: write REMOTE/BUCKET")
        link = Link(remote, bucket)
    if len(link.rules) > 1 and changes:
        raise UsageError(f"{link.target} has several rules; change them with S3's PutBucketReplication")
    rules = tuple(replace(rule, **changes) for rule in link.rules)
    link = replace(link, rules=rules, bytes_per_s=link.bytes_per_s if rate is None else rate)
    try:
        await sites.put_link(source.account, source.container, link, admin=True, create=create)
    except TargetMissing as error:
        raise UsageError(f"{error}, or add --create") from error


async def stop_link(sites: Sites, source: ContainerSettings, target: str | None, as_json: bool) -> None:
    link = chosen_link(source, target)
    await sites.remove_link(source.account, source.container, link.target)
    click.echo("[]" if as_json else f"nothing is copied to {link.target} any more; the copies there stay")


async def show(sites: Sites, source: ContainerSettings, target: str | None, *, wait: bool, as_json: bool) -> int:
    """Print the state of a bucket's links, with `wait` once they have no backlog. Returns the exit code."""
    import trio

    from proxy.sites.status import status_of

    store = sites.store
    progress = Progress(fit=True, timed=False)
    next_line_s = 0.0
    verified: set[str] = set()  # links whose targets are listed during this wait, by the daemon or here
    while True:
        source = await store.settings(source.account, source.container)
        statuses = [await status_of(store, source, link) for link in source.links if _is_to(link, target)]
        busy = [one for one in statuses if one.link.enabled and one.backlog]
        verified.update(one.link.id for one in statuses if one.copies_existing)
        unverified = [one.link for one in statuses if one.state == "in sync" and one.link.id not in verified]
        if wait and unverified and not busy:
            for link in unverified:
                await sites.verify(source, link)
                verified.add(link.id)
            continue
        if not (wait and busy):
            break
        if progress.is_on_terminal or trio.current_time() >= next_line_s:
            next_line_s = trio.current_time() + LOG_LINE_S
            text = f"{sum(one.backlog for one in busy):,} waiting; {busy[0].progress.problem or busy[0].state}"
            progress.show(text)
        await trio.sleep(POLL_S)
    progress.clear()
    print_statuses(statuses, store.now_us(), as_json)
    return int(wait and (not statuses or any(one.state != "in sync" for one in statuses)))


def print_statuses(statuses: Sequence[LinkStatus], now_us: int, as_json: bool) -> None:
    """A table, and below it what fails."""
    if as_json:
        click.echo(json.dumps([status_fields(one, now_us) for one in statuses]))
        return
    if not statuses:
        click.echo("nothing is replicated; --to REMOTE/BUCKET starts replication")
        return
    rows = [
        [
            *(printable(one.container), one.link.target, one.state, f"{one.backlog:,}", f"{one.failed_count:,}"),
            short_duration(one.oldest_s(now_us), coarse=True) if one.oldest_us else "",
            rules_text(one.link),
        ]
        for one in statuses
    ]
    columns = ["BUCKET", "TARGET", "STATE", "WAITING", "FAILED", "OLDEST", "RULE"]
    print_table(columns, rows, left=[*columns[:3], "RULE"])
    for one in statuses:
        if one.state == "blocked":
            click.echo(f"{one.link.target}: {one.progress.problem}")
        for key, failure in one.failures:
            click.echo(f"{one.link.target}/{printable(key)}: {failure.reason}")


def status_fields(status: LinkStatus, now_us: int) -> dict[str, Any]:
    from proxy.store.names import project_of

    return {
        "project": project_of(status.account),
        "bucket": status.container.decode(),
        "target": status.link.target,
        "state": status.state,
        "backlog": status.backlog,
        "oldest_s": status.oldest_s(now_us),
        "failed_count": status.failed_count,
        "failures": [{"key": key.decode(), "reason": failure.reason} for key, failure in status.failures],
        "problem": status.progress.problem,
        "compared_s": status.progress.finished_us / 1e6 or None,
        "bytes_per_s": status.link.bytes_per_s or None,
        "rules": [asdict(rule) for rule in status.link.rules],
    }


def rules_text(link: Link) -> str:
    """`logs/*, no deletions, 50 MB/s`."""
    rule = link.rules[0]
    words = [f"{rule.prefix}*"] if rule.prefix else []
    words += [f"{key}={value}" for key, value in rule.tags]
    words.append("all deletions" if rule.deletions else "delete markers" if rule.delete_markers else "no deletions")
    if rule.storage_class:
        words.append(f"as {rule.storage_class}")
    if len(link.rules) > 1:
        words = [count_text(len(link.rules), "rule")]
    if link.bytes_per_s:
        words.append(f"{decimal_size_text(link.bytes_per_s)}/s")
    return printable(", ".join(words).encode())


def printable(name: bytes) -> str:
    """A user's name for something, without characters that a terminal would act on."""
    return escape_unprintable(name.decode(errors="replace"))


def rate_of(text: str | None) -> int | None:
    """Bytes a second of --limit; 0 for no limit. Raises UsageError."""
    if text is None or text.strip() == "-1":
        return None if text is None else 0
    if not (rate := parse_size(text, Base.DECIMAL)):
        raise UsageError(f"--limit {short(text)!r} is not a rate: write 50MB/s, 100Mbit/s, or -1 for no limit")
    return max(1, int(rate))


def _is_to(link: Link, target: str | None) -> bool:
    return target is None or link.target == target.strip().rstrip("/")


def _rule_changes(options: dict[str, Any]) -> dict[str, Any]:
    from proxy.s3.errors import S3Error
    from proxy.s3.request.tags import check_tags

    tags, deletions = options.pop("tags"), options.pop("deletions")
    changes = {name: value for name, value in options.items() if value is not None}
    if any("\ud800" <= char <= "\udfff" for char in "".join((*tags, options["prefix"] or ""))):
        raise UsageError("a prefix or tag is not UTF-8; check the terminal's encoding")
    if deletions is not None:
        changes |= {"delete_markers": deletions != "none", "deletions": deletions == "all"}
    if tags:
        if not all("=" in tag for tag in tags if tag):
            raise UsageError("write --tag KEY=VALUE, or --tag '' to remove the filter")
        try:
            changes["tags"] = check_tags(tuple(tag.partition("=")[::2] for tag in tags if tag))
        except S3Error as error:
            raise UsageError(f"--tag: {error.message}") from None
    return changes
