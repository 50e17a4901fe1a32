"""`ringstead load-balancer`. Here each listener has a pool of its own, which is named by the listener's port."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, Final, cast

import click

from ringstead.commands.cloud.network import balancer_text
from ringstead.commands.cloud.options import combined, project_option, wait_option
from ringstead.commands.cloud.resources import list_command, no_footer
from ringstead.commands.cloud.session import Session, owner_command, pass_session
from ringstead.commands.cloud.stats import balancer_stats
from ringstead.commands.groups import Group
from ringstead.errors import RingsteadError, UsageError
from ringstead_common.waiting import polls
from scheduler.requests.balancers import (
    AddListener,
    AddMembers,
    AddMonitor,
    CreateBalancer,
    DeleteBalancer,
    ListBalancers,
    RemoveListener,
    RemoveMember,
    RemoveMonitor,
    ShowBalancer,
    UpdateBalancer,
    UpdateListener,
    UpdateMember,
    UpdateMemberPool,
)
from scheduler.requests.base import InProject
from scheduler.requests.routers import UpdateFloatingIp

if TYPE_CHECKING:
    from ringstead.commands.cloud.network.balancer_text import FlatBalancer
    from scheduler.answers.as_json.balancers import BalancerJson
    from scheduler.networks.balancers.wanted import ListenerSettings, NewListener, NewMonitor, PoolSettings

ACTIVE_S_MAX: Final = 60.0
POLL_S: Final = 0.5
NONE: Final = "none"
_FORWARDED: Final = ("X-Forwarded-For", "X-Forwarded-Port", "X-Forwarded-Proto")


def _word(text: str | None) -> str | None:
    """Return an option's value as the service spells it: `round-robin` is ROUND_ROBIN, and `none` is empty."""
    if text is None:
        return None
    if text == NONE:
        return ""
    return text.upper().replace("-", "_")


def _listed(values: tuple[str, ...], empty_word: str = NONE) -> tuple[str, ...] | None:
    """Return the new list that a repeated option gives: None if it was left out, and empty for `empty_word`."""
    if values == (empty_word,):
        return ()
    return values or None


def _choice(*words: str) -> click.Choice[str]:
    return click.Choice(words, case_sensitive=False)


_listener_options = combined(
    click.option(
        "--certificate",
        "certificates",
        multiple=True,
        metavar="NAME",
        help="Terminate TLS with it. Repeat it for further names (SNI).",
    ),
    click.option("--allow", multiple=True, metavar="CIDR", help="Admit only these clients; `any` admits all.  [any]"),
    click.option("--forwarded/--no-forwarded", default=None, help="Add the X-Forwarded-For, -Port and -Proto headers."),
    click.option("--connections", type=int, metavar="COUNT", help="Limit of concurrent connections; -1 is no limit."),
    click.option(
        "--timeout",
        type=click.IntRange(0, 2_000_000),
        metavar="SECONDS",
        help="Close connections that are idle this long.  [50]",
    ),
)
_pool_options = combined(
    click.option(
        "--algorithm",
        type=_choice("round-robin", "least-connections", "source-ip", "source-ip-port"),
        metavar="NAME",
        help="round-robin, least-connections, source-ip or source-ip-port.  [round-robin]",
    ),
    click.option(
        "--persistence",
        type=_choice("source-ip", "http-cookie", "app-cookie", NONE),
        metavar="KIND",
        help="Keep a client with its member: source-ip, http-cookie, app-cookie or none.",
    ),
    click.option("--cookie", metavar="NAME", help="The application's cookie, for app-cookie."),
)
_check_options = combined(
    click.option(
        "--check",
        metavar="KIND|PATH",
        help="tcp, http, https, tls-hello, ping, udp-connect, none, or a path such as /health.  [tcp, or udp-connect]",
    ),
    click.option("--check-every", type=int, metavar="SECONDS", help="The time between checks.  [5]"),
    click.option("--check-codes", metavar="CODES", help="Healthy HTTP statuses, such as 200,204 or 200-399.  [200]"),
    click.option("--check-host", metavar="NAME", help="The Host header of HTTP checks.  [localhost]"),
)
_new_listener_options = combined(
    click.option("--port", type=int, required=True, help="The port that it listens on."),
    click.option(
        "--protocol",
        type=_choice("tcp", "udp", "http", "https"),
        help="https passes TLS through, unless there is a --certificate.  [tcp]",
    ),
    click.option(
        "--member", "members", multiple=True, metavar="SERVER[:PORT]", help="A server or an address; may be repeated."
    ),
    click.option(
        "--proxy-protocol",
        type=_choice("1", "2"),
        help="PROXY protocol version that tells members the client's address.",
    ),
    _check_options,
    _pool_options,
    _listener_options,
)
_which_listener = click.option(
    "--listener", metavar="PORT", help="The listener, or the name of a pool.  [the only one]"
)
_member_options = combined(
    click.option("--weight", type=int, help="Its share, 1 to 256. With 0 it gets no new connections.  [1]"),
    click.option("--backup/--no-backup", default=None, help="Use it only while all other members are down."),
)
_enable_option = click.option(
    "--enable/--disable", "enabled", default=None, help="Put it into service, or take it out."
)
_floating_option = click.option("--floating-ip", metavar="ADDRESS", help="Point this floating address at it.")
_groups_option = click.option(
    "--security-group",
    "groups",
    multiple=True,
    metavar="NAME",
    help="Security group for the balancer's port; may be repeated, or `none`.",
)
_common = combined(click.argument("name"), owner_command)


