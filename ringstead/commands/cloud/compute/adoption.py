"""`ringstead server adopt` and `server disown`."""

from __future__ import annotations

from typing import Any

import click

from ringstead.commands.cloud.client import Controller
from ringstead.commands.cloud.session import Session, task_command
from scheduler.requests.pools import ListPools
from scheduler.requests.servers import AdoptServer, AdoptVm, DisownServer, ListServers


@click.command()
@click.argument("where", metavar="POOL")
@click.argument("vm", metavar="VM")
@click.option("--name", metavar="NAME", help="The server's name.  [the VM's name]")
@click.option(
    "--address",
    "addresses",
    multiple=True,
    metavar="IP",
    help="An address that the guest has.  [those that it reports]",
)
@click.option("--security-group", "security_groups", multiple=True, metavar="NAME", help="Put it into this group.")
@task_command
def adopt(session: Session, where: str, vm: str, project: str, **more: Any) -> None:
    """Manage an existing VM as a server.

    VM is a UUID or name in POOL. It keeps its disks and networks, and is not restarted.

    With a server's name in the place of POOL, that server switches to VM, such as a copy that another tool has restored.
    `ringstead reconcile` lists what is in the pools.
    """
    if any(more.values()) or _means_pool(session, where, project):
        more["name"] = more["name"] or ""
        answer = session.send(AdoptVm(project=project, pool=where, vm=vm, **more))
        session.wait = True  # it is quick, and its notices matter
    else:
        answer = session.send(AdoptServer(where, project, vm))
        if not session.as_json and answer["server"]["state"] == "building":
            click.echo(f"note: no pool is called {where}, so that is the new server's name", err=True)
    session.finish(answer, "server")


def _means_pool(controller: Controller, where: str, project: str) -> bool:
    """Return whether the first argument of `adopt` names a pool. A server comes before a pool of its name."""
    pools = controller.send(ListPools())["pools"]
    if not any(where in (pool["name"], pool["id"]) for pool in pools):
        return False
    servers = controller.send(ListServers(project))["servers"]
    return all(server["name"] != where for server in servers)


@click.command()
@click.argument("name")
@click.option("--release-addresses", is_flag=True, help="Free its addresses, although the guest may still use them.")
@task_command
def disown(session: Session, **wanted: Any) -> None:
    """Stop managing a server and its volumes. The VM keeps running, and nothing is deleted."""
    answer = session.send(DisownServer(**wanted))
    gone = {"server": {**answer["server"], "state": "disowned"}}
    session.finish(answer, "server", again=lambda: gone)
