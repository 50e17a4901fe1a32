"""`ringstead machine netboot` and `machine image`: what machines boot. They run on a node, without a controller."""

from __future__ import annotations

import json
import os
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import asdict
from ipaddress import IPv4Interface
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, Final, TypedDict, TypeVar

import click

from ringstead.commands.groups import Group
from ringstead.commands.options import json_option
from ringstead.commands.output import print_table, safe_text, size_text
from ringstead.errors import RingsteadError, UsageError
from ringstead_common.messages import short
from scheduler.metal.image.manifest import FILES, NAME, Manifest

if TYPE_CHECKING:
    from proxy.store.store import ObjectStore
    from ringstead.node.netboot.record import Netboot
    from ringstead.node.state import Node

T = TypeVar("T")
_FOLDER: Final = click.Path(file_okay=False, path_type=Path, resolve_path=True)


class _NodeState(TypedDict):
    """What one node serves, as `netboot show --json` prints it. `dhcp` is its share of the range, or `proxy`."""

    node: str
    address: str
    dhcp: str
    problem: str
    has_interface: bool
    url: str


@click.group(cls=Group)
def netboot() -> None:
    """Let machines boot the installer from the network."""


@netboot.command()
@click.option("--interface", required=True, metavar="NAME", help="The nodes' interface on the boot network.")
@click.option(
    "--range", "addresses", metavar="FIRST-LAST", help="Lease these IPv4 addresses.  [an existing DHCP server does]"
)
@click.option("--gateway", metavar="IP", help="The router for leased addresses.  [none]")
@click.option("--dns", multiple=True, metavar="IP", help="A DNS server for leased addresses; may be repeated.")
def on(interface: str, addresses: str | None, gateway: str | None, dns: tuple[str, ...]) -> None:
    """Answer machines that boot from the network.

    Every node that has this interface does. Give --range only if the network has no DHCP server. Whoever is on that
    network can pose as a boot server.
    """
    from ringstead.node.netboot.dhcp import Dhcp

    dhcp = Dhcp.parse(interface, addresses, gateway, dns)
    record, nodes = _survey(lambda record: record.with_dhcp(dhcp))
    _print(record, nodes)
    if record.installer and not any(each["dhcp"] for each in nodes):
        raise RingsteadError("network boot is on, but no node can serve it")


@netboot.command()
def off() -> None:
    """Stop DHCP and TFTP. Virtual media, USB sticks and running installations keep working."""
    _survey(lambda record: record.with_dhcp(None))
    click.echo("Network boot is off.")


@netboot.command()
@json_option
def show(as_json: bool) -> None:
    """Show the installer, the settings, and what each node serves."""
    record, nodes = _survey()
    if not as_json:
        _print(record, nodes)
        return
    build = record.installer
    installer = {"id": build.id, "version": build.manifest.version} if build else None
    settings = asdict(record.dhcp) if record.dhcp else None
    click.echo(json.dumps({"installer": installer, "netboot": settings, "nodes": nodes}))


@click.command()
@click.option(
    "--package",
    type=click.Path(exists=True, dir_okay=False, path_type=Path, resolve_path=True),
    metavar="FILE.deb",
    help="The Debian package for new nodes.  [built from this checkout]",
)
@click.option("--output", type=_FOLDER, metavar="FOLDER", help="Only build, into this folder. It needs no cluster.")
@click.option("--from", "source", type=_FOLDER, metavar="FOLDER", help="Only store the files that --output has built.")
@click.option(
    "--usb", type=click.Path(path_type=Path), metavar="FILE", help="Only write the stored installer to a new file."
)
@click.option("--address", metavar="IP/PREFIX", help="With --usb: the machine's address.  [DHCP]")
@click.option("--gateway", metavar="IP", help="With --address: its router.")
def image(
    package: Path | None,
    output: Path | None,
    source: Path | None,
    usb: Path | None,
    address: str | None,
    gateway: str | None,
) -> None:
    """Build and store the installer, and the system of new nodes.

    They are made of Debian's packages. Building needs root and the internet. Installing needs no internet.
    """
    if sum(each is not None for each in (output or package, source, usb)) > 1:
        raise UsageError("--from and --usb build nothing; give only one of them, and no --package or --output")
    if (address is not None and usb is None) or (gateway is not None and address is None):
        raise UsageError("--address is for --usb, and --gateway is for --address")
    with _file_errors():
        if usb is not None:
            _write_usb(usb, _ip_option(address, gateway))
        elif output is not None:
            _build(output, package)
            click.echo(f"The files are in {output}. On a node, `ringstead machine image --from FOLDER` stores them.")
        elif source is not None:
            _save(source)
        else:
            _survey()  # a cluster that is down shows before the long build
            with tempfile.TemporaryDirectory(prefix="ringstead-image-", dir=os.getenv("TMPDIR", "/var/tmp")) as folder:
                _build(Path(folder), package)
                _save(Path(folder))


