"""`ringstead import`: options, keys, and what an operator reads."""

from __future__ import annotations

import json
import os
import sys
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from ringstead.commands.figures import parse_rate
from ringstead.commands.groups import Group
from ringstead.commands.imports.iam.command import iam
from ringstead.commands.imports.options import (
    ca_option,
    delete_option,
    dry_run_option,
    latest_only_option,
    limit_option,
    overwrite_option,
    parallel_option,
    state_file,
    state_option,
)
from ringstead.commands.imports.remarks import Level, Topic
from ringstead.commands.imports.swift.command import swift
from ringstead.commands.options import config_option, data_option, json_option
from ringstead.commands.output import print_table
from ringstead.errors import RingsteadError, UsageError

if TYPE_CHECKING:
    from ringstead.commands.imports.endpoints import Endpoint, Keys
    from ringstead.commands.imports.survey import BucketPlan, Choices

ACCESS_KEY_VARIABLE: Final = "RINGSTEAD_SOURCE_ACCESS_KEY"
SECRET_KEY_VARIABLE: Final = "RINGSTEAD_SOURCE_SECRET_KEY"
TOKEN_VARIABLE: Final = "RINGSTEAD_SOURCE_SESSION_TOKEN"


@click.group(name="import", cls=Group)
def import_() -> None:
    """Copy data from another S3 or Swift server."""


import_.add_command(swift)
import_.add_command(iam)


