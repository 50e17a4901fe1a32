"""`ringstead flavor`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.cloud.printing import ColumnsOf
from ringstead.commands.cloud.resources import delete_command, list_command
from ringstead.commands.cloud.session import Session, pass_session
from ringstead.commands.groups import Group
from ringstead.commands.sizes import SIZE
from ringstead.errors import UsageError
from ringstead.settings.sizes import short_size_text
from scheduler.requests.images import CreateFlavor, DeleteFlavor, ListFlavors

if TYPE_CHECKING:
    from scheduler.answers.as_json.servers import ExtraDisksJson, FlavorJson, FlavorListJson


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


def disks_text(root_bytes: int, sizes: ExtraDisksJson) -> str:
    """Return the sizes of a server's own disks, such as `20G + 1G swap`. `sizes` is a flavor, or a server's options."""
    parts = [short_size_text(root_bytes)]
    if ephemeral_bytes := sizes.get("ephemeral_bytes"):
        parts.append(f"{short_size_text(ephemeral_bytes)} ephemeral")
    if swap_bytes := sizes.get("swap_bytes"):
        parts.append(f"{short_size_text(swap_bytes)} swap")
    return " + ".join(parts)


def _traits_text(flavor: FlavorJson) -> str:
    forbidden = [f"!{trait}" for trait in flavor["forbidden_traits"]]
    return " ".join([*flavor["required_traits"], *forbidden])


def _smallest_first(answer: FlavorListJson) -> list[FlavorJson]:
    return sorted(answer["flavors"], key=lambda each: (each["memory_mib"], each["vcpus"], each["name"]))


_COLUMNS: ColumnsOf[FlavorJson] = {
    "NAME": lambda each: each["name"],
    "VCPUS": lambda each: each["vcpus"],
    "MEMORY": lambda each: f"{each['memory_mib']}M",
    "DISK": lambda each: disks_text(each["disk_bytes"], each),
    "TRAITS": _traits_text,
    "ACCESS": lambda each: "private" if each.get("private") else "public",
}
flavor_list = list_command(
    flavor,
    ListFlavors,
    "List flavors.",
    _smallest_first,
    _COLUMNS,
    options=[],
    right=["VCPUS", "MEMORY", "DISK"],
)


flavor_delete = delete_command(
    flavor, DeleteFlavor, "Delete a flavor; servers keep the sizes that they were made with.", options=[]
)
