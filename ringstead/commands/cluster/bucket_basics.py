"""`ringstead bucket list`, `create`, `show` and `delete`.

These four read $RINGSTEAD_PROJECT, as the commands for servers do. The other bucket commands don't: there a project alone
means all its buckets, and a variable must not turn a bucket's quota into a project's.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from ringstead.commands.cluster.bucket_lookup import lookup_bucket
from ringstead.commands.cluster.bucket_policies import describe_policy, policy_metadata
from ringstead.commands.cluster.bucket_replicate import printable
from ringstead.commands.cluster.project_check import check_project
from ringstead.commands.figures import size_text
from ringstead.commands.options import F, config_option, data_option, json_option
from ringstead.commands.output import print_table
from ringstead.errors import RingsteadError, UsageError
from ringstead_common.messages import short

if TYPE_CHECKING:
    from proxy.identity.project_buckets import ProjectBucket
    from proxy.store.bucket_settings.settings import ContainerSettings
    from proxy.store.store import ObjectStore


def _project_option(meaning: str, default: str) -> Callable[[F], F]:
    text = f"{meaning}  [$RINGSTEAD_PROJECT, or {default}]"
    return click.option("--project", envvar="RINGSTEAD_PROJECT", metavar="NAME", help=text)


@click.command(name="list")
@_project_option("Only this project's buckets.", "all projects")
@data_option
@config_option
@json_option
def list_(project: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """List buckets.

    Counts and sizes lag by a few seconds, and leave out older versions. `bucket show` has exact figures.
    """
    from proxy.identity.project_buckets import list_buckets, possible_owners
    from ringstead.commands.access import with_store

    async def work(store: ObjectStore) -> None:
        if project:
            await check_project(store, project)
        found = await list_buckets(store, [project] if project else await possible_owners(store))
        if as_json:
            click.echo(json.dumps([_listed(one) for one in found]))
        elif found:
            _print_list(found)
        elif project and (others := await list_buckets(store, await possible_owners(store), limit=1)):
            click.echo(f"Project {project} has no buckets. Other projects do: try --project {others[0].project}.")
        else:
            click.echo("There are no buckets yet. `ringstead bucket create NAME` creates one.")

    with_store(data, config, work)


def _listed(bucket: ProjectBucket) -> dict[str, Any]:
    from proxy.store.storage_classes.policy_table import name_of

    return {
        "project": bucket.project,
        "bucket": bucket.name,
        "policy": name_of(bucket.row.policy),
        "created": _moment(bucket.row.timestamp),
        "size_bytes": bucket.row.size_bytes,
        "object_count": bucket.row.object_count,
    }


def _print_list(buckets: list[ProjectBucket]) -> None:
    rows = [
        [
            *(printable(one["bucket"].encode()), one["project"], one["policy"], one["created"][:10]),
            *(f"{one['object_count']:,}", size_text(one["size_bytes"])),
        ]
        for one in map(_listed, buckets)
    ]
    left = ["BUCKET", "PROJECT", "POLICY", "CREATED"]
    print_table([*left, "OBJECTS", "SIZE"], rows, left=left)


def _moment(timestamp: int) -> str:
    from storage_node.timestamp import microseconds

    return datetime.fromtimestamp(microseconds(timestamp) / 1e6, UTC).isoformat(timespec="seconds")


@click.command()
@click.argument("name")
@_project_option("The project that will own the bucket.", "default")
@click.option("--policy", metavar="NAME", help="Its storage policy.  [the cluster's default]")
@data_option
@config_option
@json_option
def create(name: str, project: str | None, policy: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """Create a bucket for S3 and Swift."""
    from proxy.identity.profiles import DEFAULT_PROJECT
    from proxy.s3.errors import S3Error
    from proxy.s3.request.names import check_new_bucket
    from ringstead.commands.access import with_store

    owner = DEFAULT_PROJECT if project is None else project
    try:
        check_new_bucket(name.encode(errors="replace"))
    except S3Error:
        raise UsageError(
            f"S3 does not allow the name {short(name)!r}: use 3 to 63 lower-case letters and digits, with hyphens or "
            "single dots between them, and no IP address or prefix or suffix that AWS reserves"
        ) from None

    async def work(store: ObjectStore) -> tuple[dict[str, Any], str]:
        await check_project(store, owner)
        note = await _note_on_keys(store, owner) if project is None else ""
        await _create(store, f"AUTH_{owner}", name, {} if policy is None else await policy_metadata(store, policy))
        return await describe_policy(store, f"AUTH_{owner}", name.encode()), note

    made, note = with_store(data, config, work)
    text = f"Created {name} in project {owner}, with the storage policy {made['policy']} ({made['layout']})."
    click.echo(json.dumps(made) if as_json else text)
    if note:
        click.echo(note, err=True)


async def _create(store: ObjectStore, account: str, name: str, metadata: dict[str, str]) -> None:
    from proxy.store.bucket_names import BucketNames
    from proxy.store.listings.catalogs import is_live
    from proxy.store.names import CONTAINER, container_key, project_of

    container, names = name.encode(), BucketNames(store, store.now_us)
    known = await store.certain_catalog(CONTAINER, container_key(account, container))
    if known is not None and is_live(known):
        raise RingsteadError(f"the bucket {name} exists already; `ringstead bucket show {name}` describes it")
    if (owner := await names.claim(container, account)) != account:
        raise RingsteadError(f"project {project_of(owner)} has the bucket {name}; choose another name")
    await store.create_container(account, container, metadata)
    await names.claim(container, account)  # a deletion may have released it meanwhile


async def _note_on_keys(store: ObjectStore, project: str) -> str:
    """Empty if some access key acts in the project."""
    from proxy.identity.user_store import UserStore

    users = UserStore(store)
    records = await users.all() + await users.iam_users()
    with_keys = {record.project_of(key) for record in records for key in record.user.access_keys}
    if not with_keys or project in with_keys:
        return ""
    return (
        f"note: no access key belongs to project {project}, so `aws s3 ls` won't show this bucket. "
        f"To choose a project, add --project {'admin' if 'admin' in with_keys else min(with_keys)} or set RINGSTEAD_PROJECT."
    )


@click.command()
@click.argument("name")
@_project_option("The bucket's project.", "the owner of the name in S3")
@data_option
@config_option
@json_option
def show(name: str, project: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """Show a bucket's size, settings and access."""
    from ringstead.commands.access import with_store

    async def work(store: ObjectStore) -> dict[str, Any]:
        return await _describe(store, await lookup_bucket(store, name, project))

    shown = with_store(data, config, work)
    if as_json:
        click.echo(json.dumps(shown))
        return
    size_max, count_max = shown["size_bytes_max"], shown["object_count_max"]
    lines = {
        **{key: shown[key] for key in ("bucket", "project", "created")},
        "size": size_text(shown["size_bytes"]) + ("" if size_max is None else f" of {size_text(size_max)}"),
        "objects": f"{shown['object_count']:,}" + ("" if count_max is None else f" of {count_max:,}"),
        "storage policy": f"{shown['policy']} ({shown['layout']})",
        "versioning": shown["versioning"],
        **{key.replace("_", " "): "on" if shown[key] else "off" for key in ("object_lock", "encryption", "website")},
        "replication": ", ".join(shown["replication"]) or "off",
        "access": shown["access"],
    }
    for label, value in lines.items():
        click.echo(f"{label:<15} {printable(value.encode(errors='replace'))}")