def _listener_settings(options: dict[str, Any]) -> ListenerSettings:
    """Return the settings that `_listener_options` give. What was left out is None, and stays as it is."""
    from scheduler.networks.balancers.wanted import ListenerSettings

    certificates = options["certificates"]
    headers = None
    if options["forwarded"] is not None:
        headers = _FORWARDED if options["forwarded"] else ()
    timeout_ms = None if options["timeout"] is None else options["timeout"] * 1000
    return ListenerSettings(
        enabled=options.get("enabled"),
        allowed_cidrs=_listed(options["allow"], empty_word="any"),
        connections_max=options["connections"],
        headers=headers,
        client_timeout_ms=timeout_ms,
        member_timeout_ms=timeout_ms,
        certificate=certificates[0] if certificates else None,
        sni_certificates=certificates[1:] if certificates else None,
    )


def _pool_settings(options: dict[str, Any]) -> PoolSettings:
    from scheduler.networks.balancers.wanted import PoolSettings

    algorithm = _word(options["algorithm"])
    persistence = _word(options["persistence"])
    return PoolSettings(algorithm=algorithm, persistence=persistence, cookie=options["cookie"])


def _monitor(options: dict[str, Any]) -> NewMonitor | None:
    """Return the health check that `_check_options` describe, or None for `--check none`. Raises UsageError."""
    from scheduler.networks.balancers.wanted import MonitorSettings, NewMonitor

    check = options["check"] or ""
    every_s = options["check_every"]
    codes = options["check_codes"]
    if check == NONE:
        if every_s is not None or codes is not None:
            raise UsageError("--check none takes neither --check-every nor --check-codes")
        if options["check_host"] is not None:
            raise UsageError("--check none takes no --check-host")
        return None
    is_path = check.startswith("/")
    kind = "" if is_path else check.upper()
    path = check if is_path else None
    settings = MonitorSettings(delay_s=every_s, path=path, codes=codes, domain=options["check_host"])
    return NewMonitor(kind, settings).with_http_1_1()


def _new_listener(options: dict[str, Any]) -> NewListener:
    """Return the listener that `_new_listener_options` describe, with its pool, members and health check."""
    from scheduler.networks.balancers.wanted import NewListener, NewMember, NewPool

    protocol = _word(options["protocol"]) or ""
    if options["certificates"] and protocol == "HTTPS":
        protocol = "TERMINATED_HTTPS"
    members = tuple(NewMember.parse(each) for each in options["members"])
    proxy = {None: "", "1": "PROXY", "2": "PROXYV2"}[options["proxy_protocol"]]
    pool = NewPool(proxy, members, _monitor(options), _pool_settings(options))
    return NewListener(options["port"], protocol, pool, _listener_settings(options))


