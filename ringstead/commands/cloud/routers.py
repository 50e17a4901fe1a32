"""`ringstead router` and `ringstead floating-ip`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from ringstead.commands.cloud.client import (
    Controller,
    cloud_command,
    finish,
    project_option,
    say,
    show_list,
    wait_option,
)


def _state_text(thing: dict[str, Any]) -> str:
    return f"{thing['state']} ({thing['problem']})" if thing["problem"] else str(thing["state"])


def _work(operation: str, data: Path, config: Path | None, as_json: bool, wait: bool, **arguments: Any) -> None:
    """Ask for work on a router, and print the router as it is afterwards."""
    controller = Controller(data, config)
    answer = controller.ask(operation, **arguments)

    def again() -> dict[str, Any]:
        for each in controller.ask("router.list")["routers"]:
            if each["id"] == answer["router"]["id"]:
                return {"router": each if as_json else {**each, "state": _state_text(each)}}
        return {"router": {**answer["router"], "state": "deleted"}}

    finish(controller, answer, "router", wait=wait, as_json=as_json, again=again)


@click.group()
def router() -> None:
    """Routers between subnets and an external network."""


@router.command()
@click.argument("name")
@click.option("--external", required=True, metavar="NETWORK", help="The external network.")
@click.option("--subnet", "subnets", multiple=True, metavar="NAME", help="Be this subnet's gateway; may be repeated.")
@click.option("--image", required=True, metavar="NAME", help="Linux with cloud-init, nftables and Xen guest tools.")
@click.option("--flavor", required=True, metavar="NAME", help="The size of its server.")
@click.option("--address", metavar="ADDRESS", help="Its external address.  [any]")
@click.option("--zone", metavar="ZONE", help="Availability zone, z2.  [any]")
@project_option
@wait_option
@cloud_command
def create(**arguments: Any) -> None:
    """Create a router, and a server of the same name that runs it."""
    _work("router.create", **arguments)


@router.command(name="list")
@project_option
@cloud_command
def list_(project: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """List routers, and whether each has applied its configuration."""
    show_list(
        Controller(data, config).ask("router.list", project=project)["routers"],
        {
            "NAME": "name",
            "PROJECT": "project",
            "EXTERNAL": "network",
            "ADDRESS": "address",
            "SUBNETS": lambda each: ", ".join(subnet["name"] for subnet in each["subnets"]),
            "STATE": _state_text,
        },
        as_json=as_json,
    )


@router.command(name="add-subnet")
@click.argument("name")
@click.argument("subnet")
@project_option
@wait_option
@cloud_command
def add_subnet(**arguments: Any) -> None:
    """Make a router the gateway of another subnet."""
    _work("router.add-subnet", **arguments)


@router.command(name="remove-subnet")
@click.argument("name")
@click.argument("subnet")
@project_option
@wait_option
@cloud_command
def remove_subnet(**arguments: Any) -> None:
    """Take a router off a subnet."""
    _work("router.remove-subnet", **arguments)


@router.command()
@click.argument("name")
@project_option
@wait_option
@cloud_command
def delete(**arguments: Any) -> None:
    """Delete a router with its server."""
    _work("router.delete", **arguments)


@click.group(name="floating-ip")
def floating_ip() -> None:
    """External addresses that routers forward to servers."""


@floating_ip.command(name="create")
@click.argument("network")
@click.option("--address", metavar="ADDRESS", help="This one.  [any]")
@project_option
@cloud_command
def floating_create(data: Path, config: Path | None, as_json: bool, **wanted: Any) -> None:
    """Reserve an address of an external network, and print it."""
    answer = Controller(data, config).ask("floating-ip.create", **wanted)
    say(answer, answer["floating_ip"]["name"], as_json=as_json)


@floating_ip.command(name="list")
@project_option
@cloud_command
def floating_list(project: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """List floating addresses."""
    show_list(
        Controller(data, config).ask("floating-ip.list", project=project)["floating_ips"],
        {
            "ADDRESS": "name",
            "PROJECT": "project",
            "NETWORK": "network",
            "SERVER": "server",
            "FIXED": "fixed_address",
            "ROUTER": "router",
            "STATE": "state",
        },
        as_json=as_json,
    )


@floating_ip.command()
@click.argument("address")
@click.argument("server")
@click.option("--fixed-address", metavar="ADDRESS", help="To this address of the server.  [the first behind a router]")
@project_option
@cloud_command
def attach(data: Path, config: Path | None, as_json: bool, **wanted: Any) -> None:
    """Forward an address to a server. This takes it from the server that has it."""
    answer = Controller(data, config).ask("floating-ip.attach", **wanted)
    text = "{address} is attached to {server}; `ringstead floating-ip list` shows when it is active"
    say(answer, text.format(**wanted), as_json=as_json)


@floating_ip.command()
@click.argument("address")
@project_option
@cloud_command
def detach(data: Path, config: Path | None, as_json: bool, **which: Any) -> None:
    """Stop forwarding an address. The project keeps it."""
    say(Controller(data, config).ask("floating-ip.detach", **which), f"{which['address']} is detached", as_json=as_json)


@floating_ip.command(name="delete")
@click.argument("address")
@project_option
@cloud_command
def floating_delete(data: Path, config: Path | None, as_json: bool, **which: Any) -> None:
    """Give back an address."""
    say(Controller(data, config).ask("floating-ip.delete", **which), f"{which['address']} is released", as_json=as_json)
