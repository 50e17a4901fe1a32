"""`ringstead node`: the group of commands."""

from __future__ import annotations

import click

from ringstead.commands.groups import Group
from ringstead.commands.node import (
    address,
    admission,
    changes,
    cluster_address,
    compute,
    inspection,
    joining,
    maintenance,
    restoring,
    running,
)


@click.group(
    commands=[
        *joining.COMMANDS,
        *restoring.COMMANDS,
        *running.COMMANDS,
        *inspection.COMMANDS,
        *maintenance.COMMANDS,
        *changes.COMMANDS,
        *address.COMMANDS,
        *admission.COMMANDS,
        *compute.COMMANDS,
        *cluster_address.COMMANDS,
    ],
    cls=Group,
    sections={
        "Build a cluster": "init token join plan apply list cluster-address",
        "Run this node": "start stop restart maintenance may-stop run",
        "Disks": "add-disk replace-disk set-class",
        "Move, replace and remove nodes": "set-address replace restore drain leave revoke admit",
        "Run servers": "add-compute remove-compute run-network",
    },
)
def node() -> None:
    """Build a cluster of several machines, and add, replace and remove machines and disks.

    Settings are in /etc/ringstead/node.toml (for ordinary users in ~/.config/ringstead), or in $RINGSTEAD_NODE.
    """
