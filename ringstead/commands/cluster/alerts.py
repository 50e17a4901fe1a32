"""`ringstead notify alerts`: the mail servers and webhooks through which the cluster's own alerts reach a person."""

from __future__ import annotations

import json
import re
import socket
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, Final
from urllib.parse import unquote, urlsplit

import click

from ringstead.commands.groups import Group
from ringstead.commands.options import config_option, data_option, file_text, json_option
from ringstead.commands.output import print_table
from ringstead.errors import ClusterDown, RingsteadError, UsageError
from ringstead_common.messages import short

if TYPE_CHECKING:
    from proxy.reports.senders import Endpoint
    from proxy.store.store import ObjectStore
    from ringstead.alerts.outcome import Outcome
    from ringstead.alerts.report import AlertReport
    from ringstead.alerts.sender import Known
    from ringstead.alerts.settings import AlertSettings, AlertTarget, Destination
    from ringstead.settings.config import ProxyConfig

TARGETS_MAX: Final = 10
RECIPIENTS_MAX: Final = 10
MUTE_DAYS_MAX: Final = 7
FORMAT_NAMES: Final = ("json", "slack", "mattermost", "discord", "teams", "google-chat", "ntfy", "alertmanager")
SLOW_TEST_S: Final = 5.0
"""After this time a test says whom it waits for."""
NOBODY: Final = "go to nobody; `ringstead notify alerts add` sets a mail server or a webhook"
_ADDRESS: Final = re.compile(r"(?=.{,254}$)[\w+'=-]+(\.[\w+'=-]+)*@[\w-]+(\.[\w-]+)*", re.ASCII)
_URLS: Final = "smtp://[USER@]HOST[:PORT], smtps://[USER@]HOST[:PORT] or https://HOST/PATH"


@click.group(cls=Group)
def alerts() -> None:
    """Send the cluster's alerts by mail, to a chat or to a webhook."""


@alerts.command()
@click.argument("name")
@click.argument("url", required=False)
@click.option("--to", "recipients", multiple=True, metavar="ADDRESS", help="Mail: a recipient; can be repeated.")
@click.option("--from", "from_address", metavar="ADDRESS", help="Mail: the sender.  [the user, or the first recipient]")
@click.option("--url-file", type=click.File("rb"), help="Instead of URL, if the URL is a secret, as Slack's are.")
@click.option("--secret-file", type=click.File("rb"), help="The password of the URL's user, or a bearer token.")
@click.option("--ca-file", type=click.File("rb"), help="Trust these certificates (PEM) instead of the system's.")
@click.option("--no-tls", is_flag=True, help="Mail: don't use STARTTLS. For a relay that needs no login.")
@click.option(
    "--format",
    "format_name",
    type=click.Choice(FORMAT_NAMES),
    metavar="NAME",
    help=f"Webhook: one of {', '.join(FORMAT_NAMES)}.  [by the URL, or json]",
)
@click.option("--heartbeat", is_flag=True, help="Send no alerts to URL; call it every minute while the cluster works.")
@click.option("--proxy", metavar="URL", help="Webhook: go through this proxy, http://[USER@]HOST:PORT.")
@click.option("--proxy-secret-file", type=click.File("rb"), help="The password of the proxy's user.")
@click.option("--no-test", is_flag=True, help="Add the target without sending a test.")
@click.option("--replace", "replacing", is_flag=True, help="Replace a target of that name. Its waiting alerts stay.")
@data_option
@config_option
def add(
    name: str,
    url: str | None,
    recipients: tuple[str, ...],
    from_address: str | None,
    url_file: BinaryIO | None,
    secret_file: BinaryIO | None,
    ca_file: BinaryIO | None,
    no_tls: bool,
    format_name: str | None,
    heartbeat: bool,
    proxy: str | None,
    proxy_secret_file: BinaryIO | None,
    no_test: bool,
    replacing: bool,
    data: Path,
    config: Path | None,
) -> None:
    """Send a test to URL, and from then on all alerts.

    URL is smtp://[USER@]HOST[:PORT] for STARTTLS, smtps://[USER@]HOST[:PORT] for TLS, or https://HOST/PATH.
    The URLs of most chats, of ntfy and of Alertmanager are recognized; --format names the service of another one.
    """
    from proxy.reports.senders import Endpoint
    from proxy.store.events.targets import NAME
    from ringstead.alerts.settings import AlertTarget
    from ringstead.commands import access
    from ringstead.settings.cluster_key import cluster_keys

    if not NAME.fullmatch(name):
        raise UsageError("a target's name comes first, and has up to 80 letters, digits, dashes and underscores")
    if (url is None) == (url_file is None):
        raise UsageError(f"give either --url-file or a URL: {_URLS}")
    endpoint = Endpoint((url or file_text(url_file)).strip(), file_text(secret_file), file_text(ca_file))
    if problem := endpoint.problem("--secret-file", "--ca-file", ("smtp", "smtps", "http", "https"), _URLS):
        raise UsageError(problem)
    mail = _mail_fields(endpoint, recipients, from_address, no_tls)
    if mail and (format_name or heartbeat or proxy):
        raise UsageError("--format, --heartbeat and --proxy are for http:// and https:// targets only")
    chosen = "" if mail else _format_of(endpoint.url, format_name, heartbeat)
    proxy_endpoint = _proxy_of(proxy, file_text(proxy_secret_file))
    machine = access.Target(data, config).settings()
    key = cluster_keys(machine.cluster_key_file)
    target = replace(AlertTarget.seal(name, endpoint, key), format=chosen, **mail)
    if proxy_endpoint:
        target = target.behind(proxy_endpoint, key)

    async def run(store: ObjectStore) -> str:
        storable = _storable(target, store, is_guessed=not (format_name or heartbeat))
        outcomes = await _add(machine, store, storable, replacing=replacing, test=not no_test)
        return _added_text(storable, outcomes)

    click.echo(access.with_store(data, config, run))


