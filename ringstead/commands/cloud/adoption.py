"""`ringstead server adopt` and `server disown`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from ringstead.commands.cloud.client import Controller, cloud_command, finish, project_option, wait_option


@click.command()
@click.argument("where", metavar="POOL")
@click.argument("vm", metavar="VM")
@click.option("--name", metavar="NAME", help="What the server is called.  [as the VM]")
@click.option(
    "--address", "addresses", multiple=True, metavar="IP", help="An address that the guest has.  [as it reports]"
)
@click.option("--security-group", "security_groups", multiple=True, metavar="NAME", help="Put it into this group.")
@project_option
@wait_option
@cloud_command
def adopt(
    where: str, vm: str, project: str | None, data: Path, config: Path | None, as_json: bool, wait: bool, **more: Any
) -> None:
    """Take over VM, a UUID or name in POOL, with its disks and networks and without a restart.

    With a server's name in the place of POOL, that server goes on with VM, such as a copy that another tool has restored.
    `ringstead reconcile` lists what is in the pools.
    """
    controller = Controller(data, config)
    pools, servers = controller.ask("pool.list")["pools"], controller.ask("server.list", project=project)["servers"]
    is_pool = any(where in (pool["name"], pool["id"]) for pool in pools)
    if any(more.values()) or (is_pool and all(server["name"] != where for server in servers)):
        answer = controller.ask("server.adopt-vm", pool=where, vm=vm, project=project, **more)
        wait = True  # it is quick, and its notices matter
    else:
        answer = controller.ask("server.adopt", name=where, vm=vm, project=project)
        if not as_json and answer["server"]["state"] == "building":
            click.echo(f"note: no pool is called {where}, so that is the new server's name", err=True)
    finish(controller, answer, "server", wait=wait, as_json=as_json)


@click.command()
@click.argument("name")
@click.option("--release-addresses", is_flag=True, help="Free its addresses, although the guest may still use them.")
@project_option
@wait_option
@cloud_command
def disown(data: Path, config: Path | None, as_json: bool, wait: bool, **wanted: Any) -> None:
    """Stop managing a server and its volumes. The VM runs on, and nothing is deleted."""
    controller = Controller(data, config)
    answer = controller.ask("server.disown", **wanted)
    gone = {"server": {**answer["server"], "state": "disowned"}}
    finish(controller, answer, "server", wait=wait, as_json=as_json, again=lambda: gone)