def _fetch(session: Session, name: str, project: str) -> FlatBalancer:
    return _flat(session.send(ShowBalancer(name, project))["answer"])


def _flat(details: BalancerJson) -> FlatBalancer:
    """Return the record's fields, the state and the parts side by side, as `--json` prints them."""
    configuration = details["configuration"]
    flat: dict[str, Any] = {**configuration["record"], **details, **configuration}
    del flat["configuration"], flat["record"]
    return cast("FlatBalancer", flat)


def _change(session: Session, request: InProject[Any], address: str | None = None) -> None:
    """Send a change, and print how the load balancer is afterwards. The floating `address` is pointed at it.

    With `--wait`, raise RingsteadError unless it is active within ACTIVE_S_MAX.
    """
    project = request.project
    if isinstance(request, CreateBalancer | UpdateBalancer):
        name = session.send(request)["answer"]["id"]  # its name may be new
    else:
        session.send(request)
        name = request.name
    if address:
        details = _fetch(session, name, project)
        try:
            session.send(UpdateFloatingIp(address, project, details["port_id"]))
        except RingsteadError as error:
            raise type(error)(f"load balancer {details['name']} is saved without {address}: {error}") from None
    for _ in polls(ACTIVE_S_MAX, POLL_S):
        details = _fetch(session, name, project)
        if not session.wait or not details["problem"]:
            break
    else:
        raise RingsteadError(f"load balancer {details['name']} is saved, but not active: {details['problem']}")
    session.say(details, balancer_text.summary(details))


@click.group(
    name="load-balancer",
    cls=Group,
    commands=[balancer_stats],
    sections={
        "Load balancers": "create list show stats set delete",
        "Listeners": "add-listener set-listener remove-listener",
        "Members": "add-member set-member remove-member set-pool set-check",
    },
)
def load_balancer() -> None:
    """Load balancers for TCP, UDP, HTTP and TLS, on libvirt hosts."""


@load_balancer.command()
@click.option("--subnet", required=True, metavar="NAME", help="The subnet for its address.")
@click.option("--address", metavar="ADDRESS", help="The address to reserve.  [any]")
@_new_listener_options
@_floating_option
@_groups_option
@wait_option
@_common
def create(
    session: Session, name: str, project: str, subnet: str, address: str | None, groups: tuple[str, ...], **options: Any
) -> None:
    """Create a load balancer. It gets a listener, members and a health check.

    \b
      ringstead load-balancer create web --subnet lan --port 80 \\
          --protocol http --member web1 --member web2 --check /health

    A member without a port gets the listener's, or 80 behind a certificate.
    """
    from scheduler.networks.balancers.wanted import Vip

    vip = Vip(subnet, address=address or "")
    listeners = (_new_listener(options),)
    request = CreateBalancer(name, project, vip, listeners, security_groups=_listed(groups) or ())
    _change(session, request, options["floating_ip"])


list_ = list_command(
    load_balancer,
    ListBalancers,
    "List load balancers and their health.",
    lambda answer: [_flat(each) for each in answer["answer"]],
    balancer_text.COLUMNS,
    footer=no_footer,
)


@load_balancer.command()
@click.argument("name")
@project_option
@pass_session
def show(session: Session, name: str, project: str | None) -> None:
    """Show a load balancer's listeners and members."""
    if session.as_json:
        click.echo(json.dumps(_fetch(session, name, project or "")))
    else:
        balancer_text.print_one(session.send(ShowBalancer(name, project or ""), typed=True))


