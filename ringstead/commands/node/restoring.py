"""`ringstead node restore`: makes a blank machine one of a backup's nodes again."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.backup_source import BackupSource, open_backup, source_options
from ringstead.commands.control_backup import backup_title
from ringstead.commands.node.running import start_and_say
from ringstead.errors import RingsteadError, UsageError
from ringstead.node import launch
from ringstead.node.keys.standing import unlisted_file
from ringstead.node.location import node_file
from ringstead.node.record import Member, canonical
from ringstead.node.run import has_address
from ringstead.node.state import Node

if TYPE_CHECKING:
    from ringstead.control_data.restore import Step


@click.command()
@source_options
@click.option("--node", "name", metavar="NODE", help="Which node this machine is.  [the one with its address]")
@click.option(
    "--disk", "disks", multiple=True, metavar="NAME=PATH", help="Where a disk is mounted now; may be repeated."
)
@click.option("--allow-folders", is_flag=True, help="Accept folders where the node had separate disks.")
@click.option("--no-start", is_flag=True, help="Only write the files.")
@click.option("--dry-run", is_flag=True, help="Check the backup and the machine, and show the plan.")
@click.option("--yes", is_flag=True, help="Do not ask.")
def restore(
    source: BackupSource,
    name: str | None,
    disks: Sequence[str],
    allow_folders: bool,
    no_start: bool,
    dry_run: bool,
    yes: bool,
) -> None:
    """Restore this machine from a cluster backup, and start it.

    Run it on each machine after all were lost, and then `ringstead finish-restore` on one. The backup may be from any
    node. Blank disks are formatted, and disks that have survived keep their data. It can be repeated.

    The node gets a new key of its own. If other nodes have survived, one of them must admit it.
    """
    from ringstead.control_data import node_restore
    from ringstead.control_data.restore import KEEP
    from ringstead.control_data.saved_nodes import members_of, saved_node

    paths = dict(map(_named_path, disks))
    backup, file = click.get_current_context().with_resource(open_backup(source)), node_file()
    click.echo(backup_title(backup))
    saved = saved_node(backup, _this_member(members_of(backup), name), file)
    node = node_restore.node_of(saved, file)
    click.echo(f"This machine is {node.member}.")
    if saved.is_guessed and not file.exists():
        click.echo(f"The backup lacks its own settings, so it gets those of {backup.node}. Check {file} afterwards.")
    try:
        steps = node_restore.node_steps(backup, saved, node, paths, allow_folders=allow_folders)
        for step in steps:
            click.echo(f"  {step.verb:8}{step.subject}")
        if dry_run:
            return
        has_changes = any(step.verb != KEEP for step in steps)
        if has_changes and not yes:
            _confirm()
        if has_changes or not launch.is_running(node):
            _carry_out(steps)
            node_restore.hand_over(node)
    except OSError as error:
        raise RingsteadError(f"{error.filename or file}: {error.strerror}") from error
    if no_start:
        click.echo(f"{node.member} is restored; `ringstead node start` or `ringstead node run` starts it.")
    else:
        start_and_say(Node.load(file))
    if not unlisted_file(
        node.directory.key_file
    ).exists():  # otherwise the cluster lives, and the start has said what to do
        click.echo("When all machines are restored, run `ringstead finish-restore` on one, with the same backup.")


def _named_path(text: str) -> tuple[str, Path]:
    name, _, path = text.partition("=")
    if not (name and path):
        raise UsageError(f"--disk {text!r}: write it like disk1-0=/srv/disk1")
    return name, Path(path).resolve()


def _this_member(members: Sequence[Member], name: str | None) -> Member:
    if not members:
        raise UsageError("the backup's cluster has no joined nodes; restore it with `ringstead restore`")
    listed = ", ".join(map(str, members))
    named = [one for one in members if name is None or canonical(name) in (one.name, one.place.address)]
    if not named:
        raise UsageError(f"the backup has no node {name!r}; it has {listed}")
    found = [one for one in named if has_address(one.place.address)]
    if not found:
        raise UsageError(
            f"this machine has none of the addresses of {', '.join(map(str, named))}; give it its old one. "
            "After the restore, `ringstead node set-address` changes that"
        )
    if found[1:]:
        raise UsageError(f"this machine has the addresses of {', '.join(map(str, found))}; choose one with --node")
    return found[0]


def _confirm() -> None:
    if not sys.stdin.isatty():
        raise UsageError("nothing was changed; add --yes to carry out this plan")
    click.confirm("Restore?", abort=True)


def _carry_out(steps: Sequence[Step]) -> None:
    for step in steps:
        assert callable(step.action)
        step.action()


COMMANDS: Final = (restore,)
