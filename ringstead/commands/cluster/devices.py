"""`ringstead device`: the devices of a cluster, and taking those of this machine out of service and back into it.

    ringstead device list                         all devices of the ring, with what is wrong
    ringstead device show z1d1                    one of this machine, with all its figures
    ringstead device fence z1d1 --reason "…"      no more writes to it; reads go on
    ringstead device release z1d1                 it takes writes again, and gets what it missed
    ringstead device replace z1d1                 make it anew on an empty disk
    ringstead device accept-loss                  go on without what only the replaced disks held

`list` and `accept-loss` ask over the wire, as proxies do. `replace` writes to the disk. The others speak to the process
that has the device, through its control socket; on a node without `ringstead up` say which with
`--config storage.toml`.
"""

from __future__ import annotations

import dataclasses
import json
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from ringstead.commands.groups import Group
from ringstead.commands.options import data_option, json_option, service_option
from ringstead.errors import ClusterDown, RingsteadError, UsageError

if TYPE_CHECKING:
    from ringstead.settings.config import StorageConfig

ASK_TIMEOUT_S: Final = 120.0
"""Opening a device anew replays its log."""


@click.group(cls=Group)
def device() -> None:
    """Show devices; take them out of service and back; replace them."""


@device.command(name="list")
@data_option
@service_option
@json_option
def list_devices(data: Path, config: Path | None, as_json: bool) -> None:
    """List all devices of the ring and their problems."""
    from ringstead.commands.access import cluster_settings, open_cluster, run_command
    from ringstead.commands.cluster.device_status import (
        DeviceStatus,
        ask_devices,
        device_table,
        require_one_up,
        with_reasons,
    )

    settings = cluster_settings(data, config)

    async def ask() -> list[DeviceStatus]:
        async with open_cluster(settings) as cluster:
            return await ask_devices(cluster)

    devices = with_reasons(run_command(ask), settings)
    if as_json:
        click.echo(json.dumps([dataclasses.asdict(one) for one in devices]))
    else:
        from rich.console import Console

        Console(soft_wrap=True, highlight=False).print(device_table(devices))
        for one in devices:
            for remark in one.remarks:
                click.echo(remark)
    require_one_up(devices)


@device.command()
@click.argument("name")
@data_option
@service_option
@json_option
def show(name: str, data: Path, config: Path | None, as_json: bool) -> None:
    """Show the statistics of a device of this machine."""
    answer = _ask(name, data, config, "status")
    if name not in answer["devices"]:
        if name in answer["closed"]:
            raise RingsteadError(f"{name} is not open: {answer['closed'][name]}; it is retried automatically")
        raise UsageError(f"the process serves no device {name!r}; it serves {', '.join(answer['devices'])}")
    _print(name, answer["devices"][name], as_json)


@device.command()
@click.argument("name")
@click.option("--reason", default="", help="A note that is shown with the device's state.")
@data_option
@service_option
@json_option
def fence(name: str, reason: str, data: Path, config: Path | None, as_json: bool) -> None:
    """Stop writes to a device of this machine. Reads continue."""
    _print(name, _ask(name, data, config, "fence", name=name, reason=reason), as_json)


@device.command()
@click.argument("name")
@data_option
@service_option
@json_option
def release(name: str, data: Path, config: Path | None, as_json: bool) -> None:
    """Allow writes to a fenced device again. Replication copies the writes that it missed."""
    _print(name, _ask(name, data, config, "release", name=name), as_json)


@device.command()
@click.argument("name")
@click.option("--allow-folders", is_flag=True, help="Accept a plain folder although other devices are mounted disks.")
@data_option
@service_option
def replace(name: str, allow_folders: bool, data: Path, config: Path | None) -> None:
    """Replace a device of this machine whose disk is gone. Mount the empty disk at its folder first."""
    from ringstead.commands.access import cluster_settings
    from ringstead.commands.cluster.replacing import warn_of_replacements
    from storage_node.device.device import Device
    from storage_node.device.files.disk import RealDisk
    from storage_node.device.files.identity import is_vacant

    settings = _storage_settings(name, data, config)
    if settings.cluster_key_file.with_name("node.json").exists():
        raise UsageError(f"this machine is a node; run `ringstead node replace-disk {name} DISK`")
    if name not in (served := settings.devices or _ring_devices(settings)):
        raise UsageError(f"there is no device {name!r} here; there are {', '.join(served) or 'none'}")
    path = settings.devices_dir / name
    try:
        if not is_vacant(RealDisk(), str(path)):
            raise UsageError(f"{path} is not empty; mount an empty disk there, or empty it")
        mounted = {folder.name for folder in path.parent.glob("*") if folder.resolve().is_mount()}
        if mounted and name not in mounted and not allow_folders:
            raise UsageError(f"no disk is mounted at {path}; mount one, or add --allow-folders")
        warn_of_replacements(cluster_settings(data, config), name, {one.name: one for one in path.parent.glob("*")})
        Device.create(path, name, replacement=True)
    except OSError as error:
        raise RingsteadError(f"{path}: {error.strerror or error}") from error
    click.echo(f"{path} is now {name}. It is filled from the other copies; `ringstead status` shows when that is done.")