@contextmanager
def _file_errors() -> Iterator[None]:
    """Turn an OSError in the block into a RingsteadError that names the file."""
    try:
        yield
    except OSError as error:
        raise RingsteadError(f"{error.filename or 'the installer'}: {error.strerror or error}") from error


def _with_store(work: Callable[[Node, ObjectStore], Awaitable[T]]) -> T:
    """Open this node's object store, run `work` on it as the node's user, and return its result.

    Root is root again before and after, for the operator's files.
    """
    from ringstead.commands.access import open_store, run_command
    from ringstead.node.launch import as_owner
    from ringstead.node.location import node_file
    from ringstead.node.state import Node

    node = Node.load(node_file())

    async def run() -> T:
        async with open_store(node.proxy()) as store:
            return await work(node, store)

    with as_owner(node):
        return run_command(run)


def _survey(change: Callable[[Netboot], Netboot] | None = None) -> tuple[Netboot, list[_NodeState]]:
    """Read the boot service's record, or apply `change` to it. Return it, and each node's state once it has followed it."""
    import trio

    from ringstead.node.netboot.record import http_port
    from ringstead.node.netboot.stored import BootStore
    from ringstead.node.protocol import ask_member, refusal_text
    from ringstead.node.record import Member
    from ringstead.node.registry import Registry
    from ringstead.processes.sockets import tcp_address

    async def survey(node: Node, store: ObjectStore) -> tuple[Netboot, list[_NodeState]]:
        if change:
            record = await BootStore(store).change(change)
        else:
            record = await BootStore(store).read()
        members = (await Registry(store).read()).members
        nodes = {}

        async def ask(member: Member) -> None:
            try:
                state = await ask_member(member, node.directory.key_file, {"do": "netboot", "poll": True})
            except RingsteadError as error:
                state = {"problem": refusal_text(str(error))}
            url = f"http://{tcp_address(member.place.address, http_port(member.place))}"
            nodes[member] = _NodeState(
                node=member.name,
                address=state.get("address", ""),
                dhcp=state.get("dhcp", ""),
                problem=state.get("problem", ""),
                has_interface=bool(state.get("has_interface")),
                url=url if state.get("is_serving") else "",
            )

        async with trio.open_nursery() as nursery:
            for member in members:
                nursery.start_soon(ask, member)
        return record, [nodes[member] for member in members]

    return _with_store(survey)


def _print(record: Netboot, nodes: list[_NodeState]) -> None:
    """Print the settings of network boot and, if there is an installer, its version and a table of the nodes."""
    from ringstead.node.netboot.record import NO_INSTALLER

    build = record.installer
    dhcp = record.dhcp
    if dhcp is None:
        click.echo("Network boot is off; `ringstead machine netboot on` turns it on.")
    else:
        mode = f"leasing {dhcp.first} to {dhcp.last}" if dhcp.first else "beside an existing DHCP server"
        click.echo(f"Network boot is on at {dhcp.interface}, {mode}.")
    if build is None:
        click.echo(f"{NO_INSTALLER.capitalize()}.")
        return
    click.echo(f"The installer has Ringstead {safe_text(build.manifest.version)}.")

    def state(node: _NodeState) -> str:
        if node["problem"]:
            return node["problem"]
        if dhcp is None or node["dhcp"]:
            return "ready"
        return "spare; three other nodes lease the range" if node["has_interface"] else f"it has no {dhcp.interface}"

    rows = [(each["node"], each["url"], each["address"], each["dhcp"], state(each)) for each in nodes]
    print_table(("node", "boot server", "boot address", "dhcp", "state"), rows, right=())


