"""`ringstead bucket storage-policy`: the storage policy that a bucket's new objects get."""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.cluster.bucket_lookup import lookup_bucket
from ringstead.commands.cluster.project_check import check_project
from ringstead.commands.options import config_option, data_option, json_option
from ringstead.commands.output import print_table
from ringstead.errors import RingsteadError, UsageError

if TYPE_CHECKING:
    from proxy.store.store import ObjectStore


@click.command(name="storage-policy")
@click.argument("name", required=False)
@click.argument("policy", required=False)
@click.option("--project", metavar="NAME", help="Without a bucket: all buckets of this project.")
@data_option
@config_option
@json_option
def storage_policy(
    name: str | None, policy: str | None, project: str | None, data: Path, config: Path | None, as_json: bool
) -> None:
    """Show or set a bucket's storage policy.

    POLICY applies to new objects. `ringstead bucket convert` also changes existing ones.
    """
    from proxy.store.quotas.usage import usage_by_bucket
    from ringstead.commands.access import with_store

    if name == "" or not (name or project):
        raise UsageError("name a bucket, or a project with --project")

    async def work(store: ObjectStore) -> list[dict[str, Any]]:
        if name is None:
            await check_project(store, str(project))
            names = await usage_by_bucket(store.containers, f"AUTH_{project}")
            return [await describe_policy(store, f"AUTH_{project}", container) for container in names]
        bucket = await lookup_bucket(store, name, project)
        if policy is not None:
            await _set_policy(store, bucket.account, bucket.container, policy)
        return [await describe_policy(store, bucket.account, bucket.container)]

    lines = with_store(data, config, work)
    if as_json:
        click.echo(json.dumps(lines))
    elif policy is not None:
        click.echo(f"New objects in {name} get {lines[0]['policy']} ({lines[0]['layout']}).")
        click.echo("Existing objects stay as they are; `ringstead bucket convert` changes them.")
    else:
        columns = ["BUCKET", "POLICY", "LAYOUT"]
        print_table(columns, [[line[column.lower()] for column in columns] for line in lines], left=columns)


async def _set_policy(store: ObjectStore, account: str, container: bytes, name: str) -> None:
    from proxy.conversion.progress import BucketConversions
    from proxy.store.bucket_settings.settings import CONVERSION

    if await BucketConversions(store).is_under_way(await store.settings(account, container)):
        raise RingsteadError(f"the bucket is being converted; wait, or use `ringstead bucket convert --policy {name}`")
    await store.update_container(account, container, {**await policy_metadata(store, name), CONVERSION: ""})


async def policy_metadata(store: ObjectStore, name: str) -> dict[str, str]:
    from proxy.store.policies.policy import STORAGE_POLICY, pack_policy

    return {STORAGE_POLICY: pack_policy((await store.policies.stored()).named(name))}


async def describe_policy(store: ObjectStore, account: str, container: bytes) -> dict[str, Any]:
    from proxy.store.storage_classes.policy_table import name_of
    from ring.layout_plan import ring_layout

    policy = (await store.settings(account, container)).storage_policy
    return {
        "project": account.removeprefix("AUTH_"),
        "bucket": container.decode(),
        "policy": name_of(policy),
        "layout": str(policy.layout if policy else ring_layout(store.cluster.ring)),
    }
