"""Making a machine a node: the first of a new cluster, a further one, or the first from a cluster of `ringstead up`.

Everything that can be refused is checked before a token is used or a disk is written. node.toml is written last: a machine
without it is no node.

A machine whose system was reinstalled joins like a new one. If its token says so, it gets its old entry in the record, and
its disks are only linked.

A one-machine cluster is converted in place. Its devices keep their ids and partitions and get the machine's address and
zone, so no data moves until other nodes have joined.
"""

from __future__ import annotations

import dataclasses
import ipaddress
import os
import secrets
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

from ring.device_classes import device_class, is_bodies_only, weight_of
from ring.durable import replace_file
from ring.generations import finish, install
from ring.moves import locked
from ring.ring import Ring, loads, save
from ringstead.errors import RingsteadError, UsageError
from ringstead.node import disks, protocol
from ringstead.node.certificates import Authority, new_key_pair
from ringstead.node.compute import HostCheck, check_host
from ringstead.node.disks import DETECTED, Classes
from ringstead.node.hosts import compute_port
from ringstead.node.kept_disks import holds_device, read_kept
from ringstead.node.keys.invitations import pin_for
from ringstead.node.launch import hand_over
from ringstead.node.location import default_state
from ringstead.node.planning import first_ring
from ringstead.node.record import Disk, Member, Place, Record
from ringstead.node.run import check_compute_port, check_port, check_ring_port, first_user_file
from ringstead.node.settings import ASSIGNED, WORKERS_MAX, NodeSettings, merged, settings_of
from ringstead.node.state import Node
from ringstead.node.tokens import SECRET_BYTES, Token
from ringstead.one_machine import up
from ringstead.one_machine.layout import LIBVIRT, NODE, DataDirectory, load_shape
from ringstead.rings.in_force import load_generations
from ringstead.settings.cluster_key import is_copy, make_cluster_key, write_private
from ringstead.settings.config import ApiConfig, ComputeConfig
from ringstead.settings.config_file import load_any, read_document
from ringstead.settings.node_list import parse_node_list
from ringstead.settings.store_config import FULL_SPEED_REPAIR
from ringstead_common.text import text_of
from scheduler.drivers.cpus import COMMON


@dataclass(frozen=True)
class Request:
    """What the operator has typed. `document` is what node.toml is to say."""

    file: Path
    place: Place
    disks: Sequence[Path]
    allow_folders: bool
    document: Mapping[str, Any]
    on_host: Callable[[HostCheck], None] = lambda found: None
    """Called with what a compute host offers, once it is set up."""
    classes: Classes = DETECTED
    on_note: Callable[[str], None] = lambda text: None
    """Called before a host joins, with each thing that its CPU means for the cluster's servers."""


def new_token(node: Node) -> Token:
    """A token that leads to this node. It is valid once the record has an invitation for its secret."""
    return token_to(node.member, node.directory.key_file)


def token_to(member: Member, key_file: Path) -> Token:
    """Return a new token that leads to this member. Raises ConfigError."""
    at = member.place
    return Token(at.address, at.port, pin_for(key_file, member), secrets.token_bytes(SECRET_BYTES))


def token_for(at: Place, cluster_key: bytes) -> Token:
    """Return a new token that pins the derived key of the member at this place. A rotation ends that key."""
    return Token(at.address, at.port, Authority(cluster_key).pin(at.address), secrets.token_bytes(SECRET_BYTES))


def found(request: Request, replicas: int, part_power: int) -> tuple[Node, list[Token]]:
    """Make the first node of a new cluster; -> it, and tokens for the next ones. Raises RingsteadError, OSError."""
    settings = _check(request, {"run_controller": True, "daemons": FULL_SPEED_REPAIR, "compute": {"cpu_model": COMMON}})
    host = _check_host(settings, request.place)
    described = disks.describe(request.disks, request.classes)
    if all(disk.bodies_only for disk in described):
        raise UsageError(
            f"the first node needs a disk for records, and none has the class {request.classes.records_on}"
        )
    record = Record(replicas).with_node(request.place, described)
    node = Node(settings, record.members[0])
    _make_folders(settings)
    make_cluster_key(node.directory.key_file)
    node.keys.begin_list()
    node.keys.change(lambda known: known.with_nodes(known.following(record).nodes.closed()))
    install(node.directory.ring_file, first_ring(record, part_power, secrets.randbits(63)))
    write_private(first_user_file(node), "")
    tokens = _write_first_record(node, record)
    _finish(node, request, request.disks, host)
    return node, tokens


