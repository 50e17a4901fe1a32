"""`ringstead import`: options, keys, and what an operator reads."""

from __future__ import annotations

import hashlib
import json
import os
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from ringstead.commands.figures import parse_rate
from ringstead.commands.options import config_option, data_option, json_option
from ringstead.commands.output import count_text, decimal_size_text, duration_text, print_table
from ringstead.errors import RingsteadError, UsageError

if TYPE_CHECKING:
    from ringstead.commands.imports.endpoints import Endpoint, Keys
    from ringstead.commands.imports.s3 import Result
    from ringstead.commands.imports.survey import BucketPlan, Choices

ACCESS_KEY_VARIABLE: Final = "RINGSTEAD_SOURCE_ACCESS_KEY"
SECRET_KEY_VARIABLE: Final = "RINGSTEAD_SOURCE_SECRET_KEY"
TOKEN_VARIABLE: Final = "RINGSTEAD_SOURCE_SESSION_TOKEN"
_SHOWN: Final = 10
"""Failures that are printed; all are in a file."""


@click.group(name="import")
def import_() -> None:
    """Copy buckets from another S3 server."""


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
@click.option("--dry-run", is_flag=True, help="Only show what there is, and what cannot be taken over.")
@click.option(
    "--inspect", is_flag=True, help="Ask for each object's headers first, to count those that cannot be read."
)
@click.option("--latest-only", is_flag=True, help="Copy only the newest version of each object.")
@click.option("--without-settings", is_flag=True, help="Copy no settings of buckets but their tags, and no locks.")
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
@click.option(
    "--skip-unreadable", is_flag=True, help="Go on without objects that the source does not give to these keys."
)
@click.option("--merge", is_flag=True, help="Copy into buckets that hold other objects; these stay as they are.")
@click.option(
    "--overwrite", is_flag=True, help="Replace objects and settings that differ and were not written by the import."
)
@click.option("--tags", is_flag=True, help="Compare the tags of objects that are there already, two requests for each.")
@click.option("--delete", is_flag=True, help="Delete copies whose source was deleted since.")
@click.option("--parallel", type=click.IntRange(1, 256), default=16, show_default=True, help="Transfers at a time.")
@click.option("--limit", metavar="RATE", help="At most so many bytes a second, such as 50MB/s.")
@click.option("--region", default="us-east-1", show_default=True, help="Region of the old server.")
@click.option(
    "--style",
    type=click.Choice(["path", "host"]),
    default="path",
    show_default=True,
    help="Where the old server expects a bucket's name: in the path or in the host name.",
)
@click.option(
    "--ca",
    type=click.Path(path_type=Path, dir_okay=False, exists=True),
    metavar="FILE",
    help="Certificates (PEM) that servers are verified with, instead of the public ones.",
)
@click.option(
    "--state",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="What was copied, for the next run.  [a file for each pair of servers in ~/.local/state/ringstead]",
)
@json_option
def s3(source_url: str, data: Path, as_json: bool, **options: Any) -> int:
    """Copy buckets from an S3 server; run again, it goes on, or copies what has changed.

    Exit codes: 0 everything is copied, 1 some objects are not, 2 something cannot be taken over and no option accepts that.
    """
    from ringstead.commands.imports.endpoints import S3Failure
    from ringstead.commands.imports.memory import Memory
    from ringstead.commands.imports.s3 import S3Import, cleaned_up
    from ringstead.commands.imports.survey import check_bucket_names, choose_buckets
    from ringstead.commands.imports.workers import Workers

    limit = None if options["limit"] is None else parse_rate(options["limit"])
    choices = _choices(options)
    stop = threading.Event()
    source, target = _endpoints(source_url, data, stop, options)
    start_read_through = _read_through(source, target, data, options) if choices.read_through else None
    state = options["state"] or _state_file(source.url, target.url)
    memory = Memory(state, source.url, target.url)
    workers = Workers(options["parallel"], stop)
    started_s = time.monotonic()
    try:
        with cleaned_up(workers):
            names = [row["Name"] for row in source.ask("list_buckets")["Buckets"]]
            pairs = choose_buckets(names, options["wanted"], options["excluded"], choices.renamed)
            check_bucket_names(pairs)
            target.ask("list_buckets")  # a HEAD of a bucket would not say that the keys are wrong
            job = S3Import(source, target, memory, workers, choices)
            plans = list(job.plan(pairs))
            if not as_json:
                _print_plans(plans)
            todo = [plan for plan in plans if not plan.finished]
            if not options["dry_run"]:
                _check_losses(plans, options, choices)
                job.prepare(todo, choices.read_through or options["no_copy"])
                if start_read_through is not None and todo:
                    start_read_through(todo)
            if options["dry_run"] or options["no_copy"]:
                if as_json:
                    click.echo(json.dumps({"buckets": [_describe(plan) for plan in plans]}))
                return 0
            result = job.run(todo, limit, options["delete"], options["tags"])
    except S3Failure as error:
        raise RingsteadError(str(error)) from error
    except KeyboardInterrupt:
        click.echo("stopped; the same command goes on from here", err=True)
        raise
    finally:
        memory.close()
    if as_json:
        click.echo(json.dumps({"buckets": [_describe(plan) for plan in plans], **_describe_result(result)}))
    else:
        _print_result(result, time.monotonic() - started_s, state.with_suffix(".failed"))
    return 0 if result.good(options["skip_unreadable"]) else 1