@alerts.command(name="list")
@data_option
@config_option
@json_option
def list_(data: Path, config: Path | None, as_json: bool) -> None:
    """List the targets, and the alerts that wait for each."""
    known, report = _read(data, config)
    destinations = known.settings.destinations | known.settings.heartbeats
    problems = report.problems | report.heartbeats
    lines = [
        {
            "name": one.target.name,
            "url": one.target.shown,
            "format": "mail" if one.recipient else one.target.format or "json",
            "proxy": one.target.proxy,
            "to": one.recipient,
            "waiting": 0 if one.target.is_heartbeat else len(known.ledger.owed_to(name)),
            "problem": problems.get(name, ""),
        }
        for name, one in sorted(destinations.items())
    ]
    if as_json:
        click.echo(json.dumps(lines))
    elif lines:
        columns = [name for name in lines[0] if name != "proxy" or any(line["proxy"] for line in lines)]
        left = [name for name in columns if name != "waiting"]
        print_table(columns, [[line[name] for name in columns] for line in lines], left=left)
        click.echo(_settings_text(known.settings, report.muted_until_s))
    else:
        click.echo(f"alerts {NOBODY}")


@alerts.command()
@click.option("--all", "ended_too", is_flag=True, help="Also those that ended in the last 24 hours.")
@data_option
@config_option
@json_option
def show(ended_too: bool, data: Path, config: Path | None, as_json: bool) -> None:
    """Show the open alerts."""
    from ringstead.alerts.messages import alert_json, one_line

    known, report = _read(data, config)
    ordered = sorted(known.ledger.alerts.values(), key=lambda alert: (-alert.level, alert.started_s))
    lines = [alert_json(alert) for alert in ordered if alert.is_open or ended_too]
    if as_json:
        click.echo(json.dumps(lines))
        return
    if lines:
        times = ["started", "ended"] if ended_too else ["started"]
        columns = ["severity", *times, "id", "text"]
        print_table(columns, [[one_line(line[name] or "") for name in columns] for line in lines], left=columns)
    click.echo(f"alerts {status_text(report)}")
    for finding in report.findings:
        click.echo(str(finding))


