"""`ringstead flavor`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click

from ringstead.commands.cloud.resources import delete_command, list_command
from ringstead.commands.cloud.session import Session, pass_session
from ringstead.commands.groups import Group
from ringstead.commands.sizes import SIZE
from ringstead.errors import UsageError
from ringstead.settings.sizes import short_size_text
from scheduler.requests.images import CreateFlavor, DeleteFlavor, ListFlavors


@click.group(cls=Group)
def flavor() -> None:
    """Server sizes: vCPUs, memory and disk."""


@flavor.command(name="create")
@click.argument("name")
@click.option("--memory", "memory_bytes", type=SIZE, required=True, metavar="SIZE", help="Such as 2G.")
@click.option("--vcpus", type=int, required=True, help="Virtual processors.")
@click.option("--disk", "disk_bytes", type=SIZE, required=True, metavar="SIZE", help="Such as 20G.")
@click.option(
    "--ephemeral",
    "ephemeral_bytes",
    type=SIZE,
    default="0",
    metavar="SIZE",
    help="A second disk with ext4, in whole GiB.",
)
@click.option("--swap", "swap_bytes", type=SIZE, default="0", metavar="SIZE", help="A swap disk, such as 512M.")
@click.option("--require", "required_traits", multiple=True, metavar="TRAIT", help="A trait that the host must have.")
@click.option(
    "--forbid", "forbidden_traits", multiple=True, metavar="TRAIT", help="A trait that the host must not have."
)
@pass_session
def flavor_create(session: Session, name: str, memory_bytes: int, **wanted: Any) -> None:
    """Create a flavor."""
    if memory_bytes % (1 << 20):
        raise UsageError(f"memory of {memory_bytes} bytes is not a whole number of MiB; write 512M or 2G")
    answer = session.send(CreateFlavor(name, memory_bytes >> 20, **wanted))
    session.say(answer, f"flavor {name} is created")


def disks_text(root_bytes: int, sizes: Mapping[str, Any]) -> str:
    """Such as `20G + 1G swap`. `sizes` is a flavor, or a server's options."""
    extra = ((sizes.get(f"{kind}_bytes"), kind) for kind in ("ephemeral", "swap"))
    return " + ".join([short_size_text(root_bytes), *(f"{short_size_text(n)} {kind}" for n, kind in extra if n)])


flavor_list = list_command(
    flavor,
    ListFlavors,
    "List flavors.",
    {
        "NAME": "name",
        "VCPUS": "vcpus",
        "MEMORY": lambda each: f"{each['memory_mib']}M",
        "DISK": lambda each: disks_text(each["disk_bytes"], each),
        "TRAITS": lambda each: " ".join(
            [*each["required_traits"], *(f"!{trait}" for trait in each["forbidden_traits"])]
        ),
        "ACCESS": lambda each: "private" if each.get("private") else "public",
    },
    options=[],
    right=["VCPUS", "MEMORY", "DISK"],
    convert=lambda flavors: sorted(flavors, key=lambda each: (each["memory_mib"], each["vcpus"], each["name"])),
)


flavor_delete = delete_command(
    flavor, DeleteFlavor, "Delete a flavor; servers keep the sizes that they were made with.", options=[]
)