@import_.command(name="s3")
@click.option(
    "--from", "source_url", required=True, metavar="URL", help="The old server: http://HOST:PORT or https://HOST."
)
@click.option(
    "--from-keys",
    type=click.Path(path_type=Path, dir_okay=False, exists=True),
    metavar="FILE",
    help="File with its keys: AWS_ACCESS_KEY_ID=… and AWS_SECRET_ACCESS_KEY=…, or MinIO's own settings."
    f"  [${ACCESS_KEY_VARIABLE} and ${SECRET_KEY_VARIABLE}, else a prompt]",
)
@click.option(
    "--to",
    "target_file",
    type=click.Path(path_type=Path, dir_okay=False, exists=True),
    metavar="FILE",
    help="File with AWS_ENDPOINT_URL and keys of the Ringstead user who is to own the buckets.  [credentials.env in --data]",
)
@data_option
@config_option
@click.option("--bucket", "wanted", multiple=True, metavar="NAME", help="Bucket or pattern; repeatable.  [all]")
@click.option(
    "--exclude", "excluded", multiple=True, metavar="NAME", help="Bucket or pattern to leave out; repeatable."
)
@click.option("--rename", multiple=True, metavar="OLD=NEW", help="Another name for a bucket in Ringstead; repeatable.")
@dry_run_option
@click.option(
    "--inspect",
    is_flag=True,
    help="Ask for each object's headers first, to find those that would fail. A dry run does so.",
)
@click.option("--quick", is_flag=True, help="In a dry run, look only at listings and settings.")
@click.option(
    "--from-drive",
    "drives",
    multiple=True,
    type=click.Path(path_type=Path, file_okay=False, exists=True),
    metavar="DIR",
    help="A drive of MinIO, to search for keys that its listings hide; one of each erasure set.",
)
@click.option(
    "--key-list",
    type=click.Path(path_type=Path, dir_okay=False, exists=True),
    metavar="FILE",
    help="Keys to copy even if they are not listed: one BUCKET/KEY on each line.",
)
@click.option("--accept", multiple=True, metavar="NAME", help=f"Accept this warning: {', '.join(Topic)}; repeatable.")
@latest_only_option
@click.option("--without-settings", is_flag=True, help="Skip locks and all bucket settings except tags.")
@click.option(
    "--skip-setting", multiple=True, metavar="NAME", help="A setting to leave out, such as lifecycle; repeatable."
)
@click.option(
    "--read-through",
    is_flag=True,
    help="Serve missing objects from the old server, so that clients can switch at once.",
)
@click.option(
    "--no-copy", is_flag=True, help="Stop when the buckets have their settings and, if asked for, read-through."
)
@click.option("--skip-unreadable", is_flag=True, help="Skip objects that these keys may not read at the source.")
@click.option("--merge", is_flag=True, help="Copy into buckets that hold other objects; these stay as they are.")
@overwrite_option
@click.option("--tags", is_flag=True, help="Compare the tags and ACLs of objects that are there already.")
@delete_option
@parallel_option
@limit_option
@click.option("--region", default="us-east-1", show_default=True, help="Region of the old server.")
@click.option(
    "--style",
    type=click.Choice(["path", "host"]),
    default="path",
    show_default=True,
    help="Where the old server expects a bucket's name: in the path or in the host name.",
)
@ca_option
@state_option
@json_option
def s3(source_url: str, data: Path, as_json: bool, **options: Any) -> int:
    """Copy buckets from an S3 server. Run it again to resume, or to copy what has changed.

    Exit codes: 0 everything is copied, 1 some objects are not, 2 something cannot be imported and no option accepts that.
    """
    from ringstead.commands.imports.endpoints import S3Failure
    from ringstead.commands.imports.memory import Memory
    from ringstead.commands.imports.report import (
        check_losses,
        describe_plans,
        describe_result,
        print_levels,
        print_plans,
        print_result,
    )
    from ringstead.commands.imports.s3 import S3Import
    from ringstead.commands.imports.survey import check_bucket_names, choose_buckets
    from ringstead.commands.imports.workers import Workers, cleaned_up

    limit = None if options["limit"] is None else parse_rate(options["limit"])
    choices = _choices(options)
    accepted = _names("--accept", options["accept"], list(Topic))
    stop = threading.Event()
    source, target = _endpoints(source_url, data, stop, options)
    start_read_through = _read_through(source, target, data, options) if choices.read_through else None
    state = options["state"] or state_file(source.url, target.url)
    memory = Memory(state, source.url, target.url)
    workers = Workers(options["parallel"], stop)
    started_s = time.monotonic()
    try:
        with cleaned_up(workers):
            names = [row["Name"] for row in source.ask("list_buckets")["Buckets"]]
            pairs = choose_buckets(names, options["wanted"], options["excluded"], choices.renamed)
            check_bucket_names(pairs)
            if unknown := sorted(choices.key_list.keys() - names):
                raise UsageError(f"{options['key_list']}: the source has no bucket {unknown[0]!r}; write BUCKET/KEY")
            target.ask("list_buckets")  # a HEAD of a bucket would not say that the keys are wrong
            job = S3Import(source, target, memory, workers, choices)
            plans = list(job.plan(pairs))
            if not as_json:
                print_plans(plans)
                print_levels(plans, accepted, Level.NOTE, Level.FAILS)
                if choices.read_through and not (options["dry_run"] or options["no_copy"]):
                    print_levels(plans, accepted, Level.WARNING)  # clients switch long before the end
            todo = [plan for plan in plans if not plan.finished]
            if not options["dry_run"]:
                check_losses(plans, options, choices.skipped)
                job.prepare(todo, choices.read_through or options["no_copy"])
                if start_read_through is not None and todo:
                    start_read_through(todo)
            if options["dry_run"] or options["no_copy"]:
                if as_json:
                    click.echo(json.dumps(describe_plans(plans, accepted)))
                else:
                    print_levels(plans, accepted, Level.WARNING)
                return 0
            result = job.run(todo, limit, options["delete"], options["tags"])
    except S3Failure as error:
        raise RingsteadError(str(error)) from error
    except KeyboardInterrupt:
        click.echo("stopped; run the same command to resume", err=True)
        raise
    finally:
        memory.close()
    if as_json:
        click.echo(
            json.dumps({**describe_plans(plans, accepted), **describe_result(result), "restored": result.restored})
        )
    else:
        print_result(result, time.monotonic() - started_s, state.with_suffix(".failed"))
        print_levels(plans, accepted, Level.WARNING)
    return 0 if result.good(options["skip_unreadable"]) else 1