@alerts.command(name="test")
@click.argument("name", required=False)
@data_option
@config_option
def try_(name: str | None, data: Path, config: Path | None) -> None:
    """Send a test to NAME or to all targets, from this machine."""
    from ringstead.commands import access

    machine, settings = access.Target(data, config).settings(), _read(data, config)[0].settings
    targets = list(settings.targets.values()) if name is None else [_find(settings, name)]
    if not targets:
        raise UsageError(f"alerts {NOBODY}")
    outcomes = access.run_command(lambda: _test(machine, settings, targets))
    for target in targets:
        of_target = [outcomes[one.name] for one in target.destinations]
        if not any(outcome.problem for outcome in of_target):
            click.echo(f"{target.name} {_test_text('the test', of_target)}")
    if problems := _problems_text(outcomes):
        raise RingsteadError(f"{problems}; repair it, or change the target with `notify alerts add --replace`")


@alerts.command(name="set")
@click.option("--cluster-name", metavar="TEXT", help="What messages call this cluster.  [a node's host name]")
@click.option("--delay", type=click.IntRange(4, 3600), metavar="SECONDS", help="How long a problem must last.  [120]")
@click.option("--mute", metavar="TIME", help="Open no alert for this time, such as 2h; `off` ends that.")
@data_option
@config_option
def set_(cluster_name: str | None, delay: int | None, mute: str | None, data: Path, config: Path | None) -> None:
    """Change how soon alerts are sent, or mute them."""
    if cluster_name is None and delay is None and mute is None:
        raise UsageError("give --cluster-name, --delay or --mute")
    if cluster_name is not None and not (0 < len(cluster_name) <= 80 and cluster_name.isprintable()):
        raise UsageError("--cluster-name takes 1 to 80 printable characters")

    def change(before: AlertSettings, now_s: float) -> AlertSettings:
        muted_until_s = before.muted_until_s if mute is None else _mute_end_s(mute, now_s)
        return replace(
            before,
            cluster_name=cluster_name or before.cluster_name,
            delay_s=delay or before.delay_s,
            muted_until_s=muted_until_s if muted_until_s > now_s else 0.0,
        )

    settings = _change(data, config, change)
    click.echo(_settings_text(settings, settings.muted_until_s))


@alerts.command()
@click.argument("name")
@data_option
@config_option
def remove(name: str, data: Path, config: Path | None) -> None:
    """Remove the target NAME."""

    def change(before: AlertSettings, _: float) -> AlertSettings:
        _find(before, name)
        return replace(before, targets={other: one for other, one in before.targets.items() if other != name})

    remaining = _change(data, config, change).destinations
    click.echo(f"removed {name}" if remaining else f"removed {name}; alerts now go to nobody")


def status_text(report: AlertReport) -> str:
    text = NOBODY
    if report.targets:
        text = (
            f"go to {', '.join(report.targets)}; {report.open_count or 'none'} open{_muted_text(report.muted_until_s)}"
        )
    for name, problem in report.heartbeats.items():
        text += f"; the heartbeat to {name} {'has stopped' if problem else 'runs'}"
    return text


def _format_of(url: str, format_name: str | None, heartbeat: bool) -> str:
    """Return a webhook's format. Raises UsageError."""
    from ringstead.alerts.formats import HEARTBEAT, JSON, recognized

    if heartbeat and format_name:
        raise UsageError("a heartbeat has no --format: it is a GET without a body")
    if heartbeat:
        return HEARTBEAT
    return JSON if format_name == "json" else format_name or recognized(url)


def _proxy_of(url: str | None, secret: str) -> Endpoint | None:
    """Return the proxy that the options name. Raises UsageError."""
    from proxy.reports.senders import Endpoint

    if url is None:
        if secret:
            raise UsageError("--proxy-secret-file needs --proxy")
        return None
    proxy = Endpoint(url, secret)
    if not re.fullmatch(r"http://[^/?#]+:\d+/?", url) or Endpoint(re.sub("//.*@", "//", url)).problem("", ""):
        raise UsageError("write --proxy as http://[USER@]HOST:PORT")
    if problem := proxy.problem("--proxy-secret-file", ""):
        raise UsageError(problem)
    if bool(urlsplit(url).username) != bool(secret):
        raise UsageError("a proxy's login needs both USER@ in --proxy and the password in --proxy-secret-file")
    return proxy


