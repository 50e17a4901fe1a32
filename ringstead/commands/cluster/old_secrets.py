"""`ringstead key cluster secrets` and `expire`: what a rotation can't renew, and whoever had the old key could read.

Only secrets that are older than the present cluster key are listed, so the list shrinks as the operator replaces them.

Invariants:
- Expiring locks no operator out. These commands need no user's credentials, nor do those that make new ones.
- Secrets are expired by the key that they were listed by, and only while the cluster has no newer one.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from ringstead.commands.cluster import old_secret_kinds as kinds
from ringstead.commands.cluster.old_secret_kinds import EXPIRABLE, KINDS, OldSecretKind, OldSecrets
from ringstead.commands.options import config_option, data_option, json_option
from ringstead.commands.output import count_text, print_note, wrap_after_label
from ringstead.commands.running import ask_running, has_cloud
from ringstead.errors import RingsteadError, UsageError

if TYPE_CHECKING:
    from proxy.store.store import ObjectStore
    from ringstead.commands.cluster.old_stored_secrets import OldStoredSecrets
    from ringstead.settings.key_generations import Generations

T = TypeVar("T")
NAMES_SHOWN_MAX: Final = 10
CONTROLLER_TIMEOUT_S: Final = 90.0
_NO_CONTROLLER: Final = (
    "no controller answers, so the secrets of pools, BMCs, stacks, alarms, databases and load balancers are not listed; "
    "run `ringstead key cluster secrets` when it is back"
)


@dataclass(frozen=True)
class Findings:
    """The old secrets of a cluster."""

    generations: Generations
    """The keys by which they were judged."""
    secrets: OldSecrets = field(default_factory=dict)
    is_rotated: bool = True
    is_complete: bool = True
    """False if the cluster has a controller, and it does not answer."""

    @property
    def kinds(self) -> list[OldSecretKind]:
        """The kinds that have old secrets, in the order of the list."""
        return [kind for kind in KINDS if kind in self.secrets]


@click.command()
@data_option
@config_option
@json_option
def secrets(data: Path, config: Path | None, as_json: bool) -> None:
    """List the secrets that are older than the cluster key. Whoever had an earlier key could read them."""
    if as_json:
        click.echo(json.dumps(report_as_json(data, config)))
        return
    findings = _find(data, config)
    _print_list(findings, names_max=None)
    _print_expire_command(findings.kinds)


@click.command()
@click.argument(
    "names", metavar="KIND...", nargs=-1, required=True, type=click.Choice([kind.name for kind in EXPIRABLE])
)
@click.option("--yes", is_flag=True, help="Don't ask.")
@data_option
@config_option
def expire(names: tuple[str, ...], yes: bool, data: Path, config: Path | None) -> None:
    """End the secrets that are older than the cluster key. Newer ones stay.

    KIND is credentials, access-keys, passwords, second-factors, application-credentials, temp-url-keys or signal-urls.
    """
    generations = _generations(data, config)
    if not generations.is_rotated:
        raise UsageError("the cluster key was never rotated; run `ringstead key cluster rotate` first")
    _check_finished(generations)
    if not yes and not _is_terminal():
        raise UsageError("expiring can't be undone; confirm it with --yes")
    findings = _find(data, config)
    for kind in EXPIRABLE:
        if kind.name not in names:
            continue
        if kind is kinds.SIGNAL_URLS and not findings.is_complete:
            raise RingsteadError("no controller answers, so the signal URLs still work; repeat this when it is back")
        if kind not in findings.secrets:
            click.echo(f"{kind.name}: none is older than the cluster key")
        elif yes or _confirm(kind, findings):
            _expire(kind, findings, data, config)


def report_and_offer(data: Path, config: Path | None = None) -> None:
    """Print the old secrets. On a terminal, offer to expire each kind that is Ringstead's. Raises RingsteadError."""
    findings = _find(data, config)
    _print_list(findings, NAMES_SHOWN_MAX)
    left = []
    for kind in findings.kinds:
        if kind.expiry and _is_terminal() and _confirm(kind, findings):
            _expire(kind, findings, data, config)
        else:
            left.append(kind)
    _print_expire_command(left)
    if left:
        click.echo("To see what is left: ringstead key cluster secrets")