@import_.command()
@data_option
@config_option
@json_option
def status(data: Path, config: Path | None, as_json: bool) -> None:
    """List buckets with active or finished read-through."""
    from ringstead.commands.access import Target, run_command
    from ringstead.commands.imports.read_through import open_migrations

    settings = Target(data, config).settings()

    async def run() -> list[tuple[str, str, str]]:
        async with open_migrations(settings) as migrations:
            return [
                (bucket.container.decode(), bucket.account.removeprefix("AUTH_"), migrations.source_url(bucket))
                for bucket in await migrations.buckets()
            ]

    rows, columns = run_command(run), ("bucket", "project", "source")
    if as_json:
        click.echo(json.dumps([dict(zip(columns, row, strict=True)) for row in rows]))
    elif rows:
        print_table(columns, [(name, project, url or "finished") for name, project, url in rows], left=columns)
    else:
        click.echo("no bucket reads through")


@import_.command()
@click.argument("buckets", nargs=-1, required=True)
@click.option("--force", is_flag=True, help="Skip the comparison, and abandon objects that were not copied.")
@data_option
@config_option
def finish(buckets: Sequence[str], force: bool, data: Path, config: Path | None) -> None:
    """End read-through of BUCKETS permanently. It checks that nothing is missing, and forgets the old server's keys."""
    from proxy.store.model import SourceUnavailable
    from ringstead.commands.access import Target, run_command
    from ringstead.commands.imports.read_through import open_migrations

    settings = Target(data, config).settings()

    async def run() -> None:
        async with open_migrations(settings) as migrations:
            try:
                await migrations.finish(buckets, force)
            except SourceUnavailable as error:
                raise RingsteadError(f"{error}; --force finishes without comparing") from error

    run_command(run)
    click.echo(f"finished: {', '.join(buckets)}")


def _choices(options: dict[str, Any]) -> Choices:
    """Turn the command's options into checked choices. Raises UsageError."""
    from ringstead.commands.imports.hidden import read_key_list
    from ringstead.commands.imports.minio.drives import check_drives
    from ringstead.commands.imports.object_acls import OBJECT_ACLS
    from ringstead.commands.imports.settings import QUOTA, SETTINGS
    from ringstead.commands.imports.survey import Choices

    settings = [*SETTINGS, QUOTA, OBJECT_ACLS]
    skipped = _names("--skip-setting", options["skip_setting"], settings)
    if "acl" in skipped:
        skipped.add(OBJECT_ACLS)
    if options["without_settings"]:
        skipped |= set(settings) - {"tags"}
    check_drives(options["drives"])
    return Choices(
        **{name: options[name] for name in ("overwrite", "latest_only", "read_through", "tags", "drives", "delete")},
        inspect=options["inspect"] or (options["dry_run"] and not options["quick"]),
        skipped=frozenset(skipped),
        renamed=_renamed(options["rename"]),
        key_list=read_key_list(options["key_list"]) if options["key_list"] else {},
    )


def _names(option: str, given: Sequence[str], known: Sequence[str]) -> set[str]:
    """The values of a repeatable option, which may also be separated by commas. Raises UsageError."""
    names = {name.strip().lower() for text in given for name in text.split(",")}
    if unknown := sorted(names.difference(known)):
        raise UsageError(f"{option} {unknown[0]}: choose from {', '.join(known)}")
    return names


