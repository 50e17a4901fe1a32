"""`ringstead load-balancer`. Here each listener has a pool of its own, which is named by the listener's port."""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from ringstead.commands.cloud import balancer_text
from ringstead.commands.cloud.client import (
    Controller,
    F,
    cloud_command,
    given,
    owner_option,
    project_option,
    say,
    wait_option,
)
from ringstead.commands.groups import Group
from ringstead.errors import RingsteadError, UsageError

if TYPE_CHECKING:
    from scheduler.networks.balancers.wanted import ListenerSettings, NewListener, NewMonitor, PoolSettings
    from scheduler.requests.answers.networks import BalancerDetails
    from scheduler.requests.base import InProject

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


def _options(*options: Callable[[Any], Any]) -> Callable[[F], F]:
    def add(function: F) -> F:
        for option in reversed(options):
            function = option(function)
        return function

    return add


_listener_options = _options(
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
_pool_options = _options(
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
_check_options = _options(
    click.option(
        "--check",
        metavar="KIND|PATH",
        help="tcp, http, https, tls-hello, ping, udp-connect, none, or a path such as /health.  [tcp, or udp-connect]",
    ),
    click.option("--check-every", type=int, metavar="SECONDS", help="The time between checks.  [5]"),
    click.option("--check-codes", metavar="CODES", help="Healthy HTTP statuses, such as 200,204 or 200-399.  [200]"),
    click.option("--check-host", metavar="NAME", help="The Host header of HTTP checks.  [localhost]"),
)
_new_listener_options = _options(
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
_member_options = _options(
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
_common = _options(click.argument("name"), owner_option, cloud_command)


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


def _show(controller: Controller, name: str, project: str) -> BalancerDetails:
    from scheduler.requests.balancers import ShowBalancer

    return controller.call(ShowBalancer(name, project))


def _as_json(details: BalancerDetails) -> dict[str, Any]:
    from ringstead.services.controller import wire
    from scheduler.requests.balancers import ShowBalancer

    encoded = wire.encode_answer(ShowBalancer(""), details)
    parts = encoded.pop("configuration")
    return {**parts.pop("record"), **encoded, **parts}


def _change(request: InProject[Any], options: dict[str, Any]) -> None:
    """Send a change, and print how the load balancer is afterwards."""
    from scheduler.requests.routers import UpdateFloatingIp

    controller = Controller(options["data"], options["config"])
    name = getattr(controller.call(request), "id", request.name)
    details, deadline_s = _show(controller, name, request.project), time.monotonic() + ACTIVE_S_MAX
    if address := options.get("floating_ip"):
        try:
            controller.call(UpdateFloatingIp(address, request.project, details.record.port_id))
        except RingsteadError as error:
            raise type(error)(f"load balancer {details.record.name} is saved without {address}: {error}") from None
        details = _show(controller, name, request.project)
    while options.get("wait") and details.problem:
        if time.monotonic() > deadline_s:
            raise RingsteadError(f"load balancer {details.record.name} is saved, but not active: {details.problem}")
        threading.Event().wait(POLL_S)
        details = _show(controller, name, request.project)
    say(_as_json(details), balancer_text.summary(details), as_json=options["as_json"])


@click.group(
    name="load-balancer",
    cls=Group,
    sections={
        "Load balancers": "create list show set delete",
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
def create(name: str, project: str, subnet: str, address: str | None, groups: tuple[str, ...], **options: Any) -> None:
    """Create a load balancer. It gets a listener, members and a health check.

    \b
      ringstead load-balancer create web --subnet lan --port 80 \\
          --protocol http --member web1 --member web2 --check /health

    A member without a port gets the listener's, or 80 behind a certificate.
    """
    from scheduler.networks.balancers.wanted import Vip
    from scheduler.requests.balancers import CreateBalancer

    vip, listeners = Vip(subnet, address=address or ""), (_new_listener(options),)
    _change(CreateBalancer(name, project, vip, listeners, security_groups=_listed(groups) or ()), options)


@load_balancer.command(name="list")
@project_option
@cloud_command
def list_(project: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """List load balancers and their health."""
    from scheduler.requests.balancers import ListBalancers

    listed = Controller(data, config).call(ListBalancers(**given(project=project)))
    if as_json:
        click.echo(json.dumps([_as_json(each) for each in listed]))
    else:
        balancer_text.print_list(listed)


@load_balancer.command()
@click.argument("name")
@project_option
@cloud_command
def show(name: str, project: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """Show a load balancer's listeners and members."""
    details = _show(Controller(data, config), name, project or "")
    if as_json:
        click.echo(json.dumps(_as_json(details)))
    else:
        balancer_text.print_one(details)


@load_balancer.command(name="set")
@click.option("--name", "new_name", metavar="NAME", help="Rename it.")
@_enable_option
@_floating_option
@_groups_option
@_common
def set_(
    name: str, project: str, new_name: str | None, enabled: bool | None, groups: tuple[str, ...], **options: Any
) -> None:
    """Change a load balancer. You can set its name, state, floating address and security groups."""
    from scheduler.networks.balancers.wanted import Settings
    from scheduler.requests.balancers import UpdateBalancer

    _change(UpdateBalancer(name, project, Settings(new_name=new_name, enabled=enabled), _listed(groups)), options)


@load_balancer.command()
@_common
def delete(name: str, project: str, data: Path, config: Path | None, as_json: bool) -> None:
    """Delete a load balancer with its listeners. Its servers stay."""
    from scheduler.requests.balancers import DeleteBalancer

    record = Controller(data, config).call(DeleteBalancer(name, project))
    say({"id": record.id, "name": record.name}, f"load balancer {record.name} is deleted", as_json=as_json)


@load_balancer.command(name="add-listener")
@_new_listener_options
@_common
def add_listener(name: str, project: str, **options: Any) -> None:
    """Listen on another port, with members of its own."""
    from scheduler.requests.balancers import AddListener

    _change(AddListener(name, project, _new_listener(options)), options)


@load_balancer.command(name="set-listener")
@_listener_options
@_enable_option
@_common
@click.argument("port")
def set_listener(name: str, project: str, port: str, **options: Any) -> None:
    """Change a listener's certificates, clients or limits. PORT may be 53/udp."""
    from scheduler.requests.balancers import UpdateListener

    _change(UpdateListener(name, project, port, _listener_settings(options)), options)


@load_balancer.command(name="remove-listener")
@_common
@click.argument("port")
def remove_listener(name: str, project: str, port: str, **options: Any) -> None:
    """Remove a listener. Its members are removed too, unless another listener has them."""
    from scheduler.requests.balancers import RemoveListener

    _change(RemoveListener(name, project, port, with_pool=True), options)


@load_balancer.command(name="set-pool")
@_which_listener
@_pool_options
@_common
def set_pool(name: str, project: str, listener: str | None, **options: Any) -> None:
    """Change how a listener chooses among its members."""
    from scheduler.requests.balancers import UpdateMemberPool

    _change(UpdateMemberPool(name, project, listener or "", _pool_settings(options)), options)


@load_balancer.command(name="set-check")
@_which_listener
@_check_options
@_common
def set_check(name: str, project: str, listener: str | None, **options: Any) -> None:
    """Replace or remove the health check of a listener's members."""
    from scheduler.requests.balancers import AddMonitor, RemoveMonitor

    if not options["check"]:
        raise UsageError("name the new health check with --check")
    monitor, pool = _monitor(options), listener or ""
    _change(
        AddMonitor(name, project, pool, monitor, replaces=True) if monitor else RemoveMonitor(name, project, pool),
        options,
    )


@load_balancer.command(name="add-member")
@_which_listener
@_member_options
@_common
@click.argument("members", nargs=-1, required=True, metavar="SERVER[:PORT]...")
def add_member(name: str, project: str, members: tuple[str, ...], listener: str | None, **options: Any) -> None:
    """Add servers or addresses as members. Without a port, they use the port of the other members."""
    from scheduler.networks.balancers.wanted import MemberSettings, NewMember
    from scheduler.requests.balancers import AddMembers

    settings = MemberSettings(weight=options["weight"], backup=options["backup"])
    wanted = tuple(NewMember.parse(each, settings) for each in members)
    _change(AddMembers(name, project, wanted, listener or ""), options)


@load_balancer.command(name="set-member")
@_which_listener
@_member_options
@_enable_option
@_common
@click.argument("member")
def set_member(name: str, project: str, member: str, listener: str | None, **options: Any) -> None:
    """Change a member, which is named as `show` lists it."""
    from scheduler.networks.balancers.wanted import MemberSettings
    from scheduler.requests.balancers import UpdateMember

    settings = MemberSettings(weight=options["weight"], backup=options["backup"], enabled=options["enabled"])
    _change(UpdateMember(name, project, member, listener or "", settings), options)


@load_balancer.command(name="remove-member")
@_which_listener
@_common
@click.argument("member")
def remove_member(name: str, project: str, member: str, listener: str | None, **options: Any) -> None:
    """Remove a member, which is named as `show` lists it."""
    from scheduler.requests.balancers import RemoveMember

    _change(RemoveMember(name, project, member, listener or ""), options)
