"""`ringstead quota`: what a project may hold of servers, volumes and networks."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from difflib import get_close_matches
from typing import TYPE_CHECKING

import click

from ringstead.commands.cloud.client import OldController
from ringstead.commands.cloud.options import DEFAULT_PROJECT, given, owner_option
from ringstead.commands.cloud.session import Session, pass_session
from ringstead.commands.output import print_table
from ringstead.commands.sizes import LIMIT
from ringstead.errors import RingsteadError, UsageError
from ringstead.settings.sizes import short_size_text
from scheduler.records.mapping.declaration import Quota
from scheduler.records.quotas.quota_table import CLAIMED, QUOTAS
from scheduler.requests.projects import SetNetworkQuota, SetQuota, ShowNetworkQuota, ShowQuota

if TYPE_CHECKING:
    from scheduler.answers.as_json.projects import NetworkQuotaJson


def _options(command: Callable[..., object]) -> Callable[..., object]:
    """Add an option for each kind of quota to a command."""
    for each in reversed(QUOTAS):
        command = click.option(
            "--" + each.words.lower().replace(" ", "-"),
            each.name,
            type=LIMIT if each.unit_bytes else int,
            metavar="SIZE" if each.unit_bytes else None,
            help=each.help or f"Number of {each.words}.",
        )(command)
    return command


@click.command()
@owner_option
@_options
@pass_session
def quota(session: Session, project: str, **options: int | None) -> None:
    """Show a project's quotas and usage. With options, set the quotas."""
    network_limits = given(**options)
    compute_limits = {}
    for each in CLAIMED:
        if each.name in network_limits:
            compute_limits[each.name] = network_limits.pop(each.name) // (each.unit_bytes or 1)
    network = _check_network_limits(session, project, network_limits)  # before any limit is set
    answer = session.send(SetQuota(project, **compute_limits) if compute_limits else ShowQuota(project))
    if network_limits:
        network = session.send(SetNetworkQuota(project, network_limits))
    for kind, used in network["used"].items():
        answer["usage"][kind] = used
        answer["quota"][kind] = network["limits"].get(kind)
    if project != DEFAULT_PROJECT and not any(answer["usage"].values()):
        _warn_if_unknown(session, project)
    if session.as_json:
        click.echo(json.dumps(answer))
        return
    rows = [
        [each.words, _amount(each, answer["usage"][each.name]), _amount(each, answer["quota"][each.name])]
        for each in QUOTAS
        if each.name in answer["usage"]
    ]
    click.echo(f"project {answer['project']}")
    print_table(["", "HOLDS", "MAY HOLD"], rows, right=["HOLDS", "MAY HOLD"])


def _check_network_limits(session: Session, project: str, limits: Mapping[str, int]) -> NetworkQuotaJson:
    """Raise UsageError unless the controller can set these limits. Return the project's present network quotas."""
    for kind, limit in limits.items():
        if limit < -1:
            raise UsageError(f"{kind} {limit}: a quota is a number, or -1 for the default")
    try:
        network = session.send(ShowNetworkQuota(project))
    except OldController:
        if limits:
            raise
        network = {"limits": {}, "used": {}}
    if unknown := limits.keys() - network["used"].keys():
        raise UsageError(f"the controller has no quota of {min(unknown)}; upgrade it first")
    return network


def _warn_if_unknown(session: Session, project: str) -> None:
    """Warn of a misspelt project. It is not refused, because a quota may be set before its project is added."""
    from proxy.identity.projects import Projects
    from ringstead.commands.identities import LOOKUP_TIMEOUT_S, with_identity

    try:
        projects = with_identity(
            session.data, session.config, lambda identity: Projects(identity).all(), timeout_s=LOOKUP_TIMEOUT_S
        )
    except RingsteadError as error:
        click.echo(f"warning: cannot check that project {project} exists: {error}", err=True)
        return
    if any(each.name == project for each in projects):
        return
    # A renamed project keeps its first name as its ID.
    ids = {name: each.name for each in projects for name in (each.name, each.current_name)}
    similar = get_close_matches(project, ids, n=1)
    advice = f"did you mean {ids[similar[0]]}?" if similar else "`ringstead project list` shows the names"
    click.echo(f"warning: there is no project {project}, so these quotas limit nobody yet; {advice}", err=True)


def _amount(row: Quota, value: int | None) -> str:
    """Return a limit or a usage in its quota's unit. None is a limit that was not set."""
    if value is None:
        if row.default is None or row.only_on_libvirt:
            return "no limit"
        return f"{_amount(row, row.default)} (default)"
    if row.unit_bytes == 1 << 20:
        return f"{value}M"
    return short_size_text(value) if row.unit_bytes else str(value)
