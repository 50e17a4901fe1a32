"""`ringstead key`, with its group `cluster`. That needs the node's commands, which are imported only when it is called."""

from __future__ import annotations

import click

from ringstead.commands.cluster import keys
from ringstead.commands.groups import Group


def _cluster_commands() -> list[click.Command]:
    from ringstead.commands.node.cluster_key import cluster

    return [cluster]


@click.group(cls=Group, commands=dict(keys.key.commands), more=_cluster_commands)
def key() -> None:
    """The cluster key, and the keys that encrypt objects."""