async def join(request: Request, token: Token) -> Node:
    """Make a node of the cluster that issued the token. Raises RingsteadError, OSError."""
    host = _check_host(_check(request, {}, keeps=True), request.place, keeps=True)
    inherited = await protocol.ask_with_token(token, {"do": "settings", "knows_common_cpu": True})
    keeps = bool(inherited.pop(protocol.KEEPS, False))
    settings = _check(request, inherited, keeps=keeps)
    if host is not None and not keeps:
        _check_new_host(host)
    if host is not None and (fields := host.preview_fields(request.place.address)):
        with suppress(RingsteadError):  # release 0.4 lacks this request
            for note in (await protocol.ask_with_token(token, {"do": "preview-host", "fields": fields}))["notes"]:
                request.on_note(note)
    kept = [read_kept(path) for path in request.disks if holds_device(path)]
    empty = [path for path in request.disks if not holds_device(path)]
    described = [asdict(disk) for disk in disks.describe(empty, request.classes)]
    _make_folders(settings)
    asked = {"do": "join", "place": asdict(request.place), "disks": described, "kept": list(map(asdict, kept))}
    public_key, private_key = new_key_pair()
    answer = await protocol.ask_with_token(token, {**asked, "public_key": public_key})
    node = Node(settings, Member.of(answer["member"]))
    for disk in kept:
        node.link(disk.name, Path(disk.path))
    directory = node.directory
    if "certificate" in answer:
        node.keys.adopt(answer["certificate"] + private_key, parse_node_list(answer["nodes"].encode()))
        write_private(directory.key_file, answer["keys"])
    else:
        write_private(directory.key_file, answer["key"].hex() + "\n")
    if answer["master_keys"]:
        write_private(directory.key_file.with_name("master.keys"), text_of(answer["master_keys"]))
    for data in reversed(answer["rings"]):
        install(directory.ring_file, loads(data))
    _finish(node, request, empty, host)
    return node


def convert(request: Request, directory: DataDirectory, replicas: int) -> tuple[Node, list[Token]]:
    """Make a stopped cluster of `ringstead up` the first node. It may be repeated after a crash. Raises as `found`."""
    _check_no_node(request.file)
    settings = _settings(request, _settings_of_up(directory))
    with up.lock(directory):
        ring = _convertible_ring(directory)
        old = list(ring.disks)
        _check_ports(settings, request.place, len(old))
        host = _check_host(settings, request.place)
        for device in old:
            if not (directory.devices_dir / device.name).is_dir():
                raise UsageError(
                    f"{directory.devices_dir / device.name} is missing; mount its disk, or run "
                    f"`ringstead device replace {device.name}` and then `ringstead up` until it is filled"
                )
        sizes = disks.describe([directory.devices_dir / device.name for device in old])
        record = Record(replicas, ring.epoch + 1, next_device_id=len(ring.devices)).with_node(request.place, [])
        own = tuple(
            Disk(
                device.id,
                device.name,
                port,
                size.weight,
                not weight_of(device),
                device_class(device),
                is_bodies_only(device),
            )
            for port, (device, size) in enumerate(zip(old, sizes, strict=True), request.place.port + 1)
        )
        node = Node(settings, replace(record.members[0], disks=own))
        settings.file.parent.mkdir(parents=True, exist_ok=True)
        tokens = _write_first_record(node, record.with_member(node.member))
        node.write_member()  # from here on `ringstead up` refuses the folder
        moved = {device.id: device for device in node.member.devices()}
        devices = tuple(moved.get(number, device) for number, device in enumerate(ring.devices))
        with locked(directory.ring_file):
            save(directory.ring_file, ring.changed(epoch=record.epoch, devices=devices))
        finish(directory.ring_file, record.epoch)
        for name in ("ring.toml", "ring.memory", "ring.ring"):  # the builder keeps copies in backups/
            (directory.path / name).unlink(missing_ok=True)
        _finish(node, request, (), host)
    return node, tokens


def _convertible_ring(directory: DataDirectory) -> Ring:
    """Return the ring of a cluster of `ringstead up`. Raises RingsteadError unless that can become a node now."""
    generations = load_generations(directory.ring_file)
    interrupted = (directory.path / "node.first").exists()
    if is_copy(directory.key_file):
        raise UsageError(f"{directory.path} is a copy; if it replaces its original, run `ringstead promote-copy`")
    if not interrupted and (directory.member_file.exists() or any(d.node != NODE for d in generations.newest.disks)):
        raise UsageError(f"{directory.path} is not a cluster of `ringstead up` on one machine")
    if generations.moving or generations.newest.transition_power is not None:
        raise RingsteadError(f"the ring of {directory.path} is being changed; run `ringstead up` until that is done")
    return generations.newest


def _settings_of_up(directory: DataDirectory) -> dict[str, Any]:
    """A node.toml that says what the files in `config/` say. Of several files for one service the first counts."""
    shape = load_shape(directory)
    if shape.hypervisor == LIBVIRT:
        raise UsageError(
            f"{directory.path} has the hosts of `ringstead up --hypervisor libvirt`, which a node cannot run"
        )
    document: dict[str, Any] = {
        "state_dir": str(directory.path),
        "port": shape.port,
        "workers": min(shape.workers, WORKERS_MAX),
        "run_controller": shape.xen,
    }
    for path in sorted(directory.config_dir.glob("*.toml"), reverse=True):
        config, written = load_any(path), read_document(path)
        values = {field.name: getattr(config, field.name) for field in dataclasses.fields(config)}
        document[config.service] = {
            name: str(value) if isinstance(value, Path) else written[name]
            for name, value in values.items()
            if name in written and name not in ASSIGNED and value is not None
        }
        if isinstance(config, ComputeConfig):
            raise UsageError(f"the hosts of {directory.path} exist only under `ringstead up`; it cannot become a node")
        if isinstance(config, ApiConfig):
            document["api_port"] = config.port
    proxy = document.setdefault("proxy", {})
    if shape.host not in (NODE, "::1", "localhost") and "tls_certificate_file" not in proxy:
        proxy["plain_http_networks"] = ["0.0.0.0/0", "::/0"]  # other machines have used plain HTTP so far
    return document