async def _describe(store: ObjectStore, bucket: ContainerSettings) -> dict[str, Any]:
    from proxy.access.granted_rights import summarize_rights
    from proxy.identity.user_store import UserStore
    from proxy.store.quotas.usage import bucket_usage

    rights = summarize_rights(bucket, await UserStore(store).names_by_id() if bucket.grants else {})
    size_bytes_max, object_count_max = bucket.quota or (None, None)
    return {
        **await describe_policy(store, bucket.account, bucket.container),
        "created": _moment(bucket.created),
        **(await bucket_usage(store.containers, bucket.account, bucket.container))._asdict(),
        "size_bytes_max": size_bytes_max,
        "object_count_max": object_count_max,
        "versioning": bucket.versioning.lower() or "off",
        "object_lock": bucket.object_lock is not None,
        "encryption": bucket.encryption is not None,
        "website": bool(bucket.website),
        "replication": [link.target for link in bucket.links],
        "access": rights.text,
        "public": [right.label for right in rights.public],
    }


@click.command()
@click.argument("name")
@_project_option("The bucket's project.", "the owner of the name in S3")
@data_option
@config_option
@json_option
def delete(name: str, project: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """Delete an empty bucket.

    A bucket with objects or older versions is refused. Unfinished uploads are deleted with the bucket.
    """
    from proxy.s3.buckets.buckets import Buckets
    from proxy.s3.objects.upload_store import UploadStore
    from proxy.s3.settings import S3Settings
    from proxy.store.bucket_names import BucketNames
    from proxy.store.model import ContainerNotEmpty
    from proxy.store.names import project_of
    from ringstead.commands.access import with_store

    async def work(store: ObjectStore) -> str:
        bucket, settings = await lookup_bucket(store, name, project), S3Settings()
        if bucket.source:  # only a proxy's store knows sources, and refuses this itself
            raise RingsteadError(f"the bucket {name!r} still reads from another server; finish its import first")
        uploads = UploadStore(store, settings, store.now_us, os.urandom)
        try:
            await Buckets(store, BucketNames(store, store.now_us), uploads, settings).delete(
                bucket.account, bucket.container
            )
        except ContainerNotEmpty:
            raise RingsteadError(
                f"the bucket {name!r} still has objects or older versions; empty it in the console or with an S3 client"
            ) from None
        return project_of(bucket.account)

    owner = with_store(data, config, work)
    text = f"Deleted {printable(name.encode())} from project {owner}."
    click.echo(json.dumps({"project": owner, "bucket": name}) if as_json else text)


COMMANDS: Final = (list_, create, show, delete)