def report_as_json(data: Path, config: Path | None = None) -> dict[str, Any]:
    """Return the old secrets as `secrets --json` prints them. Raises RingsteadError."""
    findings = _find(data, config)
    sections = [
        {
            "kind": kind.name,
            "count": len(findings.secrets[kind]),
            "names": findings.secrets[kind],
            "renewal": kind.renewal,
            "can_expire": bool(kind.expiry),
        }
        for kind in findings.kinds
    ]
    return {"rotated": findings.is_rotated, "complete": findings.is_complete, "secrets": sections}


# ------------------------------------------------------------------------------------------------ finding and expiring


def _generations(data: Path, config: Path | None) -> Generations:
    from ringstead.commands.access import Target
    from ringstead.settings.cluster_key import load_key_generations

    return load_key_generations(Target(data, config).settings().cluster_key_file)


def _check_finished(generations: Generations) -> None:
    """Raise UsageError if a key is staged. Other nodes may seal with it already."""
    if generations.newest is not generations.present:
        raise UsageError("a rotation is unfinished; run `ringstead key cluster rotate` first")


def _check_unchanged(listed: Generations, data: Path, config: Path | None) -> None:
    """Raise RingsteadError if a rotation has begun or ended on this node since the secrets were listed."""
    generations = _generations(data, config)
    _check_finished(generations)
    if generations.present.id != listed.present.id:
        raise RingsteadError("the cluster key has changed since the list was made; see `ringstead key cluster secrets`")


async def _check_has_all_keys(store: ObjectStore, generations: Generations) -> None:
    """Raise RingsteadError if this node has missed a rotation."""
    from ringstead.control_data.key_deposits import missing_ids, read_deposits

    if missing := missing_ids(await read_deposits(store), generations):
        raise RingsteadError(
            f"this node lacks the cluster key {', '.join(missing)}, so it can't tell which secrets are old; "
            "see `ringstead key cluster status`, or use another node"
        )


def _find(data: Path, config: Path | None) -> Findings:
    generations = _generations(data, config)
    if generations.present is generations.first:
        return Findings(generations, is_rotated=False)
    stored = _with_stored(data, config, generations, lambda stored: stored.find())
    earlier = _ask_controller(data, config, "ListEarlierSecrets")
    if earlier is None:
        return Findings(generations, stored, is_complete=not has_cloud(data, config))
    return Findings(generations, {**stored, **_by_kind(earlier)})


def _with_stored(
    data: Path, config: Path | None, generations: Generations, work: Callable[[OldStoredSecrets], Awaitable[T]]
) -> T:
    """Run `work` with the old secrets of a running cluster's store, as these keys judge them. Raises RingsteadError."""
    from proxy.identity.identity import Identity
    from ringstead.commands.access import Target, with_store
    from ringstead.commands.cluster.old_stored_secrets import OldStoredSecrets
    from ringstead.one_machine.layout import DataDirectory

    directory = DataDirectory(Target(data, config).settings().ring_file.parent)
    keys = generations.key_set()

    async def run(store: ObjectStore) -> T:
        await _check_has_all_keys(store, generations)
        return await work(OldStoredSecrets(Identity(store, lambda: keys), generations.present, directory))

    try:
        return with_store(data, config, run)
    except OSError as error:
        raise RingsteadError(f"{error.filename or directory.path}: {error.strerror}") from error


def _ask_controller(data: Path, config: Path | None, request: str) -> Any:
    """Return the JSON of the controller's answer, or None if there is none. A controller that is down is not waited for."""
    answer = ask_running(data, config, "controller", "request", CONTROLLER_TIMEOUT_S, type=request, fields={})
    return None if answer is None else answer["answer"]


def _by_kind(earlier: Iterable[Mapping[str, str]]) -> OldSecrets:
    """Sort the `EarlierSecret`s of the controller's answer into the sections of the list."""
    from scheduler.answers.cluster_key import SecretKind

    kind_of = {
        SecretKind.POOL_PASSWORD: kinds.POOLS,
        SecretKind.BMC_PASSWORD: kinds.BMCS,
        SecretKind.BALANCER_KEY: kinds.BALANCER_KEYS,
        SecretKind.DATABASE_CA: kinds.DATABASE_CAS,
        SecretKind.STACK_SECRET: kinds.STACK_SECRETS,
        SecretKind.ALARM_WEBHOOK: kinds.ALARM_WEBHOOKS,
        SecretKind.SIGNAL_URL: kinds.SIGNAL_URLS,
    }
    found: dict[OldSecretKind, list[str]] = {}
    for secret in earlier:
        found.setdefault(kind_of[SecretKind(secret["kind"])], []).append(_name_of(secret))
    return found