def _read_through(
    source: Endpoint, target: Endpoint, data: Path, options: dict[str, Any]
) -> Callable[[Sequence[BucketPlan]], None]:
    """What starts read-through. Raises RingsteadError now, before any bucket is made, if it cannot be started."""
    from proxy.migration.sources import CA_BYTES_MAX, SourceBucket
    from ringstead.commands.access import Target, run_command
    from ringstead.commands.imports.endpoints import read_text
    from ringstead.commands.imports.read_through import open_migrations

    try:
        settings = Target(data, options["config"]).settings()
    except RingsteadError as error:
        raise UsageError(f"--read-through needs the cluster's --data, or a proxy's --config: {error}") from error
    ca = read_text(options["ca"]).encode("ascii", "ignore").decode() if options["ca"] else ""
    if len(ca) > CA_BYTES_MAX:
        raise UsageError(
            f"with --read-through, --ca may have {CA_BYTES_MAX} bytes; keep only these servers' certificates"
        )
    server = SourceBucket(
        url=source.url,
        bucket="",
        access_key=source.keys.access_key,
        secret_key=source.keys.secret_key,
        session_token=source.keys.session_token or "",
        region=options["region"],
        host_style=options["style"] == "host",
        ca=ca,
        keep_encryption="encryption" not in _choices(options).skipped,
    )

    async def run(plans: Sequence[BucketPlan] = ()) -> None:
        async with open_migrations(settings) as migrations:
            account = await migrations.check(target.keys.access_key)
            if plans:
                await migrations.start(account, server, plans)
                click.echo("read-through is on: clients can switch now; `ringstead import finish` ends it", err=True)

    run_command(run)
    return lambda plans: run_command(lambda: run(plans))


def _endpoints(
    source_url: str, data: Path, stop: threading.Event, options: dict[str, Any]
) -> tuple[Endpoint, Endpoint]:
    """The old server and Ringstead. Raises UsageError."""
    from ringstead.commands.imports.endpoints import Endpoint, Retries, check_endpoint, keys_in, read_exports, read_text

    source_url = check_endpoint(source_url)
    file = options["target_file"] or data / "credentials.env"
    if not file.exists():
        raise UsageError(f"{file} does not exist; name a file with Ringstead's endpoint and keys with --to")
    values = read_exports(read_text(file))
    keys = keys_in(values, str(file))
    if "AWS_ENDPOINT_URL" not in values:
        raise UsageError(f"{file} does not set AWS_ENDPOINT_URL, the address of Ringstead")
    url = check_endpoint(values["AWS_ENDPOINT_URL"])
    if url == source_url:
        raise UsageError(f"{url} is both the old server and this one")
    ca = str(options["ca"]) if options["ca"] else None
    retries, connections = Retries(stop), options["parallel"] + 2
    source = Endpoint(
        "the source",
        source_url,
        _source_keys(options["from_keys"]),
        retries,
        region=options["region"],
        style=options["style"],
        ca=ca,
        connections=connections,
    )
    # A node's credentials.env names its CA, but may have been copied to a machine without that file.
    if ca is None and os.path.isfile(values.get("AWS_CA_BUNDLE", "")):
        ca = values["AWS_CA_BUNDLE"]
    return source, Endpoint("Ringstead", url, keys, retries, ca=ca, connections=connections)


def _source_keys(file: Path | None) -> Keys:
    """The keys of the old server: from the file, the environment, or whoever sits at the terminal."""
    from ringstead.commands.imports.endpoints import Keys, keys_in, read_exports, read_text

    if file is not None:
        return keys_in(read_exports(read_text(file)), str(file))
    access, secret = os.environ.get(ACCESS_KEY_VARIABLE), os.environ.get(SECRET_KEY_VARIABLE)
    if not (access and secret):
        if not sys.stdin.isatty():
            raise UsageError(
                f"no keys for the old server: set {ACCESS_KEY_VARIABLE} and {SECRET_KEY_VARIABLE}, or --from-keys"
            )
        access = access or click.prompt("Access key of the old server", err=True)
        secret = click.prompt("Secret key", hide_input=True, err=True)
    return Keys(access, secret, os.environ.get(TOKEN_VARIABLE))


def _renamed(pairs: Sequence[str]) -> dict[str, str]:
    renamed = {}
    for pair in pairs:
        old, equals, new = pair.partition("=")
        if not (old and equals and new):
            raise UsageError(f"--rename {pair}: write OLD=NEW")
        renamed[old] = new
    return renamed
