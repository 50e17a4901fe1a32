"""`ringstead upgrade`: how far an upgrade is, and its two ends: enabling the new data format, or going back.

A device's handshake tells both its release and its format (`storage_node.device.files.old_format`).
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any, Final

import click

from ringstead.commands.access import cluster_settings, open_cluster, run_command, service_settings
from ringstead.commands.groups import Group
from ringstead.commands.options import data_option, json_option, service_option
from ringstead.commands.output import print_table
from ringstead.errors import ClusterDown, RingsteadError
from ringstead.processes.control import ask
from ringstead.rings.in_force import devices_of_node, load_generations
from ringstead_common.waiting import pause
from storage_node.device.files import old_format
from storage_node.errors import DeviceError
from storage_node.wire.handshake import VERSION_MAX, Agreed

_RECONNECT_S: Final = 1.0
"""Clients are back at one device by then, before the next one closes its connections."""
_FORMAT_OF_RELEASE: Final = {"0.1": 1, "0.2": 2, "0.3": 3, "0.4": 4}
"""The earlier releases, and the newest format that each reads."""
_FORMAT_OF_BALANCED_RINGS: Final = 4
"""It brought version 2 of the ring file."""
_WAITING_FEATURES: Final = {
    1: "Versioning, locks, encryption and storage policies work",
    2: "Storage policies work",
    3: "Failed COMPLIANCE requests lose to later changes",
    4: "Disks on the ring get checksums",
}
"""What a cluster lacks while a device has this format."""


@click.group(cls=Group)
def upgrade() -> None:
    """Finish an upgrade, or prepare a rollback."""


@upgrade.command()
@data_option
@service_option
@json_option
def status(data: Path, config: Path | None, as_json: bool) -> None:
    """Show which devices run this release, and their data format."""
    devices = _devices(data, config)
    if as_json:
        click.echo(json.dumps({"devices": devices}))
        return
    columns = ("node", "device", "state", "format")
    print_table(columns, [[device[name] or "" for name in columns] for device in devices], left=columns)
    _say_progress(devices, data, config)


@upgrade.command()
@data_option
@service_option
def finish(data: Path, config: Path | None) -> None:
    """Enable the new data format on this machine's devices. There is no way back after that."""
    settings, devices = cluster_settings(data, config), _devices(data, config)
    if obstacle := _obstacle(devices):
        raise RingsteadError(f"nothing was changed: first {obstacle}")
    for device in devices:
        if device["node"] == settings.node and device["format"] != old_format.FORMAT:
            server = _server_of(device["device"], settings.socket_dir)
            answer = ask(server, "enable_format", 60.0, name=device["device"], format=old_format.FORMAT)
            if "error" in answer:
                raise RingsteadError(str(answer["error"]))
            pause(_RECONNECT_S)
            click.echo(f"{device['device']} has format {old_format.FORMAT}.")
    _say_progress(_devices(data, config), data, config)


@upgrade.command()
@data_option
@service_option
@click.option(
    "--to",
    "release",
    type=click.Choice(list(_FORMAT_OF_RELEASE)),
    help="The release to go back to.  [the one that brought the devices' oldest format]",
)
def rollback(data: Path, config: Path | None, release: str | None) -> None:
    """Prepare this machine's devices for an earlier release. Stop its services first."""
    settings: Any = service_settings(data, config, "proxy-1")
    rings = load_generations(settings.ring_file).rings
    paths = devices_of_node(rings, settings.node, settings.devices_dir).values()
    if not paths:
        raise RingsteadError(f"the ring has no device at {settings.node}")
    try:
        formats = {path: _format_of_stopped(path) for path in paths}
        release = release or _first_release_for(min(formats.values()))
        for path, number in formats.items():
            if number > _FORMAT_OF_RELEASE[release]:
                raise RingsteadError(
                    f"{path} has format {number}, which release {release} can't read; nothing was changed"
                )
        version = max(ring.file_version for ring in rings)
        if version > 1 and _FORMAT_OF_RELEASE[release] < _FORMAT_OF_BALANCED_RINGS:
            raise RingsteadError(
                f"the cluster has version {version} of the ring file, which release {release} can't read; "
                "nothing was changed"
            )
        for path in paths:
            if release == "0.1":
                old_format.remove_index(path)
                click.echo(f"{path} is ready for release 0.1, which builds its index again at the first start.")
            else:
                click.echo(f"{path} is ready for release {release}.")
    except DeviceError as error:
        raise RingsteadError(f"{error}; stop this machine's services and mount all its disks first") from error
    for copy in (
        sorted(data.glob("scheduler/controller.db.schema-*"))[:1] if config is None and release == "0.1" else ()
    ):
        click.echo(
            f"The controller of 0.1 needs its database as it was before the upgrade: {copy} (docs/operation/upgrade.md)."
        )


def _first_release_for(number: int) -> str:
    """The first release that reads a format, or the last release if none does."""
    releases = list(_FORMAT_OF_RELEASE)
    return next((release for release in releases if _FORMAT_OF_RELEASE[release] >= number), releases[-1])


def _format_of_stopped(path: Path) -> int:
    """Return a device's data format. Raises DeviceError unless it is a device that no process serves."""
    old_format.check_stopped(path)
    old_format.mark_if_format_1(path)
    return old_format.format_of(path)


def _devices(data: Path, config: Path | None) -> list[dict[str, Any]]:
    async def fetch() -> list[dict[str, Any]]:
        async with open_cluster(cluster_settings(data, config)) as cluster:
            handshakes = {r.device: r.client.agreed if r.client.connected else None for r in cluster.replicas.values()}
        return [{"node": device.node, "device": device.name, **_state(agreed)} for device, agreed in handshakes.items()]

    return run_command(fetch)


def _state(agreed: Agreed | None) -> dict[str, Any]:
    if agreed is None:
        return {"state": "down", "format": None}
    state = "upgraded" if agreed.peer_version_max >= VERSION_MAX else "not upgraded"
    return {"state": state, "format": old_format.format_of_protocol(agreed.version)}


def _obstacle(devices: list[dict[str, Any]]) -> str:
    for state, verb in (("down", "start the devices of"), ("not upgraded", "upgrade")):
        if nodes := sorted({device["node"] for device in devices if device["state"] == state}):
            return f"{verb} {', '.join(nodes)}"
    return ""


def _say_progress(devices: list[dict[str, Any]], data: Path, config: Path | None) -> None:
    click.echo(_progress(devices))
    is_finished = all(device["format"] == old_format.FORMAT for device in devices)
    if is_finished and not load_generations(cluster_settings(data, config).ring_file).newest.balanced_groups:
        click.echo(
            "To let storage policies fill the disks evenly, run `ringstead node apply` once, or with a topology file "
            "`ringstead rebalance start`."
        )


def _progress(devices: list[dict[str, Any]]) -> str:
    if obstacle := _obstacle(devices):
        return f"Next: {obstacle}."
    if nodes := sorted({device["node"] for device in devices if device["format"] != old_format.FORMAT}):
        features = _WAITING_FEATURES[min(device["format"] for device in devices)]
        return f"{features} after `ringstead upgrade finish` on {', '.join(nodes)}."
    return f"The upgrade is finished: all devices have format {old_format.FORMAT}."


def _server_of(name: str, socket_dir: Path) -> Path:
    """The control socket of the process that serves a device."""
    for path in sorted(socket_dir.glob("*.control")):
        try:
            if name in ask(path, "status").get("devices", ()):
                return path
        except ClusterDown:
            continue  # left by a process that was killed
    raise ClusterDown(f"no process with a socket in {socket_dir} serves {name}")
