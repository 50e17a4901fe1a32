"""`ringstead bucket create` and `bucket storage-policy`: the storage policy that a bucket's new objects get."""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from ringstead.commands.cluster.project_check import check_project
from ringstead.commands.options import config_option, data_option, json_option
from ringstead.commands.output import print_table
from ringstead.errors import RingsteadError, UsageError

if TYPE_CHECKING:
    from proxy.store.store import ObjectStore


@click.command()
@click.argument("name")
@click.option("--project", required=True, metavar="NAME", help="The project that owns it.")
@click.option("--policy", metavar="NAME", help="Its storage policy.  [the cluster's default]")
@data_option
@config_option
@json_option
def create(name: str, project: str, policy: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """Create a bucket for S3 and Swift."""
    from proxy.s3.errors import S3Error
    from proxy.s3.request.names import check_new_bucket
    from proxy.store.bucket_names import BucketNames
    from proxy.store.catalogs import is_live
    from proxy.store.names import CONTAINER, container_key
    from ringstead.commands.access import with_store

    container, account = name.encode(errors="replace"), f"AUTH_{project}"
    try:
        check_new_bucket(container)
    except S3Error:
        raise UsageError("a bucket's name has 3 to 63 lower-case letters, digits, hyphens and dots") from None

    async def work(store: ObjectStore) -> dict[str, Any]:
        await check_project(store, project)
        metadata = {} if policy is None else await _metadata_of(store, policy)
        known = await store.certain_catalog(CONTAINER, container_key(account, container))
        if known is not None and is_live(known):
            raise RingsteadError(f"the bucket {name} exists; `ringstead bucket storage-policy` changes its policy")
        if await BucketNames(store, store.now_us).claim(container, account) != account:
            raise RingsteadError(f"another project has the bucket {name}; choose another name")
        await store.create_container(account, container, metadata)
        return await _describe(store, account, container)

    made = with_store(data, config, work)
    click.echo(json.dumps(made) if as_json else f"Created {name} with the policy {made['policy']} ({made['layout']}).")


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
    """Show the storage policy of the bucket NAME; with POLICY, set it for new objects.

    Existing objects stay as they are. `ringstead bucket convert` changes those too.
    """
    from proxy.store.bucket_names import BucketNames
    from proxy.store.model import NoSuchContainer
    from proxy.store.quotas.usage import usage_by_bucket
    from ringstead.commands.access import with_store

    if name == "" or not (name or project):
        raise UsageError("name a bucket, or a project with --project")

    async def work(store: ObjectStore) -> list[dict[str, Any]]:
        if name is None:
            await check_project(store, str(project))
            names = await usage_by_bucket(store.containers, f"AUTH_{project}")
            return [await _describe(store, f"AUTH_{project}", container) for container in names]
        container = name.encode(errors="replace")
        account = f"AUTH_{project}" if project else await BucketNames(store, store.now_us).owner(container)
        if account is None:
            raise UsageError(f"there is no bucket {name!r}; for a container that Swift made, add --project")
        try:
            if policy is not None:
                await _set_policy(store, account, container, policy)
            return [await _describe(store, account, container)]
        except NoSuchContainer:
            raise UsageError(f"the project has no bucket {name!r}; `--project` alone lists its buckets") from None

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
    from proxy.store.settings import CONVERSION

    if await BucketConversions(store).is_under_way(await store.settings(account, container)):
        raise RingsteadError(f"the bucket is being converted; wait, or use `ringstead bucket convert --policy {name}`")
    await store.update_container(account, container, {**await _metadata_of(store, name), CONVERSION: ""})


async def _metadata_of(store: ObjectStore, name: str) -> dict[str, str]:
    from proxy.store.policies.policy import STORAGE_POLICY, pack_policy

    return {STORAGE_POLICY: pack_policy((await store.policies.stored()).named(name))}


async def _describe(store: ObjectStore, account: str, container: bytes) -> dict[str, Any]:
    from proxy.store.policy_table import name_of
    from ring.layout_plan import ring_layout

    policy = (await store.settings(account, container)).storage_policy
    return {
        "project": account.removeprefix("AUTH_"),
        "bucket": container.decode(),
        "policy": name_of(policy),
        "layout": str(policy.layout if policy else ring_layout(store.cluster.ring)),
    }


COMMANDS: Final = (create, storage_policy)
