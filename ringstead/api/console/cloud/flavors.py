"""Flavors: the sizes that servers come in."""

from __future__ import annotations

from typing import Final

from ringstead.api.console.cloud.servers import list_page
from ringstead.api.console.cloud.things import name_field
from ringstead.api.console.frame.routes import Routes, cloud
from ringstead.api.console.frame.view import Button, Done, Field, Form, Page, Size, Table
from ringstead.api.console.frame.visit import Visit
from ringstead.api.console.text_lists import words
from scheduler.requests.images import CreateFlavor, DeleteFlavor, ListFlavors

routes = Routes()

_CREATE: Final = Form(
    [
        name_field(),
        Field("vcpus", "vCPUs", "number", value="2", required=True),
        Field("memory", "Memory", value="4 GiB", required=True),
        Field("disk", "Root disk", value="20 GiB", required=True),
        Field("ephemeral", "Ephemeral disk", help="A second disk with ext4, such as 50 GiB.", advanced=True),
        Field("swap", "Swap disk", help="Such as 512 MiB.", advanced=True),
        Field("required", "Traits that hosts must have", help="Separated by commas.", advanced=True),
        Field("forbidden", "Traits that hosts must not have", advanced=True),
    ]
)
_DELETE: Final = Form(intro="Existing servers keep their size.")


@routes.page("/servers/flavors", "Flavors", cloud("flavor.list"))
async def flavors(visit: Visit) -> Page:
    table = Table(
        sorted(await visit.ask(ListFlavors()), key=lambda one: (one.memory_mib, one.vcpus)),
        {
            "Name": lambda one: one.name,
            "vCPUs": lambda one: one.vcpus,
            "Memory": lambda one: Size(one.memory_mib << 20),
            "Root disk": lambda one: Size(one.disk_bytes),
            "Ephemeral": lambda one: Size(one.ephemeral_bytes) if one.ephemeral_bytes else "",
            "Swap": lambda one: Size(one.swap_bytes) if one.swap_bytes else "",
            "Traits": lambda one: ", ".join([*one.required_traits, *(f"not {name}" for name in one.forbidden_traits)]),
        },
        empty="No flavors. A server needs one; administrators create them.",
        key=lambda one: {"name": one.id},
        actions=["/servers/flavors/delete"],
    )
    return list_page(table, [Button("/servers/flavors/create", primary=True)])


@routes.action("/servers/flavors/create", "Create flavor", cloud("flavor.create", in_project=False), form=_CREATE)
async def create(visit: Visit) -> Done:
    sizes = (visit.size_bytes("memory") >> 20, visit.integer("vcpus"), visit.size_bytes("disk"))
    ephemeral, swap = (visit.size_bytes(name, 0) for name in ("ephemeral", "swap"))
    traits = (words(visit, "required"), words(visit, "forbidden"))
    made = await visit.ask(
        CreateFlavor(visit.text("new_name"), *sizes, *traits, ephemeral_bytes=ephemeral, swap_bytes=swap)
    )
    return Done(f"Created flavor {made.name}")


@routes.action(
    "/servers/flavors/delete", "Delete", cloud("flavor.delete", in_project=False), form=_DELETE, danger=True, bulk=True
)
async def delete(visit: Visit) -> Done:
    return Done(f"Deleted flavor {(await visit.ask(DeleteFlavor(visit.exact('name')))).name}")
