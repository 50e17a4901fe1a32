"""`ringstead notify`: the webhooks and AMQP brokers that buckets can send events to. Alerts have a group of their own."""

from __future__ import annotations

import json
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, TypeVar

import click

from ringstead.commands.cluster.alerts import alerts
from ringstead.commands.cluster.project_check import check_project
from ringstead.commands.groups import Group
from ringstead.commands.options import FILE_BYTES_MAX as FILE_BYTES_MAX
from ringstead.commands.options import config_option, data_option, file_text, json_option
from ringstead.commands.output import count_text, print_table
from ringstead.errors import RingsteadError, UsageError
from ringstead_common.duration_text import short_duration

if TYPE_CHECKING:
    from proxy.reports.notifier import Notifier
    from proxy.reports.senders import Endpoint
    from proxy.store.events.targets import Target

T = TypeVar("T")


@click.group(
    cls=Group,
    commands=[alerts],
    sections={"For the operator": "alerts", "For buckets' events": "add list test skip remove"},
)
def notify() -> None:
    """Where alerts and buckets' events are sent."""


@notify.command()
@click.argument("name")
@click.argument("url")
@click.option("--project", "projects", multiple=True, metavar="NAME", help="Who may use it; can be repeated.  [all]")
@click.option("--secret-file", type=click.File("rb"), help="The password of the URL's user, or a bearer token.")
@click.option("--ca-file", type=click.File("rb"), help="Trust these certificates (PEM) instead of the system's.")
@click.option("--exchange", default="", help="AMQP: the exchange.  [the default exchange]")
@click.option("--routing-key", help="AMQP: the routing key; with the default exchange, the queue.  [NAME]")
@click.option("--replace", is_flag=True, help="Replace a target of that name. Its waiting events stay.")
@data_option
@config_option
def add(
    name: str,
    url: str,
    projects: tuple[str, ...],
    secret_file: BinaryIO | None,
    ca_file: BinaryIO | None,
    exchange: str,
    routing_key: str | None,
    replace: bool,
    data: Path,
    config: Path | None,
) -> None:
    """Add the target NAME: https://HOST/PATH, or amqps://USER@HOST/VHOST."""
    from proxy.reports.senders import Endpoint
    from proxy.store.events.targets import NAME, TARGETS_MAX

    if not NAME.fullmatch(name):
        raise UsageError(
            f"{name!r} is not a valid name for a target: use up to 80 letters, digits, dashes and underscores"
        )
    if (exchange or routing_key) and not url.lower().startswith("amqp"):
        raise UsageError("--exchange and --routing-key are for amqp:// and amqps:// targets only")
    if url.lower().startswith("smtp"):
        raise UsageError("buckets' events are not sent by mail; for the cluster's alerts, use `notify alerts add`")
    key = name if routing_key is None else routing_key
    endpoint = Endpoint(url.strip(), file_text(secret_file), file_text(ca_file), exchange, key)
    if problem := endpoint.problem("--secret-file", "--ca-file"):
        raise UsageError(problem)

    async def run(notifier: Notifier) -> Target:
        known = await notifier.targets.all()
        if name in known and not replace:
            raise UsageError(f"there is a target {name} already; --replace changes it")
        if len(known.keys() | {name}) > TARGETS_MAX:
            raise RingsteadError(f"a cluster has {TARGETS_MAX} targets at most; remove one")
        return await notifier.register(name, endpoint, projects)

    target = _with_notifier(data, config, run, projects)
    click.echo(f"buckets can now send events to {target.arn}; `ringstead notify test {name}` tries the target")


@notify.command(name="list")
@data_option
@config_option
@json_option
def list_(data: Path, config: Path | None, as_json: bool) -> None:
    """List the targets, and the events that wait for each."""

    async def run(notifier: Notifier) -> list[dict[str, Any]]:
        lines = []
        for name, target in (await notifier.targets.all()).items():
            count, since_us = await notifier.backlog(name) or (0, 0)
            backlog = {"waiting": count, "oldest_s": max(0.0, time.time() - since_us / 1e6) if count else 0.0}
            lines.append({"name": name, "arn": target.arn, "url": target.shown, "projects": target.projects, **backlog})
        return lines

    lines = _with_notifier(data, config, run)
    if as_json:
        click.echo(json.dumps(lines))
    elif not lines:
        click.echo("there are no targets; `ringstead notify add NAME URL` adds one (for alerts: `notify alerts list`)")
    else:
        names = ["NAME", "ARN", "URL", "PROJECTS"]
        rows = [
            [
                *(line["name"], line["arn"], line["url"], ", ".join(line["projects"]) or "all"),
                *(f"{line['waiting']:,}", short_duration(line["oldest_s"]) if line["waiting"] else ""),
            ]
            for line in lines
        ]
        print_table([*names, "WAITING", "OLDEST"], rows, left=names)


@notify.command(name="test")
@click.argument("name")
@data_option
@config_option
def try_(name: str, data: Path, config: Path | None) -> None:
    """Send a test event to the target NAME, from this machine."""
    from proxy.reports.senders import NotDelivered, send_test_event

    async def run(notifier: Notifier) -> Endpoint:
        return notifier.endpoint(await _find(notifier, name))

    try:
        send_test_event(_with_notifier(data, config, run), time.time())
    except NotDelivered as error:
        raise RingsteadError(f"{error}; repair it, or change the target with `notify add --replace`") from error
    click.echo(f"{name} has confirmed the test event")


@notify.command()
@click.argument("name")
@data_option
@config_option
def skip(name: str, data: Path, config: Path | None) -> None:
    """Print and discard the oldest event of the target NAME. Use it when the target keeps refusing that event."""

    async def run(notifier: Notifier) -> bytes:
        queue = notifier.targets.queue((await _find(notifier, name)).name)
        for row in await queue.page(1):
            await queue.remove(row)
            return row.payload
        raise RingsteadError(f"no event waits for {name}")

    click.echo(_with_notifier(data, config, run))


@notify.command()
@click.argument("name")
@click.option("--discard", is_flag=True, help="Also if events still wait for it.")
@data_option
@config_option
def remove(name: str, discard: bool, data: Path, config: Path | None) -> None:
    """Remove the target NAME. Rules that name it send nothing any more."""

    async def run(notifier: Notifier) -> None:
        await _find(notifier, name)
        if (backlog := await notifier.backlog(name)) and not discard:
            raise RingsteadError(f"{name} has {count_text(backlog[0], 'undelivered event')}; wait, or add --discard")
        await notifier.discard(name)

    _with_notifier(data, config, run)
    click.echo(f"removed {name}")


def _with_notifier(
    data: Path, config: Path | None, action: Callable[[Notifier], Awaitable[T]], projects: tuple[str, ...] = ()
) -> T:
    """Run `action` in the cluster, which must have these projects."""
    from proxy.reports.notifier import Notifier
    from ringstead.commands import access
    from ringstead.settings.cluster_key import cluster_keys

    settings = access.Target(data, config).settings()

    async def run() -> T:
        async with access.open_store(settings) as store:
            for project in projects:
                await check_project(store, project)
            return await action(Notifier(store.events.targets, cluster_keys(settings.cluster_key_file)))

    return access.run_command(run)


async def _find(notifier: Notifier, name: str) -> Target:
    target = (await notifier.targets.all()).get(name)
    if target is None:
        raise UsageError(f"there is no target {name!r}; `ringstead notify list` shows them")
    return target
