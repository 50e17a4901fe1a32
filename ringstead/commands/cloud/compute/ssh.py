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
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.cloud.client import Controller
from ringstead.commands.cloud.following import Progress
from ringstead.commands.cloud.options import given, project_option
from ringstead.commands.options import config_option, data_option
from ringstead.errors import RingsteadError, UsageError
from ringstead_common.messages import short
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
    """The most promising first. A guest reports its own addresses, so those that would lead to this machine are left out."""
    for card in server.status.cards if server.status else ():
        if card.ssh_port:
            yield Way("127.0.0.1", card.ssh_port)
            continue
        for text in (*card.floating, *(card.addresses or card.reported)):
            with suppress(ValueError):
                address = ipaddress.ip_address(text.partition("/")[0])
                plain = getattr(address, "ipv4_mapped", None) or address
                if "%" not in text and not (plain.is_loopback or plain.is_link_local or plain.is_unspecified):
                    if switch is None or card.floating or not card.network_id or address in _switch_network():
                        yield Way(str(address), switch=switch)
                    elif server.host:
                        yield _through_host(str(address), switch.with_name(server.host), card.network_id)


def _switch_network() -> ipaddress.IPv4Network:
    from ringstead.one_machine.hosts.switch import ADDRESS, PREFIX_BITS

    return ipaddress.IPv4Network((ADDRESS, PREFIX_BITS), strict=False)


def _through_host(address: str, host: Path, network_id: str) -> Way:
    """From the address of the subnet's DHCP server. The connection ends when the server leaves the host."""
    from scheduler.libvirt.network.sites import namespace_of

    return Way(address, switch=host, namespace=namespace_of("network", network_id).name)


def _answers(way: Way) -> bool:
    """Whether an SSH server sends its greeting. QEMU accepts connections to a forwarded port long before the guest does."""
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
    """Raises RingsteadError unless the server runs, or has a task that may start it."""
    name, state = server.record.name, server.record.state.value
    if server.task is None and state != "active":
        verb = {"stopped": "start", "paused": "resume", "suspended": "resume"}.get(state, "show")
        raise RingsteadError(f"server {name} is {state}; run `ringstead server {verb} {name}`")


def _await_guest(
    controller: Controller, server: ServerDetails, switch: Path | None, timeout_s: float
) -> tuple[ServerDetails, Way]:
    """Without a timeout, the first address is taken untried. Raises RingsteadError."""
    name, progress = server.record.name, Progress()
    try:
        while True:
            _require_running(server)
            ways = list(ways_to(server, switch))
            if way := next((way for way in ways if not timeout_s or _answers(way)), None):
                return server, way
            if ways:
                awaited = f"SSH at {ways[0].address} port {ways[0].port}"
            else:
                awaited = "an address" if server.task is None else f"task {server.task.id}"
            if time.monotonic() - progress.began >= timeout_s:
                raise RingsteadError(
                    f"server {name}: gave up waiting for {awaited} after {timeout_s:g} s; "
                    f"`ringstead server log {name}` shows how its guest boots, and --timeout waits longer"
                )
            progress.show(f"{name}: waiting for {awaited}")
            threading.Event().wait(POLL_S)
            server, _ = controller.send(ShowServer(server.record.id), typed=True)
    finally:
        progress.clear()


def _login_user(controller: Controller, server: ServerDetails) -> str:
    """The user that the server's image names; empty if the image names none, or is gone."""
    record = server.record
    with suppress(RingsteadError):
        if image := record.rescue_image or record.image_id:
            user = controller.send(ShowImage(image, record.project), typed=True).record.properties.get(
                "os_admin_user", ""
            )
            return user if _USER.fullmatch(user) else ""
    return ""


def _file_option(name: str, path: Path) -> str:
    """ssh splits the value at blanks, and expands % in it."""
    text = str(path).replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%")
    return f'{name}="{text}"'


def options_of_up(folder: HostsFolder, server: ServerDetails, way: Way) -> list[str]:
    """Host keys go by server and installation: addresses are used again, and a rebuilt or rescued guest has a new key."""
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
    """The folder of the hosts of `ringstead up`, if the server is on one of them or is not placed yet."""
    from ringstead.one_machine.hosts.folder import HostsFolder
    from ringstead.one_machine.layout import LIBVIRT, DataDirectory, load_shape
    from ringstead.services.controller.own_hosts import POOL

    if config is not None:
        return None
    shape = load_shape(DataDirectory(data))
    return HostsFolder(data) if shape.hypervisor == LIBVIRT and server.pool in ("", POOL) else None


def _refuse_simulated(controller: Controller, data: Path, server: ServerDetails) -> None:
    from ringstead.one_machine.layout import DataDirectory, is_simulated, load_shape

    shape = load_shape(DataDirectory(data))
    if any(
        pool.name == server.pool and is_simulated(shape, pool.record.url)
        for pool in controller.send(ListPools(), typed=True)
    ):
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
    controller, data = Controller(data, config), data.absolute()
    server, _ = controller.send(ShowServer(name, **given(project=project)), typed=True)
    folder = _hosts_of_up(data, config, server)
    if folder is None and config is None:
        _refuse_simulated(controller, data, server)
    switch = None if folder is None or folder.is_session else folder.switch
    server, way = _await_guest(controller, server, switch, timeout_s)
    user = user or _login_user(controller, server)
    # ssh takes the first value of an option, so the user's come first.
    options = [*options, *(options_of_up(folder, server, way) if folder else ())]
    options += [f"User={user}"] * bool(user) + [f"Port={way.port}"] * (way.port != SSH_PORT)
    arguments = [*(("-i", identity) if identity else ()), *(word for option in options for word in ("-o", option))]
    os.execv(program, ["ssh", *arguments, "--", way.address, *command])
