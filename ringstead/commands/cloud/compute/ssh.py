"""`ringstead server ssh`: wait until a guest's SSH server answers, then become the system's ssh.

On a cluster of `ringstead up`, the cluster's own key and list of host keys are used. Its guests are reached from inside the
switch's namespace, from their network's namespace on their host, or through a forwarded port. Elsewhere ssh goes to the
server's address, with the user's own settings.

Invariant: what a guest or an image says of itself never becomes an option of ssh.
"""

from __future__ import annotations

import ipaddress
import os
import re
import shlex
import shutil
import socket
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.cloud.client import Controller
from ringstead.commands.cloud.options import given, project_option
from ringstead.commands.options import config_option, data_option
from ringstead.commands.progress import Progress
from ringstead.errors import RingsteadError, UsageError
from ringstead_common.messages import short
from ringstead_common.waiting import polls
from scheduler.requests.images import ShowImage
from scheduler.requests.pools import ListPools
from scheduler.requests.servers import ShowServer

if TYPE_CHECKING:
    from ringstead.one_machine.hosts.folder import HostsFolder
    from scheduler.answers.servers import ServerDetails

SSH_PORT: Final = 22
POLL_S: Final = 0.5
GREETING_S: Final = 3.0
_USER: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.@-]{0,63}")


@dataclass(frozen=True)
class Way:
    """Where a guest's SSH server may be. `switch` is the folder of the switch or host that the address is behind."""

    address: str
    port: int = SSH_PORT
    switch: Path | None = None
    namespace: str = ""
    """On that host."""


def ways_to(server: ServerDetails, switch: Path | None) -> Iterator[Way]:
    """Yield the ways to a guest's SSH server, the most promising first. `switch` is that of `ringstead up`, if any."""
    if server.status is None:
        return
    for card in server.status.cards:
        if card.ssh_port:
            yield Way("127.0.0.1", card.ssh_port)
            continue
        fixed = card.addresses or card.reported
        for text in (*card.floating, *fixed):
            address = _remote_address(text)
            if address is None:
                continue
            if switch is None or card.floating or not card.network_id or address in _switch_network():
                yield Way(str(address), switch=switch)
            elif server.host:
                yield _through_host(str(address), switch.with_name(server.host), card.network_id)


def _remote_address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Parse a guest's address. Return None if it is invalid or would lead to this machine: a guest can report any."""
    try:
        address = ipaddress.ip_address(text.partition("/")[0])
    except ValueError:
        return None
    plain = getattr(address, "ipv4_mapped", None) or address
    if "%" in text or plain.is_loopback or plain.is_link_local or plain.is_unspecified:
        return None
    return address


def _switch_network() -> ipaddress.IPv4Network:
    from ringstead.one_machine.hosts.switch import ADDRESS, PREFIX_BITS

    return ipaddress.IPv4Network((ADDRESS, PREFIX_BITS), strict=False)


def _through_host(address: str, host: Path, network_id: str) -> Way:
    """Return the way through the network's namespace on a host, from the address of the subnet's DHCP server.

    The connection ends when the server leaves the host.
    """
    from scheduler.libvirt.network.sites import namespace_of

    return Way(address, switch=host, namespace=namespace_of("network", network_id).name)


def _answers(way: Way) -> bool:
    """Return whether an SSH server sends its greeting. QEMU accepts connections to a forwarded port long before that."""
    from ringstead.one_machine.hosts.entering import connect_inside

    with suppress(OSError):
        if way.switch is None:
            connection = socket.create_connection((way.address, way.port), GREETING_S)
        else:
            connection = connect_inside(way.switch, way.address, way.port, way.namespace)
        with connection:
            connection.settimeout(GREETING_S)
            return bool(connection.recv(1))
    return False


def _require_running(server: ServerDetails) -> None:
    """Check that the server runs, or has a task that may start it. Raises RingsteadError."""
    name = server.record.name
    state = server.record.state.value
    if server.task is None and state != "active":
        verb = {"stopped": "start", "paused": "resume", "suspended": "resume"}.get(state, "show")
        raise RingsteadError(f"server {name} is {state}; run `ringstead server {verb} {name}`")


def _await_guest(
    controller: Controller, server: ServerDetails, switch: Path | None, timeout_s: float
) -> tuple[ServerDetails, Way]:
    """Wait until the guest's SSH server answers. Return the server as it is then, and the way. Raises RingsteadError.

    With a timeout of 0, the first way is taken untried.
    """
    name = server.record.name
    with Progress() as progress:
        for round_number, _ in enumerate(polls(timeout_s, POLL_S)):
            if round_number:
                server, _snapshots = controller.send(ShowServer(server.record.id), typed=True)
            _require_running(server)
            ways = list(ways_to(server, switch))
            for way in ways:
                if not timeout_s or _answers(way):
                    return server, way
            awaited = _awaited_text(server, ways)
            if timeout_s:
                progress.show(f"{name}: waiting for {awaited}")
    raise RingsteadError(
        f"server {name}: gave up waiting for {awaited} after {timeout_s:g} s; "
        f"`ringstead server log {name}` shows how its guest boots, and --timeout waits longer"
    )


def _awaited_text(server: ServerDetails, ways: Sequence[Way]) -> str:
    """Return what is missing for a login: the SSH server, the end of a task, or an address."""
    if ways:
        return f"SSH at {ways[0].address} port {ways[0].port}"
    if server.task is not None:
        return f"task {server.task.id}"
    return "an address"