def _settings(request: Request, inherited: Mapping[str, Any]) -> NodeSettings:
    """Return a new node's settings: the request's over the inherited ones, with defaults for folder, address and port."""
    address = ipaddress.ip_address(request.place.address)
    if address.is_loopback:
        listen = str(address)
    else:
        listen = "::" if address.version == 6 else "0.0.0.0"
    document = merged({"state_dir": str(default_state(request.file)), "listen": listen}, inherited, request.document)
    settings = settings_of(request.file, document)
    if "api_port" not in document:
        settings = settings_of(request.file, {**document, "api_port": settings.config.port + 1})
    settings.check_certificate()
    return settings


def _check(request: Request, inherited: Mapping[str, Any], *, keeps: bool = False) -> NodeSettings:
    """Check that a node can be created here, with its state folder, disks and ports, and return its settings."""
    _check_no_node(request.file)
    settings = _settings(request, inherited)
    state = settings.config.state_dir
    if any((state / name).exists() for name in ("cluster.key", "cluster.ring")):
        raise UsageError(f"{state} holds the keys of a cluster; move its content away, or choose another --state")
    for disk in request.disks:
        if state.resolve().is_relative_to(disk):
            raise UsageError(f"the state folder {state} can't be on the disk {disk}; choose another --state")
    disks.check_disks(request.disks, (), allow_folders=request.allow_folders, keeps=keeps)
    _check_ports(settings, request.place, len(request.disks))
    return settings


def _check_host(settings: NodeSettings, place: Place, *, keeps: bool = False) -> HostCheck | None:
    """Check that this machine can be a compute host, and return what was found; None if it is not to be one."""
    if not settings.config.run_compute:
        return None
    if (port := compute_port(place.port)) in (settings.config.port, settings.config.api_port):
        raise UsageError(f"a host needs the port {port} for its agent; choose another --node-port")
    check_compute_port(place)
    check_ring_port(settings, place)
    found = check_host(settings)
    if not keeps:
        _check_new_host(found)
    return found


def _check_new_host(host: HostCheck) -> None:
    if (host.folder / "host.json").exists():
        raise UsageError(f"{host.folder} is left from an earlier host; move it away")


def _check_no_node(file: Path) -> None:
    if file.exists():
        raise UsageError(f"this machine is a node already ({file}); `ringstead node start` starts it")
    nearest = next(folder for folder in file.parents if folder.exists())
    if not os.access(nearest, os.W_OK):
        raise UsageError(f"{file} can't be written; run this as root, or name another file in RINGSTEAD_NODE")


def _check_ports(settings: NodeSettings, place: Place, disk_count: int) -> None:
    config, inner = settings.config, range(place.port, place.port + disk_count + 1)
    if len({config.port, config.api_port, *inner}) < len(inner) + 2:
        raise UsageError(f"the ports {config.port}, {config.api_port} and {inner[0]} to {inner[-1]} must all differ")
    for port in inner:
        check_port(place.address, port, "--node-port")
    check_port(config.listen, config.port, "--port")
    check_port(config.listen, config.api_port, "--api-port")


def _make_folders(settings: NodeSettings) -> None:
    directory = DataDirectory(settings.config.state_dir)
    settings.file.parent.mkdir(parents=True, exist_ok=True)
    for folder in (directory.path, directory.logs_dir, directory.config_dir, directory.devices_dir):
        folder.mkdir(parents=True, exist_ok=True, mode=0o750)
    directory.run_dir.mkdir(exist_ok=True, mode=0o700)


def _write_first_record(node: Node, record: Record) -> list[Token]:
    tokens = [new_token(node) for _ in range(max(2, record.replicas - 1))]
    for token in tokens:
        record = record.invite(token.secret, time.time())
    replace_file(node.first_record_file, record.dumps())
    return tokens


def _finish(node: Node, request: Request, empty_disks: Sequence[Path], host: HostCheck | None) -> None:
    """Write a new node's files, attach its empty disks, and hand all of that over to the node's user."""
    if host is not None:
        host.make_folder()
        request.on_host(host)
    node.write_member()
    for disk, path in zip(reversed(node.member.disks), reversed(empty_disks), strict=False):
        node.attach(disk.name, path)
    node.write_certificates()
    write_private(node.settings.file, node.settings.render())
    node.write_services()
    hand_over(node, [node.settings.file, node.directory.path, *filter(Path.exists, node.disk_paths().values())])
