"""`ringstead load-balancer`. Here each listener has a pool of its own, which is named by the listener's port."""

from __future__ import annotations

import json
import threading
import time
from typing import TYPE_CHECKING, Any, Final

import click

from ringstead.commands.cloud.network import balancer_text
from ringstead.commands.cloud.options import combined, project_option, wait_option
from ringstead.commands.cloud.resources import Fields, list_command, no_footer
from ringstead.commands.cloud.session import Session, owner_command, pass_session
from ringstead.commands.cloud.stats import balancer_stats
from ringstead.commands.groups import Group
from ringstead.errors import RingsteadError, UsageError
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
    from scheduler.networks.balancers.wanted import ListenerSettings, NewListener, NewMonitor, PoolSettings

ACTIVE_S_MAX: Final = 60.0
POLL_S: Final = 0.5
NONE: Final = "none"
_FORWARDED: Final = ("X-Forwarded-For", "X-Forwarded-Port", "X-Forwarded-Proto")


def _word(text: str | None) -> str | None:
    """As the service has it: `round-robin` is ROUND_ROBIN, and `none` is empty."""
    return "" if text == NONE else text and text.upper().replace("-", "_")


def _listed(values: tuple[str, ...]) -> tuple[str, ...] | None:
    return () if values == (NONE,) else values or None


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
    from scheduler.networks.balancers.wanted import ListenerSettings

    certificates, forwarded, timeout = options["certificates"], options["forwarded"], options["timeout"]
    return ListenerSettings(
        enabled=options.get("enabled"),
        allowed_cidrs=() if options["allow"] == ("any",) else options["allow"] or None,
        connections_max=options["connections"],
        headers=None if forwarded is None else _FORWARDED if forwarded else (),
        client_timeout_ms=timeout and timeout * 1000,
        member_timeout_ms=timeout and timeout * 1000,
        certificate=certificates[0] if certificates else None,
        sni_certificates=certificates[1:] if certificates else None,
    )


def _pool_settings(options: dict[str, Any]) -> PoolSettings:
    from scheduler.networks.balancers.wanted import PoolSettings

    algorithm, persistence = _word(options["algorithm"]), _word(options["persistence"])
    return PoolSettings(algorithm=algorithm, persistence=persistence, cookie=options["cookie"])


def _monitor(options: dict[str, Any]) -> NewMonitor | None:
    from scheduler.networks.balancers.wanted import MonitorSettings, NewMonitor

    check, every_s, codes = options["check"] or "", options["check_every"], options["check_codes"]
    if check == NONE:
        if every_s is not None or codes is not None:
            raise UsageError("--check none takes neither --check-every nor --check-codes")
        if options["check_host"] is not None:
            raise UsageError("--check none takes no --check-host")
        return None
    kind, path = ("", check) if check.startswith("/") else (check.upper(), None)
    settings = MonitorSettings(delay_s=every_s, path=path, codes=codes, domain=options["check_host"])
    return NewMonitor(kind, settings).with_http_1_1()


def _new_listener(options: dict[str, Any]) -> NewListener:
    from scheduler.networks.balancers.wanted import NewListener, NewMember, NewPool

    protocol = _word(options["protocol"]) or ""
    if options["certificates"] and protocol == "HTTPS":
        protocol = "TERMINATED_HTTPS"
    members = tuple(NewMember.parse(each) for each in options["members"])
    proxy = {None: "", "1": "PROXY", "2": "PROXYV2"}[options["proxy_protocol"]]
    pool = NewPool(proxy, members, _monitor(options), _pool_settings(options))
    return NewListener(options["port"], protocol, pool, _listener_settings(options))


def _show(session: Session, name: str, project: str) -> Fields:
    return _flat(session.send(ShowBalancer(name, project))["answer"])


def _flat(details: Fields) -> Fields:
    """The record's fields, its state and its parts side by side, as `--json` prints them."""
    parts = details.pop("configuration")
    return {**parts.pop("record"), **details, **parts}


def _change(session: Session, request: InProject[Any], address: str | None = None) -> None:
    """Send a change, and print how the load balancer is afterwards. The floating `address` is pointed at it."""
    name = getattr(session.send(request, typed=True), "id", request.name)
    details, deadline_s = _show(session, name, request.project), time.monotonic() + ACTIVE_S_MAX
    if address:
        try:
            session.send(UpdateFloatingIp(address, request.project, details["port_id"]))
        except RingsteadError as error:
            raise type(error)(f"load balancer {details['name']} is saved without {address}: {error}") from None
        details = _show(session, name, request.project)
    while session.wait and details["problem"]:
        if time.monotonic() > deadline_s:
            raise RingsteadError(f"load balancer {details['name']} is saved, but not active: {details['problem']}")
        threading.Event().wait(POLL_S)
        details = _show(session, name, request.project)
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

    vip, listeners = Vip(subnet, address=address or ""), (_new_listener(options),)
    _change(
        session,
        CreateBalancer(name, project, vip, listeners, security_groups=_listed(groups) or ()),
        options["floating_ip"],
    )


list_ = list_command(
    load_balancer,
    ListBalancers,
    "List load balancers and their health.",
    balancer_text.COLUMNS,
    convert=lambda found: [_flat(each) for each in found],
    footer=no_footer,
)


@load_balancer.command()
@click.argument("name")
@project_option
@pass_session
def show(session: Session, name: str, project: str | None) -> None:
    """Show a load balancer's listeners and members."""
    if session.as_json:
        click.echo(json.dumps(_show(session, name, project or "")))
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

    _change(
        session,
        UpdateBalancer(name, project, Settings(new_name=new_name, enabled=enabled), _listed(groups)),
        options["floating_ip"],
    )


@load_balancer.command()
@_common
def delete(session: Session, name: str, project: str) -> None:
    """Delete a load balancer with its listeners. Its servers stay."""
    record = session.send(DeleteBalancer(name, project), typed=True)
    session.say({"id": record.id, "name": record.name}, f"load balancer {record.name} is deleted")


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
    monitor, pool = _monitor(options), listener or ""
    _change(
        session,
        AddMonitor(name, project, pool, monitor, replaces=True) if monitor else RemoveMonitor(name, project, pool),
    )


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
