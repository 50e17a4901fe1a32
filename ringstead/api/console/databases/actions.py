"""Creates, changes and deletes database instances. A password that is made here is shown once and stored nowhere."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import trio

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.things import key_of, select, target
from ringstead.api.console.databases.contents import login_blocks, new_password
from ringstead.api.console.databases.instance import engine_text, named_instance
from ringstead.api.console.databases.pages import obstacle
from ringstead.api.console.frame.routes import Routes, cloud
from ringstead.api.console.frame.tables import natural
from ringstead.api.console.frame.view import Done, Field, Form, Refused, url
from ringstead.api.console.frame.visit import Visit
from ringstead.api.console.text_lists import words
from ringstead.settings.sizes import exact_size
from scheduler.answers.databases import Datastore, LogicalDatabase, NewUser
from scheduler.errors import ServiceError
from scheduler.requests import databases
from scheduler.transactions.display_names import displayed

routes = Routes()

ADDRESS_S_MAX: Final = 5.0
_ALLOWED: Final = "One address, CIDR or network on each line."
_PUBLIC: Final = "Give it a floating IP, from the router of its network"
_GROWTH: Final = "A nearly full disk grows by itself up to this size. Leave it empty to keep the size."
_RESTART: Final = Form(intro="All connections are closed.")
_DELETE: Final = Form(
    [Field("force", "Don't wait for the archive, and lose what it lacks", "checkbox", advanced=True)],
    "Its server and its disk are deleted. Its backups stay until their retention ends, and can be restored until then.",
)


def _datastore_text(store: Datastore) -> str:
    """Name a version for the form, such as `PostgreSQL 17 with vector`."""
    text = engine_text(store.engine, store.version)
    return f"{text} with {' and '.join(store.extensions)}" if store.extensions else text


async def _create_form(visit: Visit) -> Form:
    """Return the form for a new instance. Raises Refused if this cloud can't create one."""
    if notice := await obstacle(visit):
        raise Refused(f"{notice.text}.", 409)
    stores = await visit.ask(databases.ListDatastores())
    versions = {one.version: _datastore_text(one) for one in stores}
    instances = await visit.ask(databases.ListDatabases(visit.project))
    taken = [one.record.name for one in instances]
    return Form(
        [
            things.name_field(things.free_name("db", taken)),
            select("version", "Version", versions, advanced=len(versions) == 1),
            select("flavor", "Flavor", await things.flavor_choices(visit, with_disk=False)),
            Field("size", "Disk", value="10 GiB", required=True),
            select("network", "Network", await things.network_choices(visit)),
            Field("database", "First database", value="app", required=True),
            Field("user", "Its user", value="app", required=True, help="The password is generated, and shown once."),
            Field(
                "allowed", "Allowed clients", "textarea", help=f"{_ALLOWED} By default its own network.", advanced=True
            ),
            Field("public", _PUBLIC, "checkbox", advanced=True),
            Field("size_max", "Largest disk", help=_GROWTH, advanced=True),
            select("zone", "Zone", await things.zone_choices(visit), advanced=True),
        ],
        "Backups are on from the start.",
    )


@routes.action("/databases/create", "Create instance", cloud("database.create"), form=_create_form)
async def create(visit: Visit) -> Done:
    """Create an instance with one database and one user, and show that user's generated password."""
    database = visit.text("database")
    user = NewUser(visit.text("user"), new_password(), (database,))
    made = await visit.ask(
        databases.CreateDatabase(
            visit.text("new_name"),
            visit.project,
            flavor=visit.exact("flavor"),
            size_bytes=visit.size_bytes("size"),
            network=visit.exact("network"),
            allowed=words(visit, "allowed") or None,
            is_public=visit.flag("public"),
            version=visit.text("version", ""),
            zone=visit.text("zone", ""),
            size_bytes_max=visit.size_bytes("size_max", 0),
            databases=(LogicalDatabase(database),),
            users=(user,),
        )
    )
    # Its address and then its host name follow within moments. No failure may keep the password from being shown.
    with trio.move_on_after(ADDRESS_S_MAX), suppress(ServiceError):
        while not made.host_name and not made.is_settled:
            made = await visit.ask(databases.ShowDatabase(made.record.id, visit.project, ADDRESS_S_MAX / 10))
    go = url("/databases/show", key_of(made.record))
    return Done(f"Creating {displayed(made.record)}", go=go, show=login_blocks(made, user))


