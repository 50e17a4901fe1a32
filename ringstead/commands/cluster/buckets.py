"""`ringstead bucket`: the group of commands, and the usage and quotas of buckets and projects."""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.cluster import bucket_basics
from ringstead.commands.cluster.bucket_compare import compare
from ringstead.commands.cluster.bucket_convert import convert
from ringstead.commands.cluster.bucket_lookup import lookup_bucket
from ringstead.commands.cluster.bucket_policies import storage_policy
from ringstead.commands.cluster.bucket_replicate import replicate
from ringstead.commands.cluster.default_cors import default_cors
from ringstead.commands.cluster.project_check import check_project as check_project
from ringstead.commands.figures import size_text
from ringstead.commands.groups import Group
from ringstead.commands.options import config_option, data_option, json_option
from ringstead.commands.output import print_table
from ringstead.commands.sizes import LIMIT
from ringstead.errors import UsageError

if TYPE_CHECKING:
    from proxy.store.bucket_settings.quota_limits import Quota
    from proxy.store.quotas.usage import Usage
    from proxy.store.store import ObjectStore


@click.group(cls=Group, commands=[*bucket_basics.COMMANDS, storage_policy, convert, replicate, compare, default_cors])
def bucket() -> None:
    """Create, list, limit and replicate buckets."""


@bucket.command()
@click.argument("name", required=False)
@click.option("--project", metavar="NAME", help="Without a bucket: all buckets of this project together.")
@click.option("--size", type=LIMIT, metavar="SIZE", help="The size limit, such as 500G; -1 is no limit.")
@click.option("--objects", type=click.IntRange(-1), help="The limit on the number of objects; -1 is no limit.")
@data_option
@config_option
@json_option
def quota(
    name: str | None,
    project: str | None,
    size: int | None,
    objects: int | None,
    data: Path,
    config: Path | None,
    as_json: bool,
) -> None:
    """Show or set the quota of a bucket or project."""
    from ringstead.commands.access import Target, open_store, run_command

    if name == "":
        raise UsageError("the bucket's name is empty; leave it out to mean the whole project")
    if not name and not project:
        raise UsageError("name a bucket, or a project with --project")
    if max(size or 0, objects or 0) >= 1 << 63:
        raise UsageError("a quota must be below 2^63; -1 is no limit")
    settings = Target(data, config).settings()

    async def run() -> list[dict[str, Any]]:
        async with open_store(settings) as store:
            if name:
                return [await _of_bucket(store, name, project, (size, objects))]
            return await _of_project(store, str(project), (size, objects))

    lines = run_command(run)
    if as_json:
        click.echo(json.dumps(lines))
        return
    rows = [
        [
            line["bucket"] or f"all of {line['project']}",
            size_text(line["size_bytes"]),
            "no limit" if line["size_bytes_max"] is None else size_text(line["size_bytes_max"]),
            f"{line['object_count']:,}",
            "no limit" if line["object_count_max"] is None else f"{line['object_count_max']:,}",
        ]
        for line in lines
    ]
    print_table(["BUCKET", "SIZE", "QUOTA", "OBJECTS", "QUOTA"], rows, left=["BUCKET"])


async def _of_bucket(
    store: ObjectStore, name: str, project: str | None, limits: tuple[int | None, int | None]
) -> dict[str, Any]:
    from proxy.store.bucket_settings.quota_limits import CONTAINER_QUOTA
    from proxy.store.quotas.usage import bucket_usage

    settings = await lookup_bucket(store, name, project)
    account, container = settings.account, settings.container
    if changes := _changes(CONTAINER_QUOTA, limits):
        await store.update_container(account, container, changes)
        settings = await store.settings(account, container)
    return _line(account, name, await bucket_usage(store.containers, account, container), settings.quota)


async def _of_project(store: ObjectStore, project: str, limits: tuple[int | None, int | None]) -> list[dict[str, Any]]:
    from proxy.store.bucket_settings.quota_limits import ACCOUNT_QUOTA, quota_of
    from proxy.store.quotas.usage import Usage, usage_by_bucket

    account = f"AUTH_{project}"
    await check_project(store, project)
    if changes := _changes(ACCOUNT_QUOTA, limits):
        await store.create_account(account, changes)
    lines, total = [], Usage()
    for container, usage in (await usage_by_bucket(store.containers, account)).items():
        lines.append(_line(account, container.decode(), usage, (await store.settings(account, container)).quota))
        total = total.plus(usage)
    return [*lines, _line(account, "", total, quota_of(await store.account_metadata(account) or {}, ACCOUNT_QUOTA))]


def _changes(items: tuple[str, str], limits: tuple[int | None, int | None]) -> dict[str, str]:
    return {
        item: "" if limit < 0 else str(limit) for item, limit in zip(items, limits, strict=True) if limit is not None
    }


def _line(account: str, name: str, usage: Usage, limits: Quota | None) -> dict[str, Any]:
    size_bytes, object_count = limits or (None, None)
    names = {"project": account.removeprefix("AUTH_"), "bucket": name}
    return {**names, **usage._asdict(), "size_bytes_max": size_bytes, "object_count_max": object_count}