def _mail_fields(endpoint: Endpoint, recipients: tuple[str, ...], sender: str | None, no_tls: bool) -> dict[str, Any]:
    """The mail fields of an AlertTarget; none for a webhook. Raises UsageError."""
    url = urlsplit(endpoint.url)
    user = unquote(url.username or "")
    if not url.scheme.startswith("smtp"):
        if recipients or sender or no_tls:
            raise UsageError("--to, --from and --no-tls are for smtp:// and smtps:// targets only")
        return {}
    if not 0 < len(recipients) <= RECIPIENTS_MAX:
        raise UsageError(f"mail needs --to ADDRESS, up to {RECIPIENTS_MAX} times")
    sender = sender or (user if _ADDRESS.fullmatch(user) else recipients[0])
    for address in (*recipients, sender):
        if not _ADDRESS.fullmatch(address):
            raise UsageError(f"{short(address)!r} is not a mail address; write one like ops@example.org, in ASCII")
    if bool(user) != bool(endpoint.secret) or not (user + endpoint.secret).isascii():
        raise UsageError("a login needs both USER@ in the URL and the password in --secret-file, in ASCII")
    if no_tls and (user or url.scheme == "smtps"):
        raise UsageError("--no-tls is for smtp:// without a login: a password is never sent in plain text")
    return {"recipients": tuple(dict.fromkeys(recipients)), "from_address": sender, "tls": not no_tls}


def _storable(target: AlertTarget, store: ObjectStore, *, is_guessed: bool) -> AlertTarget:
    """Return the target in a form that every node can read. Raises RingsteadError if there is none."""
    from proxy.store.data_format import has_format_5
    from ringstead.alerts.formats import JSON

    is_connected = any(one.client.connected for one in store.cluster.replicas.values())
    if not is_connected:
        raise ClusterDown("no device answers; see `ringstead status`")
    if has_format_5(store.cluster):
        return target
    if is_guessed and target.format:
        later = f"after `ringstead upgrade finish`, add it with --replace to get the format {target.format}"
        click.echo(f"{target.name} gets the format json; {later}", err=True)
        target = replace(target, format=JSON)
    if target.proxy or target.format:
        feature = "a proxy" if target.proxy else "a heartbeat" if target.is_heartbeat else f"the format {target.format}"
        raise RingsteadError(f"{feature} works after `ringstead upgrade finish` on every node")
    return target


async def _add(
    machine: ProxyConfig, store: ObjectStore, target: AlertTarget, *, replacing: bool, test: bool
) -> list[Outcome]:
    """Test and store the target. Returns the outcomes of the test."""
    from ringstead.alerts.ledger import Ledger
    from ringstead.alerts.records import AlertRecords

    def change(before: AlertSettings) -> AlertSettings:
        if target.name in before.targets and not replacing:
            raise UsageError(f"there is an alert target {target.name} already; --replace changes it")
        if len(targets := {**before.targets, target.name: target}) > TARGETS_MAX:
            raise RingsteadError(f"alerts go to {TARGETS_MAX} targets at most; remove one")
        return replace(before, targets=targets, cluster_name=before.cluster_name or socket.gethostname())

    _require_upgrade(store)
    records = AlertRecords(store)
    wanted = change(present := await records.settings())
    outcomes = await _test(machine, wanted, [target]) if test else {}
    if problems := _problems_text(outcomes):
        raise RingsteadError(f"{problems}; nothing was changed (--no-test adds the target anyway)")
    if not present.targets:  # nobody has watched, so what was open then says nothing about now
        await records.change_ledger(lambda _: Ledger.new(store.now_us() / 1e6))
    await records.change_settings(change)
    return list(outcomes.values())