@load_balancer.command(name="set")
@click.option("--name", "new_name", metavar="NAME", help="Rename it.")
@_enable_option
@_floating_option
@_groups_option
@_common
def set_(
    session: Session,
    name: str,
    project: str,
    new_name: str | None,
    enabled: bool | None,
    groups: tuple[str, ...],
    **options: Any,
) -> None:
    """Change a load balancer. You can set its name, state, floating address and security groups."""
    from scheduler.networks.balancers.wanted import Settings

    settings = Settings(new_name=new_name, enabled=enabled)
    _change(session, UpdateBalancer(name, project, settings, _listed(groups)), options["floating_ip"])


@load_balancer.command()
@_common
def delete(session: Session, name: str, project: str) -> None:
    """Delete a load balancer with its listeners. Its servers stay."""
    record = session.send(DeleteBalancer(name, project))["answer"]
    session.say({"id": record["id"], "name": record["name"]}, f"load balancer {record['name']} is deleted")


@load_balancer.command(name="add-listener")
@_new_listener_options
@_common
def add_listener(session: Session, name: str, project: str, **options: Any) -> None:
    """Listen on another port, with members of its own."""
    _change(session, AddListener(name, project, _new_listener(options)))


@load_balancer.command(name="set-listener")
@_listener_options
@_enable_option
@_common
@click.argument("port")
def set_listener(session: Session, name: str, project: str, port: str, **options: Any) -> None:
    """Change a listener's certificates, clients or limits. PORT may be 53/udp."""
    _change(session, UpdateListener(name, project, port, _listener_settings(options)))


@load_balancer.command(name="remove-listener")
@_common
@click.argument("port")
def remove_listener(session: Session, name: str, project: str, port: str) -> None:
    """Remove a listener. Its members are removed too, unless another listener has them."""
    _change(session, RemoveListener(name, project, port, with_pool=True))


@load_balancer.command(name="set-pool")
@_which_listener
@_pool_options
@_common
def set_pool(session: Session, name: str, project: str, listener: str | None, **options: Any) -> None:
    """Change how a listener chooses among its members."""
    _change(session, UpdateMemberPool(name, project, listener or "", _pool_settings(options)))


@load_balancer.command(name="set-check")
@_which_listener
@_check_options
@_common
def set_check(session: Session, name: str, project: str, listener: str | None, **options: Any) -> None:
    """Replace or remove the health check of a listener's members."""
    if not options["check"]:
        raise UsageError("name the new health check with --check")
    monitor = _monitor(options)
    pool = listener or ""
    if monitor:
        _change(session, AddMonitor(name, project, pool, monitor, replaces=True))
    else:
        _change(session, RemoveMonitor(name, project, pool))


@load_balancer.command(name="add-member")
@_which_listener
@_member_options
@_common
@click.argument("members", nargs=-1, required=True, metavar="SERVER[:PORT]...")
def add_member(
    session: Session, name: str, project: str, members: tuple[str, ...], listener: str | None, **options: Any
) -> None:
    """Add servers or addresses as members. Without a port, they use the port of the other members."""
    from scheduler.networks.balancers.wanted import MemberSettings, NewMember

    settings = MemberSettings(weight=options["weight"], backup=options["backup"])
    wanted = tuple(NewMember.parse(each, settings) for each in members)
    _change(session, AddMembers(name, project, wanted, listener or ""))


@load_balancer.command(name="set-member")
@_which_listener
@_member_options
@_enable_option
@_common
@click.argument("member")
def set_member(session: Session, name: str, project: str, member: str, listener: str | None, **options: Any) -> None:
    """Change a member, which is named as `show` lists it."""
    from scheduler.networks.balancers.wanted import MemberSettings

    settings = MemberSettings(weight=options["weight"], backup=options["backup"], enabled=options["enabled"])
    _change(session, UpdateMember(name, project, member, listener or "", settings))


@load_balancer.command(name="remove-member")
@_which_listener
@_common
@click.argument("member")
def remove_member(session: Session, name: str, project: str, member: str, listener: str | None) -> None:
    """Remove a member, which is named as `show` lists it."""
    _change(session, RemoveMember(name, project, member, listener or ""))