@import_.command()
@data_option
@config_option
@json_option
def status(data: Path, config: Path | None, as_json: bool) -> None:
    """List the buckets that read through to an old server, or did."""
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
@click.option("--force", is_flag=True, help="Do not ask the old server; give up what only it has.")
@data_option
@config_option
def finish(buckets: Sequence[str], force: bool, data: Path, config: Path | None) -> None:
    """End read-through of BUCKETS for good, if nothing is missing, and forget the old server's keys."""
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
    """Raises UsageError."""
    from ringstead.commands.imports.settings import SETTINGS
    from ringstead.commands.imports.survey import Choices

    skipped = {name.strip().lower() for names in options["skip_setting"] for name in names.split(",")}
    if unknown := sorted(skipped - SETTINGS.keys()):
        raise UsageError(f"--skip-setting {unknown[0]}: choose from {', '.join(SETTINGS)}")
    if options["without_settings"]:
        skipped |= SETTINGS.keys() - {"tags"}
    flags = {name: options[name] for name in ("overwrite", "latest_only", "read_through", "inspect", "tags")}
    return Choices(**flags, skipped=frozenset(skipped), renamed=_renamed(options["rename"]))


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


def _state_file(source_url: str, target_url: str) -> Path:
    """Where the import between these two servers keeps its notes."""
    home = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state")
    name = hashlib.sha256(f"{source_url} {target_url}".encode()).hexdigest()[:16]
    return home / "ringstead" / f"import-{name}.db"


def _print_plans(plans: Sequence[BucketPlan]) -> None:
    from ringstead.commands.imports.compare import Verdict

    rows = [
        (
            plan.pair.source if plan.pair.source == plan.pair.target else f"{plan.pair.source} -> {plan.pair.target}",
            f"{plan.objects:,}",
            decimal_size_text(plan.size_bytes),
            f"{plan.copy_objects:,}",
            decimal_size_text(plan.copy_bytes),
        )
        for plan in plans
    ]
    print_table(("bucket", "objects", "size", "to copy", "size"), rows, left=("bucket",))
    for plan in plans:
        if plan.finished:
            click.echo(f"{plan.pair.target}: its migration was finished; nothing more is imported")
        elif names := [name for name, value in plan.settings.items() if value]:
            click.echo(f"{plan.pair.source}: with {', '.join(names)}")
    if any(plan.losses for plan in plans):
        click.echo("\nNothing is copied until the options in brackets accept this:")
    for plan in plans:
        for option in sorted({loss.option for loss in plan.losses}):
            texts = ", ".join(loss.text for loss in plan.losses if loss.option == option)
            click.echo(f"  {plan.pair.source}: {texts} ({option})")
    left = {
        Verdict.GONE: "Deleted at the source; --delete deletes the copies:",
        Verdict.KEPT: "Changed or deleted in Ringstead since they were copied, and left so:",
        Verdict.CONFLICT: "Other objects of the same names are in Ringstead; --overwrite replaces them:",
    }
    for verdict, text in left.items():
        if count := sum(plan.verdicts[verdict] for plan in plans):
            click.echo(f"\n{text} {count_text(count, 'object')}")


def _check_losses(plans: Sequence[BucketPlan], options: dict[str, Any], choices: Choices) -> None:
    """Raises UsageError for what would be lost without an option that accepts it."""
    given = {f"--{name.replace('_', '-')}" for name, value in options.items() if value is True}
    given |= {f"--skip-setting {name}" for name in choices.skipped}
    missing = sorted({loss.option for plan in plans for loss in plan.losses} - given)
    if missing:
        raise UsageError(
            f"nothing was copied: not everything can be taken over; to go on without it, add {' '.join(missing)}"
        )


def _print_result(result: Result, took_s: float, failed_file: Path) -> None:
    from ringstead.commands.imports.compare import Verdict

    click.echo(
        f"\ncopied {count_text(result.copied, 'object')} ({decimal_size_text(result.copied_bytes)})"
        f" in {duration_text(took_s)}; {count_text(result.compared[Verdict.SAME], 'object')} the same on both servers"
    )
    for count, text in (
        (result.deleted, "deleted in Ringstead, as at the source"),
        (result.compared[Verdict.KEPT], "changed or deleted in Ringstead since they were copied, and left so"),
        (result.compared[Verdict.GONE], "deleted at the source, and still in Ringstead (--delete)"),
        (result.newer, "changed at the source meanwhile; run the import again to copy them"),
    ):
        if count:
            click.echo(f"{count_text(count, 'object')} {text}")
    failed_file.unlink(missing_ok=True)
    if result.failed:
        for failure in result.failed[:_SHOWN]:
            version = f" (version {failure.version})" if failure.version else ""
            click.echo(f"{failure.bucket}/{failure.key}{version}: {failure.reason}", err=True)
        failed_file.write_text("".join(f"{json.dumps(vars(failure))}\n" for failure in result.failed))
        counts = Counter("object" if failure.key else "setting" for failure in result.failed)
        what = " and ".join(count_text(count, noun) for noun, count in counts.items())
        click.echo(f"{what} not copied; {failed_file} lists them", err=True)


def _describe(plan: BucketPlan) -> dict[str, Any]:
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


def _describe_result(result: Result) -> dict[str, Any]:
    from ringstead.commands.imports.compare import Verdict

    return {
        "copied": result.copied,
        "copied_bytes": result.copied_bytes,
        "same": result.compared[Verdict.SAME],
        "kept": result.compared[Verdict.KEPT],
        "gone": result.compared[Verdict.GONE],
        "deleted": result.deleted,
        "changed_meanwhile": result.newer,
        "failed": [vars(failure) for failure in result.failed],
    }