def _build(folder: Path, package: Path | None) -> None:
    """Build the installer and the node's system into a folder, and print each step. Raises RingsteadError."""
    from scheduler.images.demo.packages import BuildError
    from scheduler.metal.image.build import build

    folder.mkdir(parents=True, exist_ok=True)
    try:
        build(folder, package, lambda step: click.echo(step, err=True))
    except BuildError as error:
        raise RingsteadError(str(error)) from error


def _save(folder: Path) -> None:
    """Store the built files of a folder in the cluster as its installer, and print what the nodes then serve."""
    from ringstead.node.netboot.stored import BootStore

    try:
        manifest = Manifest.loads((folder / NAME).read_bytes())
        if missing := [name for name in FILES if name not in manifest.files]:
            raise ValueError(f"it does not list {missing[0]}")
        manifest.iso_patch("")
    except ValueError as error:
        raise UsageError(f"{folder / NAME}: {error}") from None

    def say(name: str) -> None:
        click.echo(f"Storing {name} ({size_text(manifest.files[name].size_bytes)})", err=True)

    with ExitStack() as stack:
        files: dict[str, BinaryIO] = {name: stack.enter_context((folder / name).open("rb")) for name in FILES}
        _with_store(lambda _, store: BootStore(store).save(manifest, files, say))
    _print(*_survey())


def _ip_option(address: str | None, gateway: str | None) -> str:
    """Check `--address` and `--gateway`, and return the installer's kernel option for them; empty for DHCP."""
    from ringstead.node.netboot.dhcp import ipv4_address

    if address is None:
        return ""
    try:
        host, prefix = address.split("/")
        own = IPv4Interface(f"{ipv4_address(host, '--address')}/{prefix}")
    except ValueError:
        raise UsageError(f"--address {short(address)!r}: write it as in 192.0.2.50/24") from None
    router = None if gateway is None else ipv4_address(gateway, "--gateway")
    if router is not None and router not in own.network:
        raise UsageError(f"--gateway {router} is not in the network {own.network}")
    return f"ringstead.ip={own},{router or ''}"


def _write_usb(path: Path, ip_option: str) -> None:
    """Write the cluster's stored ISO to a new file, with the cluster's servers and `ip_option` in its command line."""
    from ringstead.node.netboot.record import NO_INSTALLER
    from ringstead.node.netboot.scripts import cluster_options
    from ringstead.node.netboot.server import ISO, Patched
    from ringstead.node.netboot.stored import BootStore
    from ringstead.node.registry import Registry

    async def write(node: Node, store: ObjectStore) -> None:
        record = await BootStore(store).read()
        members = (await Registry(store).read()).members
        build = record.installer
        if build is None:
            raise RingsteadError(NO_INSTALLER)
        options = cluster_options(record, members, node.member, node.tls.authority.read_text())
        found = await BootStore(store).open(build.object_name(ISO))
        offset, patch = build.manifest.iso_patch(f"{options} {ip_option}")
        stream = Patched(found.stream(0, found.info.size_bytes), 0, offset, patch)
        while piece := await stream.read():
            file.write(piece)

    target = path.absolute()
    if os.path.lexists(target):
        raise UsageError(f"{path} exists; name a new file, and then copy that to the stick")
    file = target.open("xb")
    try:
        with file:
            _with_store(write)
    except BaseException:
        target.unlink()
        raise
    click.echo(f"{path} boots the installer of this cluster. Copy it to a USB stick with dd, or burn it to a disc.")


COMMANDS: Final = (netboot, image)
