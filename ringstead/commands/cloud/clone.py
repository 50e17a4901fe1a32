"""`ringstead server clone`."""

from __future__ import annotations

import uuid
from pathlib import Path
from typing import Any

import click

from ringstead.commands.cloud.client import Controller, cloud_command, filled, finish, owner_option, wait_option


@click.command()
@click.argument("server")
@click.argument("new_name", metavar="NAME")
@click.option("--snapshot", metavar="NAME", help="Copy this snapshot of the server. It has no volumes.")
@click.option("--no-volumes", is_flag=True, help="Copy no attached volume, except the one that it boots from.")
@click.option("--zone", metavar="ZONE", help="Availability zone of the clone.  [as the server]")
@click.option("--storage", type=click.Choice(["local", "shared", "ring"]), help="For all its disks.  [as the server]")
@click.option("--start", is_flag=True, help="Start the clone.")
@owner_option
@wait_option
@cloud_command
def clone(
    server: str, new_name: str, project: str, data: Path, config: Path | None, as_json: bool, wait: bool, **options: Any
) -> None:
    """Copy a running or stopped server with its disks and volumes. The clone gets new MAC and IP addresses."""
    controller = Controller(data, config)
    wanted = {"name": new_name, "id": str(uuid.uuid4()), **filled(**options)}
    answer = controller.send_fields("CloneServer", name=server, project=project, wanted=wanted)
    finish(controller, answer, "server", wait=wait, as_json=as_json)
