"""`ringstead node add-compute|remove-compute`: a node starts or stops being a host for servers."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

import click

from proxy.store.data_format import has_format_5
from proxy.store.replicas.cluster import Cluster
from ringstead.commands.access import run_command
from ringstead.commands.node.interruption import warn_of_restart
from ringstead.commands.node.joining import bridge_option, parse_assignment, say_note
from ringstead.commands.node.running import start_and_say
from ringstead.commands.node.session import connected, this_node
from ringstead.errors import ConfigError, UsageError
from ringstead.node import launch
from ringstead.node.compute import check_host, host_report, with_compute
from ringstead.node.registry import Registry
from ringstead.node.run import check_compute_port, check_ring_port
from ringstead.node.settings import NodeSettings, merged, settings_of
from ringstead.node.state import Node
from ringstead.processes.controller_news import host_notes
from ringstead.settings.cluster_key import write_private
from ringstead.settings.config_file import literal
from ringstead_common.text import text_of, toml_document
from scheduler.drivers.cpus import COMMON


@click.command("add-compute")
@bridge_option
@click.option("--set", "assignments", multiple=True, metavar="compute.NAME=VALUE", help="A setting of the host.")
def add_compute(bridges: Sequence[str], assignments: Sequence[str]) -> None:
    """Let this node run servers, and restart it if it runs. On a host, this adds bridges."""
    node = this_node(stay_root=True)
    given = merged(*map(parse_assignment, assignments))
    if set(given) - {"compute"}:
        raise UsageError("--set takes only settings of the host here, such as compute.reserved_memory_mib=4096")
    table = given.get("compute", {})
    if table.get("cpu_model") == COMMON != node.compute().cpu_model and not connected(node, _has_format_5):
        raise UsageError("release 0.4 can't start guests with the common CPU; run `ringstead upgrade finish` first")
    if bridges:
        table["bridges"] = list(dict.fromkeys((*node.compute().bridges, *bridges)))
    text, settings = _edited(node, table, runs=True)
    if node.settings.config.run_compute and settings.compute().data_dir != node.compute().data_dir:
        raise UsageError("a host keeps its folder; run `ringstead node remove-compute` first")
    found = check_host(settings)
    if not node.settings.config.run_compute:
        check_compute_port(node.member.place)
        if fields := found.preview_fields(node.member.name):
            for note in host_notes(node.directory.run_dir, fields):
                say_note(note)
    if (
        not node.settings.config.run_compute
        or replace(node, settings=settings).compute().ring_address != node.compute().ring_address
    ):
        check_ring_port(settings, node.member.place)
    found.make_folder()
    _apply(node, text, settings)
    click.echo(f"{node.member} is a host.\n{found.text}")


@click.command("remove-compute")
def remove_compute() -> None:
    """Stop using this node as a host, and restart it. It must run, and have no servers and no local disks."""
    node = this_node(stay_root=True)
    if not node.settings.config.run_compute:
        raise UsageError(f"{node.member} is not a host")
    if not node.member.disks and not node.settings.config.run_controller:
        raise UsageError(f"{node.member} has no disks either; use `ringstead node leave {node.member.name}`")
    run_command(lambda: host_report(node.compute())).check_empty(node.member)
    _apply(node, *_edited(node, {}, runs=False))
    click.echo(f"{node.member} is no longer a host. Its cached images stay in {node.compute().data_dir}.")


async def _has_format_5(registry: Registry, cluster: Cluster) -> bool:
    return has_format_5(cluster)


def _edited(node: Node, table: Mapping[str, Any], *, runs: bool) -> tuple[str, NodeSettings]:
    """The new node.toml, and what it says."""
    file = node.settings.file
    tables = merged(node.settings.tables, {"compute": table})
    settings_of(file, tables)
    values = {name: literal(tuple(value) if isinstance(value, list) else value) for name, value in table.items()}
    try:
        text = with_compute(text_of(file.read_bytes()), runs=runs, table=values)
        settings = settings_of(file, toml_document(text))
    except (ValueError, ConfigError):
        text, settings = "", node.settings
    if not text or settings.config.run_compute != runs or merged(settings.tables, {"compute": {}}) != tables:
        raise ConfigError(f"{file} is written in a way that this command cannot edit; set run_compute there yourself")
    return text, settings


def _apply(node: Node, text: str, settings: NodeSettings) -> None:
    file = node.settings.file.resolve()
    before = file.stat()
    write_private(file, text)
    os.chown(file, before.st_uid, before.st_gid)
    file.chmod(before.st_mode)
    if launch.is_running(node):
        warn_of_restart(node, "its role changes")
        launch.stop(node)
        start_and_say(replace(node, settings=settings))


COMMANDS: Final = (add_compute, remove_compute)