async def _test(machine: ProxyConfig, settings: AlertSettings, targets: Iterable[AlertTarget]) -> dict[str, Outcome]:
    """Send a test to all targets at once. Returns the outcomes by destination."""
    import trio

    from ringstead.alerts.delivery import deliver
    from ringstead.alerts.messages import Message
    from ringstead.settings.cluster_key import cluster_keys, is_copy

    if is_copy(machine.cluster_key_file):
        raise RingsteadError("this cluster is a copy, and sends no alerts and no heartbeat")
    message, key = Message(settings.cluster_name, machine.node), cluster_keys(machine.cluster_key_file)
    outcomes: dict[str, Outcome] = {}

    async def announce(destination: Destination) -> None:
        await trio.sleep(SLOW_TEST_S)
        hint = "; a mail server may take minutes" if destination.recipient else ""
        click.echo(f"waiting for {destination.name}{hint}", err=True)

    async def test(target: AlertTarget) -> None:
        for destination in target.destinations:
            async with trio.open_nursery() as waiting:
                waiting.start_soon(announce, destination)
                outcomes[destination.name] = await deliver(destination, message, key)
                waiting.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for target in targets:
            nursery.start_soon(test, target)
    return outcomes


def _problems_text(outcomes: Mapping[str, Outcome]) -> str:
    return "; ".join(f"{name}: {outcome.problem}" for name, outcome in sorted(outcomes.items()) if outcome.problem)


def _test_text(test: str, outcomes: Iterable[Outcome]) -> str:
    if any(outcome.is_unread for outcome in outcomes):
        return f"has queued {test} (202) and may still drop it; check that it has arrived"
    return f"has confirmed {test}"


def _added_text(target: AlertTarget, outcomes: list[Outcome]) -> str:
    if target.is_heartbeat:
        text = f"a heartbeat now goes every minute to {target.name}"
    else:
        text = f"alerts now go to {target.name}" + (f" (format {target.format})" if target.format else "")
    return f"{text}, which {_test_text('a test', outcomes)}" if outcomes else text


def _require_upgrade(store: ObjectStore) -> None:
    """Nodes of 0.3 would not take over from a dead sender, and could not restore a backup with these settings."""
    from storage_node.wire.codec import PROTOCOL_OF_BALLOTS

    if any(
        one.client.connected and one.client.version < PROTOCOL_OF_BALLOTS for one in store.cluster.replicas.values()
    ):
        raise RingsteadError("alerts work after `ringstead upgrade finish` on every node")


def _change(data: Path, config: Path | None, change: Callable[[AlertSettings, float], AlertSettings]) -> AlertSettings:
    from ringstead.alerts.records import AlertRecords
    from ringstead.commands import access

    async def run(store: ObjectStore) -> AlertSettings:
        _require_upgrade(store)
        return await AlertRecords(store).change_settings(lambda before: change(before, store.now_us() / 1e6))

    return access.with_store(data, config, run)


def _read(data: Path, config: Path | None) -> tuple[Known, AlertReport]:
    from ringstead.alerts.report import AlertReport, read_known
    from ringstead.commands import access

    socket_dir = access.Target(data, config).settings().socket_dir

    async def run(store: ObjectStore) -> tuple[Known, AlertReport]:
        if (known := await read_known(socket_dir, store)) is None:
            raise ClusterDown("too few devices answer to read the alerts; see `ringstead status`")
        report = AlertReport.of(known, store.now_us() / 1e6)
        if store.cluster.is_copy:  # its ledger is the original's
            report = replace(report, heartbeats=dict.fromkeys(report.heartbeats, "this cluster is a copy"))
        return known, report

    return access.with_store(data, config, run)


def _find(settings: AlertSettings, name: str) -> AlertTarget:
    if name not in settings.targets:
        raise UsageError(f"there is no alert target {short(name)!r}; `ringstead notify alerts list` shows them")
    return settings.targets[name]


def _mute_end_s(text: str, now_s: float) -> float:
    from ringstead.settings.figures import parse_expiry

    end_s = 0.0 if text == "off" else parse_expiry(text, now_s)
    if end_s > now_s + MUTE_DAYS_MAX * 86400:
        raise UsageError(f"alerts can be muted for {MUTE_DAYS_MAX} days at most; to end them, remove their targets")
    return end_s


def _settings_text(settings: AlertSettings, muted_until_s: float | None) -> str:
    named = f", as [{settings.cluster_name}]" if settings.cluster_name else ""
    return f"alerts are sent after {settings.delay_s:g} s{named}{_muted_text(muted_until_s)}"


def _muted_text(until_s: float | None) -> str:
    from ringstead.alerts.messages import time_text

    return f"; muted until {time_text(until_s)}" if until_s else ""
