"""What `device replace` and `node replace-disk` say first if another replacement is still being filled."""

from __future__ import annotations

import sys
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path

import click

from proxy.monitoring.health.asking import ask_statistics
from proxy.monitoring.health.names import listed
from ring.lost import lost_partitions
from ring.ring import Ring
from ringstead.commands.access import open_cluster, run_command
from ringstead.errors import RingsteadError
from ringstead.settings.config import ProxyConfig
from storage_node.device.files.disk import RealDisk
from storage_node.device.files.identity import read_filling
from storage_node.wire.remembered import is_replacement


def warn_of_replacements(settings: ProxyConfig, name: str, folders: Mapping[str, Path]) -> None:
    """Warn if replacing `name` loses partitions, and ask on a terminal. Raises RingsteadError if the answer is no.

    `folders` are this machine's devices by name. They are read directly, because their services may be stopped.
    """

    async def find() -> str:
        names = {one for one, path in folders.items() if is_replacement(read_filling(RealDisk(), str(path)))}
        async with open_cluster(settings) as cluster:
            await ask_statistics(cluster)
            names |= {one.device.name for one in cluster.replicas.values() if one.client.replacement}
            return loss_warning(cluster.rings, name, names)

    try:
        warning = run_command(find)
    except RingsteadError:  # a machine that is being restored may have no ring yet
        return
    if warning:
        click.echo(warning, err=True)
        if sys.stdin.isatty() and not click.confirm(f"Replace {name} now?"):
            raise RingsteadError(f"{name} was not replaced")


def loss_warning(rings: Sequence[Ring], name: str, replacements: Collection[str]) -> str:
    """What follows if `name` is replaced beside these replacements; empty if that loses no further partition."""
    others = {disk.id: disk.name for disk in rings[-1].disks if disk.name in replacements and disk.name != name}
    own = [disk.id for disk in rings[-1].disks if disk.name == name]
    lost = lost_partitions(rings, [*others, *own]) & ~lost_partitions(rings, others)
    if not others or not lost.any():
        return ""
    return (
        f"Warning: {listed(sorted(others.values()), 'and')} {'is' if len(others) == 1 else 'are'} still being filled "
        f"after a replacement. With {name} replaced too, {lost.sum()} more of the {len(lost)} partitions count as lost. "
        "They take no writes until you mount the former disks or run `ringstead device accept-loss`."
    )
