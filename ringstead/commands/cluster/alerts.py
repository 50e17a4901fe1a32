"""`ringstead notify alerts`: the mail servers and webhooks through which the cluster's own alerts reach a person."""

from __future__ import annotations

import json
import re
import socket
from collections.abc import Callable, Iterable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, Final
from urllib.parse import unquote, urlsplit

import click

from ring.messages import short
from ringstead.commands.groups import Group
from ringstead.commands.options import config_option, data_option, file_text, json_option
from ringstead.commands.output import print_table
from ringstead.errors import ClusterDown, RingsteadError, UsageError

if TYPE_CHECKING:
    from proxy.reports.senders import Endpoint
    from proxy.store.store import ObjectStore
    from ringstead.alerts.report import AlertReport
    from ringstead.alerts.sender import Known
    from ringstead.alerts.settings import AlertSettings, AlertTarget
    from ringstead.settings.config import ProxyConfig

TARGETS_MAX: Final = 10
RECIPIENTS_MAX: Final = 10
MUTE_DAYS_MAX: Final = 7
NOBODY: Final = "go to nobody; `ringstead notify alerts add` sets a mail server or a webhook"
_ADDRESS: Final = re.compile(r"(?=.{,254}$)[\w+'=-]+(\.[\w+'=-]+)*@[\w-]+(\.[\w-]+)*", re.ASCII)
_URLS: Final = "smtp://[USER@]HOST[:PORT], smtps://[USER@]HOST[:PORT] or https://HOST/PATH"


@click.group(cls=Group)
def alerts() -> None:
    """Send the cluster's alerts by mail or to a webhook."""


@alerts.command()
@click.argument("name")
@click.argument("url", required=False)
@click.option("--to", "recipients", multiple=True, metavar="ADDRESS", help="Mail: a recipient; can be repeated.")
@click.option("--from", "from_address", metavar="ADDRESS", help="Mail: the sender.  [the user, or the first recipient]")
@click.option("--url-file", type=click.File("rb"), help="Instead of URL, if the URL is a secret, as Slack's are.")
@click.option("--secret-file", type=click.File("rb"), help="The password of the URL's user, or a bearer token.")
@click.option("--ca-file", type=click.File("rb"), help="Trust these certificates (PEM) instead of the system's.")
@click.option("--no-tls", is_flag=True, help="Mail: don't use STARTTLS. For a relay that needs no login.")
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
    no_test: bool,
    replacing: bool,
    data: Path,
    config: Path | None,
) -> None:
    """Send a test to URL, and from then on all alerts.

    URL is smtp://[USER@]HOST[:PORT] for STARTTLS, smtps://[USER@]HOST[:PORT] for TLS, or https://HOST/PATH.
    """
    from proxy.reports.senders import Endpoint
    from proxy.store.events.targets import NAME
    from ringstead.alerts.settings import AlertTarget
    from ringstead.commands import access
    from ringstead.settings.cluster_key import load_cluster_key

    if not NAME.fullmatch(name):
        raise UsageError("a target's name comes first, and has up to 80 letters, digits, dashes and underscores")
    if (url is None) == (url_file is None):
        raise UsageError(f"give either --url-file or a URL: {_URLS}")
    endpoint = Endpoint((url or file_text(url_file)).strip(), file_text(secret_file), file_text(ca_file))
    if problem := endpoint.problem("--secret-file", "--ca-file", ("smtp", "smtps", "http", "https"), _URLS):
        raise UsageError(problem)
    mail = _mail_fields(endpoint, recipients, from_address, no_tls)
    machine = access.Target(data, config).settings()
    target = replace(AlertTarget.seal(name, endpoint, load_cluster_key(machine.cluster_key_file)), **mail)
    access.with_store(data, config, lambda store: _add(machine, store, target, replacing=replacing, test=not no_test))
    click.echo(f"alerts now go to {name}" + ", which has confirmed a test" * (not no_test))


@alerts.command(name="list")
@data_option
@config_option
@json_option
def list_(data: Path, config: Path | None, as_json: bool) -> None:
    """List the targets, and the alerts that wait for each."""
    known, report = _read(data, config)
    lines = [
        {
            "name": one.target.name,
            "url": one.target.shown,
            "to": one.recipient,
            "waiting": len(known.ledger.owed_to(name)),
            "problem": report.problems.get(name, ""),
        }
        for name, one in sorted(known.settings.destinations.items())
    ]
    if as_json:
        click.echo(json.dumps(lines))
    elif lines:
        print_table(list(lines[0]), [list(line.values()) for line in lines], left=("name", "url", "to", "problem"))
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
        columns = ["severity", "started", *["ended"] * ended_too, "id", "text"]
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
    if problems := access.run_command(lambda: _test(machine, settings, targets)):
        raise RingsteadError(f"{problems}; repair it, or change the target with `notify alerts add --replace`")
    for target in targets:
        click.echo(f"{target.name} has confirmed the test")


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

    click.echo(f"removed {name}" + "; alerts now go to nobody" * (not _change(data, config, change).targets))


def status_text(report: AlertReport) -> str:
    if not report.targets:
        return NOBODY
    return f"go to {', '.join(report.targets)}; {report.open_count or 'none'} open{_muted_text(report.muted_until_s)}"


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


async def _add(machine: ProxyConfig, store: ObjectStore, target: AlertTarget, *, replacing: bool, test: bool) -> None:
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
    if test and (problems := await _test(machine, wanted, [target])):
        raise RingsteadError(f"{problems}; nothing was changed (--no-test adds the target anyway)")
    if not present.targets:  # nobody has watched, so what was open then says nothing about now
        await records.change_ledger(lambda _: Ledger.new(store.now_us() / 1e6))
    await records.change_settings(change)


async def _test(machine: ProxyConfig, settings: AlertSettings, targets: Iterable[AlertTarget]) -> str:
    """What went wrong; empty if every destination has confirmed the test."""
    from ringstead.alerts.delivery import deliver
    from ringstead.alerts.messages import Message
    from ringstead.settings.cluster_key import is_copy, load_cluster_key

    if is_copy(machine.cluster_key_file):
        raise RingsteadError("this cluster is a copy, and sends no alerts")
    message, key = Message(settings.cluster_name, machine.node), load_cluster_key(machine.cluster_key_file)
    results = {one.name: await deliver(one, message, key) for target in targets for one in target.destinations}
    return "; ".join(f"{name}: {problem}" for name, problem in results.items() if problem)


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
        return known, AlertReport.of(known, store.now_us() / 1e6)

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
    named = f", as [{settings.cluster_name}]" * bool(settings.cluster_name)
    return f"alerts are sent after {settings.delay_s:g} s{named}{_muted_text(muted_until_s)}"


def _muted_text(until_s: float | None) -> str:
    from ringstead.alerts.messages import time_text

    return f"; muted until {time_text(until_s)}" if until_s else ""