async def _access_form(visit: Visit) -> Form:
    """Return the form for an instance's allowed clients and floating IP."""
    record = (await named_instance(visit)).record
    allowed = "\n".join(record.allowed)
    return Form(
        [
            Field("allowed", "Allowed clients", "textarea", value=allowed, help=f"{_ALLOWED} Nobody else gets in."),
            Field("public", _PUBLIC, "checkbox", value=bool(record.public_network_id)),
        ]
    )


@routes.action("/databases/access", "Change access", cloud("database.set"), form=_access_form)
async def access(visit: Visit) -> Done:
    """Change who may connect to an instance, and whether it has a floating IP."""
    request = databases.UpdateDatabase(*target(visit), allowed=words(visit, "allowed"), is_public=visit.flag("public"))
    changed = await visit.ask(request)
    return Done(f"Changing who can connect to {displayed(changed.record)}")


@routes.action("/databases/restart", "Restart", cloud("database.restart"), form=_RESTART, bulk=True)
async def restart(visit: Visit) -> Done:
    instance = await visit.ask(databases.RestartDatabase(*target(visit)))
    return Done(f"Restarting {displayed(instance.record)}")


async def _resize_form(visit: Visit) -> Form:
    """Return the form for an instance's flavor, disk and growth limit."""
    record = (await named_instance(visit)).record
    flavors = {record.flavor: record.flavor} | await things.flavor_choices(visit, with_disk=False)
    return Form(
        [
            Field("flavor", "Flavor", "select", choices=flavors, value=record.flavor, help="Another one restarts it."),
            Field("size", "Disk", value=exact_size(record.size_bytes), required=True, help="It can only grow."),
            Field("size_max", "Largest disk", value=exact_size(record.size_bytes_max or None), help=_GROWTH),
        ]
    )


@routes.action("/databases/resize", "Resize", cloud("database.resize"), form=_resize_form)
async def resize(visit: Visit) -> Done:
    """Change an instance's growth limit, flavor and disk, as far as the form differs from what it has."""
    record = (await named_instance(visit)).record
    flavor = visit.exact("flavor")
    size_bytes = visit.size_bytes("size")
    size_bytes_max = visit.size_bytes("size_max", 0)
    if size_bytes_max != record.size_bytes_max:
        await visit.ask(databases.UpdateDatabase(*target(visit), size_bytes_max=size_bytes_max))
    if flavor == record.flavor and size_bytes == record.size_bytes:
        return Done(f"Saved the largest disk of {displayed(record)}")
    new_flavor = "" if flavor == record.flavor else flavor
    new_size_bytes = 0 if size_bytes == record.size_bytes else size_bytes
    await visit.ask(databases.ResizeDatabase(*target(visit), new_flavor, new_size_bytes))
    return Done(f"Resizing {displayed(record)}")


async def _upgrade_form(visit: Visit) -> Form:
    """Return the form that offers a newer image and the newer major versions. Raises Refused if there is neither."""
    instance = await named_instance(visit)
    record = instance.record
    stores = await visit.ask(databases.ListDatastores())
    versions = {}
    if instance.newer_image:
        versions[record.version] = f"The image {instance.newer_image}, with a restart"
    newer = [one for one in stores if one.engine == record.engine and natural(one.version) > natural(record.version)]
    versions |= {one.version: f"{engine_text(one.engine, one.version)}, as a new instance" for one in newer}
    if not versions:
        raise Refused("It has the newest image. `ringstead database image` builds another.", 409)
    fields = [select("version", "Upgrade to", versions)]
    if newer:
        copied = "For a new major version. It gets a copy of the data, and the old instance stays until you delete it."
        fields.append(Field("new_name", "Name of the new instance", value=f"{record.name}-new", help=copied))
    return Form(fields)


@routes.action("/databases/upgrade", "Upgrade", cloud("database.upgrade"), form=_upgrade_form)
async def upgrade(visit: Visit) -> Done:
    """Upgrade an instance in place, or copy it to a new one for a newer major version."""
    old = (await named_instance(visit)).record
    version = visit.text("version")
    new_name = "" if version == old.version else visit.text("new_name")
    new = await visit.ask(databases.UpgradeDatabase(*target(visit), version, new_name))
    next_page = url("/databases/show", key_of(new.record))
    return Done(f"Upgrading {displayed(old)}", go=next_page)


@routes.action("/databases/delete", "Delete", cloud("database.delete"), form=_DELETE, danger=True, bulk=True)
async def delete(visit: Visit) -> Done:
    """Delete an instance. From the instance's own pages, go on to the list."""
    request = databases.DeleteDatabase(*target(visit), force=visit.flag("force"))
    record = (await visit.ask(request)).record
    next_page = url("/databases") if visit.flag("leave") else ""
    return Done(f"Deleting {displayed(record)}", go=next_page)
