"""`ringstead node run|start|stop|restart`: the processes of this machine."""

from __future__ import annotations

import os
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import click

from ringstead.errors import ServiceFailed, UsageError
from ringstead.node import in_place, launch, network
from ringstead.node.keys.standing import admit_command, unlisted_file
from ringstead.node.location import node_file
from ringstead.node.run import check_address, run_node
from ringstead.node.state import AGENT, Node
from ringstead.one_machine.copies import check_node_folder
from ringstead.settings.config import RING_DISKS


@click.command()
def run() -> None:
    """Run this node in the foreground. This is for systemd and containers."""

    def say(line: str) -> None:
        with suppress(OSError):  # nobody reads it: no reason to stop
            click.echo(f"ringstead: {line}", err=True)

    with in_place.inheritance() as inherited:
        from ringstead.services.run import HOST_LOADS, NODE_LOADS

        node = Node.load(node_file())
        launch.become_owner(node)
        run_node(node, HOST_LOADS if node.settings.config.run_compute else NODE_LOADS, say, inherited)


@click.command("run-network")
@click.option("--group", metavar="NAME", help="The group of the node's user, which may call the agent.  [ringstead]")
def run_network(group: str | None) -> None:
    """Run this host's network agent in the foreground, as root. The Debian package has a systemd unit for it."""
    network.become_agent(group)


@click.command(hidden=True)
@click.argument("file", type=click.Path(path_type=Path))
def agent(file: Path) -> None:
    """Run the agent of a node. `node run` does this."""
    from ringstead.node.agent import run_agent
    from ringstead.services.run import run_process
    from ringstead.settings.config import ServiceConfig

    node = Node.load(file)
    config = ServiceConfig(name=AGENT, log_file=node.directory.logs_dir / f"{AGENT}.log")
    click.get_current_context().exit(run_process(config, partial(run_agent, node)))


@click.command()
def start() -> None:
    """Start this node, and wait until it is ready. It runs through systemd, or else in the background."""
    start_and_say(Node.load(node_file()))


@click.command()
def stop() -> None:
    """Stop this node. Run `node may-stop` first."""
    node = Node.load(node_file())
    launch.stop(node)
    click.echo(f"{node.member} is stopped.")


@click.command()
@click.option("--controller", is_flag=True, help="Start, restart or stop only the controller, as node.toml says.")
def restart(controller: bool) -> None:
    """Check node.toml, then restart this node. It warns first if that interrupts clients."""
    node = Node.load(node_file())
    is_off = node.runs_controller and node.settings.tables.get("controller", {}).get("failover") == "off"
    if is_off and node.assignment.failover == "automatic":
        raise UsageError(
            'failover = "off" would stop the other controllers, which may have newer records; remove it, '
            "or first run `ringstead controller failover manual` while this node's controller is active"
        )
    if controller:
        click.echo(f"{node.member} runs {'a' if launch.restart_controller(node) else 'no'} controller.")
        return
    from ringstead.commands.node.interruption import warn_of_restart

    launch.check_readable(node)
    node.settings.check_certificate()
    check_address(node)
    obstacle = launch.obstacle_to_restart(node)
    warn_of_restart(node, obstacle)
    if obstacle:
        launch.stop(node)
    else:
        check_node_folder(node.directory)
        _check_program()
        click.echo(f"Restarting {node.member}; its disk service is replaced last ...", err=True)
        launch.restart_in_place(node)
    start_and_say(node)


def _check_program() -> None:
    """Import what a host's supervisor needs, while the old one still serves. Raises ServiceFailed."""
    from ringstead.services.run import HOST_LOADS

    try:
        HOST_LOADS[RING_DISKS]()
    except ImportError as error:
        raise ServiceFailed(f"the node was not restarted, because this installation is broken: {error}") from error


def start_and_say(node: Node) -> None:
    check_node_folder(node.directory)
    check_address(node)
    if not launch.is_running(node):
        click.echo(f"Starting {node.member} ...", err=True)
    launch.start(node)
    config = node.settings.config
    click.echo(
        f"{node.member} serves S3 and Swift at {node.url(config.port)}, the console at {node.url(config.api_port)}"
    )
    if unlisted_file(node.directory.key_file).exists():
        command = admit_command(node.directory.key_file)
        click.echo(f"The other nodes do not accept it yet. On one of them, run:\n\n  {command}\n")
    if not launch.has_unit(node):
        click.echo("It runs in the background. It has no systemd unit, so run `ringstead node start` after a reboot.")
    path = node.compute().network_socket if config.run_compute else None
    if path is not None and not network.is_listening(path) and not launch.has_unit(node, launch.NETWORK_UNIT):
        click.echo("For project networks, also keep `ringstead node run-network` running as root.")
        if os.access(network.LOG_FILE, os.R_OK):
            click.echo(f"{network.LOG_FILE} says why it did not start.")
    if config.run_compute:
        launch.await_host(node)


COMMANDS: Final = (run, run_network, agent, start, stop, restart)