@device.command(name="accept-loss")
@click.option("--yes", is_flag=True, help="Do not ask.")
@data_option
@service_option
def accept_loss(yes: bool, data: Path, config: Path | None) -> None:
    """Give up what only replaced disks held. Lost partitions then work again."""
    from proxy.monitoring.health.asking import ask_statistics, states_of
    from proxy.monitoring.health.verdict import judge
    from proxy.store.replicas import loss
    from ringstead.commands.access import cluster_settings, open_cluster, run_command
    from ringstead.commands.cluster.device_status import device_statuses, require_one_up

    settings = cluster_settings(data, config)

    async def find() -> tuple[dict[int, str], str]:
        async with open_cluster(settings) as cluster:
            statistics = await ask_statistics(cluster)
            require_one_up(device_statuses(cluster, statistics))
            return loss.lost_fillings(cluster, statistics), judge(cluster.rings, states_of(cluster, statistics)).text

    async def accept() -> None:
        async with open_cluster(settings) as cluster:
            await loss.accept_loss(cluster, fillings)

    fillings, text = run_command(find)
    if not fillings:
        click.echo("No partition is lost on the devices that answer; there is nothing to accept.")
        return
    click.echo(f"{text}.\nIf their former disks still exist, mount those instead.")
    click.echo(
        "Otherwise what only they held is gone for good, and its fragments and parts on other disks are deleted."
    )
    if not yes and not (sys.stdin.isatty() and click.confirm("Accept the loss?")):
        raise RingsteadError("nothing was changed; --yes accepts the loss")
    run_command(accept)
    click.echo("The loss is accepted. `ringstead status` shows when the devices are filled.")


def _ring_devices(settings: StorageConfig) -> list[str]:
    from ringstead.rings.in_force import load_generations

    return [disk.name for disk in load_generations(settings.ring_file).newest.disks if disk.node == settings.node]


def _storage_settings(device_name: str, data: Path, config: Path | None) -> StorageConfig:
    """The settings of the process that serves a device. Raises RingsteadError."""
    from ringstead.commands.access import service_settings
    from ringstead.settings.config import StorageConfig

    if config is None:
        _check_name(data, device_name)
    settings = service_settings(data, config, f"storage-{device_name}")
    if not isinstance(settings, StorageConfig):
        raise UsageError(f"{config}: these are settings for {settings.service}; give those of the storage service")
    return settings


def _ask(device_name: str, data: Path, config: Path | None, operation: str, **arguments: Any) -> dict[str, Any]:
    """Ask the process that serves a device. Raises RingsteadError."""
    from ringstead.processes.control import ask, control_path

    settings = _storage_settings(device_name, data, config)
    try:
        answer = ask(control_path(settings.socket_dir, settings.title), operation, timeout_s=ASK_TIMEOUT_S, **arguments)
    except ClusterDown as error:
        raise ClusterDown(f"the process of {device_name} does not answer; is it running? ({error})") from error
    if "error" in answer:
        raise RingsteadError(str(answer["error"]))
    return answer


def _check_name(data: Path, device_name: str) -> None:
    """Raise UsageError for a device that the cluster on this machine has not."""
    from ringstead.one_machine.growth import storage_names
    from ringstead.one_machine.layout import DataDirectory

    names = [name.removeprefix("storage-") for name in storage_names(DataDirectory(data))]
    if names and device_name not in names:
        raise UsageError(f"there is no device {device_name!r} here; there are {', '.join(names)}")


def _print(name: str, described: dict[str, Any], as_json: bool) -> None:
    if as_json:
        click.echo(json.dumps(described))
        return
    state = f"takes no writes: {described['fenced']}" if described["fenced"] else "takes writes"
    click.echo(f"{name} {state}")
    if described["full"]:
        click.echo(f"{name} is full: {described['full']}")
    if described["filling"]:
        click.echo(f"{name} is being filled from the other replicas")
    for note in described["notes"]:
        click.echo(f"when it was opened: {note}")
    for field, value in described.items():
        if field not in ("name", "fenced", "full", "filling", "notes"):
            click.echo(f"  {field} {value:,}" if isinstance(value, (int, float)) else f"  {field} {value}")