def _name_of(secret: Mapping[str, str]) -> str:
    return f"{secret['name']} in project {secret['project']}" if secret["project"] else secret["name"]


def _expire(kind: OldSecretKind, findings: Findings, data: Path, config: Path | None) -> None:
    """Expire one kind, and say how to get new ones."""
    from ringstead.commands.access import with_store

    _check_unchanged(findings.generations, data, config)
    if kind is kinds.SIGNAL_URLS:
        with_store(data, config, lambda store: _check_has_all_keys(store, findings.generations))
        _expire_signal_urls(data, config)
        return

    async def work(stored: OldStoredSecrets) -> Path | None:
        await stored.expire(kind)
        return stored.credentials.path if stored.credentials.exists() else None

    credentials_file = _with_stored(data, config, findings.generations, work)
    click.echo(f"{kind.name}: expired {len(findings.secrets[kind]):,}; proxies notice within seconds")
    if kind is not kinds.CREDENTIALS:
        _print_line("For new ones: ", kind.renewal)
    elif credentials_file is not None:
        _print_line("", f"{credentials_file} has the new ones. Load it again.")
    else:
        _print_line(
            "For new ones: ",
            "repeat this on the node that has credentials.env. If that is gone: `ringstead user key add admin:admin` "
            "and `ringstead user set admin:admin --new-password`",
        )


def _expire_signal_urls(data: Path, config: Path | None) -> None:
    expired = _ask_controller(data, config, "ExpireSignalUrls")
    if expired is None:
        raise RingsteadError("the controller has not finished, so some signal URLs may still work; repeat this")
    alarms = count_text(expired["alarm_count"], "alarm")
    click.echo(f"{kinds.SIGNAL_URLS.name}: expired {len(expired['renewed']):,}, and gave {alarms} the new ones")
    _print_line("For new ones: ", "`ringstead stack show STACK`")
    if expired["busy"]:
        names = ", ".join(map(_name_of, expired["busy"]))
        raise RingsteadError(
            f"these signal URLs still work, because their stacks are being changed: {names}; "
            "run `ringstead key cluster expire signal-urls` afterwards"
        )


# ------------------------------------------------------------------------------------------------------------ printing


def _is_terminal() -> bool:
    return sys.stdin.isatty() and sys.stdout.isatty()


def _confirm(kind: OldSecretKind, findings: Findings) -> bool:
    click.echo()
    click.echo(f"{kind.title}: {len(findings.secrets[kind]):,}")
    _print_line("", kind.expiry)
    return click.confirm("Expire them now?", default=False)


def _print_list(findings: Findings, names_max: int | None) -> None:
    if not findings.is_rotated:
        click.echo("The cluster key was never rotated, so no secret is older than it.")
    elif not findings.secrets:
        click.echo("No listed secret is older than the cluster key.")
    else:
        text = "Whoever had an earlier cluster key, or a node's disks, could read these secrets. Replace them."
        click.echo(wrap_after_label(text, 0))
    for kind in findings.kinds:
        names = findings.secrets[kind]
        shown = ", ".join(names[:names_max])
        if names_max is not None and len(names) > names_max:
            shown += f", and {len(names) - names_max:,} more"
        click.echo()
        click.echo(f"{kind.title} ({kind.name}): {len(names):,}")
        _print_line("", shown)
        _print_line("Renew: ", kind.renewal)
    if findings.is_rotated:
        click.echo()
        text = "Also replace the secrets in the nodes' settings, such as LDAP's password and your own TLS keys."
        click.echo(wrap_after_label(text, 0))
    if not findings.is_complete:
        print_note(_NO_CONTROLLER, "warning")


def _print_expire_command(found: Iterable[OldSecretKind]) -> None:
    if names := [kind.name for kind in found if kind.expiry]:
        click.echo(f"To expire them: ringstead key cluster expire {' '.join(names)}")


def _print_line(label: str, text: str) -> None:
    """Print an indented line, with control characters escaped."""
    click.echo(f"  {label}{wrap_after_label(text, len(label) + 2)}")