def _login_user(controller: Controller, server: ServerDetails) -> str:
    """Return the user that the server's image names; empty if the image names none, or is gone."""
    record = server.record
    image_id = record.rescue_image or record.image_id
    if not image_id:
        return ""
    try:
        image = controller.send(ShowImage(image_id, record.project), typed=True)
    except RingsteadError:
        return ""
    user = image.record.properties.get("os_admin_user", "")
    return user if _USER.fullmatch(user) else ""


def _file_option(name: str, path: Path) -> str:
    """Return an ssh option whose value is a path. It is quoted, because ssh splits a value at blanks and expands % in it."""
    text = str(path).replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%")
    return f'{name}="{text}"'


def options_of_up(folder: HostsFolder, server: ServerDetails, way: Way) -> list[str]:
    """Return the ssh options for a guest of `ringstead up`: the cluster's key, its known hosts, and the proxy for `way`.

    Host keys go by server and installation: addresses are used again, and a rebuilt or rescued guest has a new key.
    """
    alias = ".".join(dict.fromkeys(filter(None, (server.record.id, server.instance_id))))
    options = [
        _file_option("IdentityFile", folder.key_file),
        _file_option("UserKnownHostsFile", folder.known_hosts_file),
        f"HostKeyAlias={alias}",
        "IdentitiesOnly=yes",
        "StrictHostKeyChecking=accept-new",
        "CheckHostIP=no",
        "ControlPath=none",
        "LogLevel=ERROR",
    ]
    if way.switch is None:
        return [*options, "ProxyCommand=none"]
    entering = [sys.executable, "-m", "ringstead.one_machine.hosts.entering", str(way.switch)]
    proxy = f"{shlex.join(entering).replace('%', '%%')} %h %p {way.namespace}".rstrip()
    return [*options, f"ProxyCommand={proxy}", "ProxyUseFdpass=yes"]


def _hosts_of_up(data: Path, config: Path | None, server: ServerDetails) -> HostsFolder | None:
    """Return the folder of the hosts of `ringstead up` if the server is on one of them or not placed yet; else None."""
    from ringstead.one_machine.hosts.folder import HostsFolder
    from ringstead.one_machine.layout import LIBVIRT, DataDirectory, load_shape
    from ringstead.services.controller.own_hosts import POOL

    if config is not None:
        return None
    shape = load_shape(DataDirectory(data))
    return HostsFolder(data) if shape.hypervisor == LIBVIRT and server.pool in ("", POOL) else None


def _refuse_simulated(controller: Controller, data: Path, server: ServerDetails) -> None:
    """Raise RingsteadError if the server is in a simulated pool, where it has no guest."""
    from ringstead.one_machine.layout import DataDirectory, is_simulated, load_shape

    shape = load_shape(DataDirectory(data))
    pools = controller.send(ListPools(), typed=True)
    if any(pool.name == server.pool and is_simulated(shape, pool.record.url) for pool in pools):
        raise RingsteadError(
            f"server {server.record.name} is simulated and has no guest; `ringstead up --hypervisor libvirt` runs real ones"
        )


@click.command()
@click.argument("name")
@click.argument("command", nargs=-1, metavar="[-- COMMAND]")
@click.option("--user", "-l", metavar="NAME", help="Log in as this user.  [the image's os_admin_user]")
@click.option("--identity", "-i", type=click.Path(exists=True, dir_okay=False), metavar="FILE", help="A private key.")
@click.option(
    "--option", "-o", "options", multiple=True, metavar="NAME=VALUE", help="An option for ssh; may be repeated."
)
@click.option(
    "--timeout",
    "timeout_s",
    type=click.IntRange(0, 86400),
    default=300,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for the guest. 0: do not check, as behind a jump host.",
)
@project_option
@data_option
@config_option
def ssh(
    name: str,
    command: Sequence[str],
    user: str | None,
    identity: str | None,
    options: Sequence[str],
    timeout_s: int,
    project: str | None,
    data: Path,
    config: Path | None,
) -> None:
    """Wait for a server's guest, and log in or run COMMAND. The exit code is that of ssh."""
    if user is not None and not _USER.fullmatch(user):
        raise UsageError(f"{short(user)!r} is not a user name")
    if (program := shutil.which("ssh")) is None:
        raise RingsteadError("ssh is missing: apt-get install openssh-client")
    controller = Controller(data, config)
    data = data.absolute()
    server, _ = controller.send(ShowServer(name, **given(project=project)), typed=True)
    folder = _hosts_of_up(data, config, server)
    if folder is None and config is None:
        _refuse_simulated(controller, data, server)
    switch = None if folder is None or folder.is_session else folder.switch
    server, way = _await_guest(controller, server, switch, timeout_s)
    user = user or _login_user(controller, server)
    # ssh takes the first value of an option, so the user's come first.
    options = list(options)
    if folder:
        options += options_of_up(folder, server, way)
    if user:
        options.append(f"User={user}")
    if way.port != SSH_PORT:
        options.append(f"Port={way.port}")
    arguments = ["-i", identity] if identity else []
    for option in options:
        arguments += ["-o", option]
    os.execv(program, ["ssh", *arguments, "--", way.address, *command])
