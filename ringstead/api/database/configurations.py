"""Configuration groups. Trove's values have JSON's types, and the service's are PostgreSQL's texts."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import references, searched_project
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.database.datastores import id_of, wanted_datastore
from ringstead.api.database.forms import INSTANCE, find_instance, paged, time_of
from ringstead.api.database.instances import await_settled
from scheduler.answers.databases import ConfigurationDetails, Datastore
from scheduler.requests.databases import (
    CreateDatabaseConfiguration,
    DeleteDatabaseConfiguration,
    ListDatabaseConfigurations,
    ListDatastores,
    UpdateDatabaseConfiguration,
)
from scheduler.transactions.display_names import displayed

CONFIGURATION: Final = "/configurations/{configuration}"
_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?(e[-+][0-9]+)?")

routes = Routes()


def _texts(body: Fields) -> dict[str, str]:
    """Return the `values` of a request's body as the texts that PostgreSQL's settings take."""
    values = body.part("values")

    def text(name: str, value: object) -> str:
        if isinstance(value, bool):
            return "on" if value else "off"
        return str(value) if isinstance(value, int | float) else values.text(name)

    return {name: text(name, value) for name, value in values.values.items()}


def _values(settings: Mapping[str, str], stores: tuple[Datastore, ...]) -> Json:
    """Return settings with JSON's booleans and numbers, as Trove shows them. A number with a unit stays text."""
    types = {each.name: each.type for store in stores for each in store.settings}

    def value(name: str, text: str) -> object:
        if types.get(name) == "boolean":
            return {"on": True, "off": False}.get(text, text)
        is_number = types.get(name) != "string" and _NUMBER.fullmatch(text)
        return json.loads(text) if is_number else text

    return {name: value(name, text) for name, text in settings.items()}


def _view(details: ConfigurationDetails, stores: tuple[Datastore, ...]) -> Json:
    """Return a configuration as Trove's JSON."""
    record = details.record
    numbers = (each.full_version for each in stores if each.engine == record.engine and each.version == record.version)
    return {
        "id": record.id,
        "name": displayed(record),
        "description": record.description,
        "values": _values(record.settings, stores),
        "instance_count": len(details.instances),
        "datastore_name": record.engine,
        "datastore_version_id": id_of(record.engine, record.version),
        "datastore_version_name": record.version,
        "datastore_version_number": next(numbers, None),
        "created": time_of(record.created_s),
        "updated": time_of(record.changed_s),
    }


async def _find(call: Call) -> ConfigurationDetails:
    """Return the configuration that the path names, or raise ApiError with 404."""
    wanted = call.path("configuration")
    found = await call.ask(ListDatabaseConfigurations(searched_project(call), wanted))
    if not found:
        raise ApiError(404, f"there is no database configuration with the ID {wanted!r}")
    return found[0]


@routes.get("/configurations", Rule.READER)
async def list_configurations(call: Call) -> Json:
    call.query.only("limit", "marker")
    found = await call.ask(ListDatabaseConfigurations(call.project))
    stores = await call.ask(ListDatastores())
    return paged(call, "configurations", [_view(each, stores) for each in found])


@routes.post("/configurations", Rule.MEMBER)
async def create_configuration(call: Call) -> Json:
    body = (await call.body("configuration")).only("name", "description", "values", "datastore")
    engine, version = await wanted_datastore(call, body)
    request = CreateDatabaseConfiguration(
        body.text("name"), call.project, _texts(body), body.text("description", ""), engine, version, any_name=True
    )
    with references():
        details = await call.ask(request)
        stores = await call.ask(ListDatastores())
    return {"configuration": _view(details, stores)}


@routes.get(CONFIGURATION, Rule.READER)
async def show_configuration(call: Call) -> Json:
    details = await _find(call)
    stores = await call.ask(ListDatastores())
    return {"configuration": _view(details, stores)}


@routes.get(f"{CONFIGURATION}/instances", Rule.READER)
async def list_its_instances(call: Call) -> Json:
    """List the instances that use a configuration."""
    details = await _find(call)
    views = [{"id": instance_id, "name": name} for instance_id, name in details.instances]
    return paged(call, "instances", views)


@routes.put(CONFIGURATION, Rule.MEMBER, 202)
@routes.patch(CONFIGURATION, Rule.MEMBER)
async def update_configuration(call: Call) -> None:
    """Change a configuration, and wait a while until its instances follow. PUT replaces the values; PATCH adds to them."""
    record = (await _find(call)).record
    body = (await call.body("configuration")).only("name", "description", "values")
    request = UpdateDatabaseConfiguration(
        record.id,
        record.project,
        _texts(body) if "values" in body else {},
        replaces="values" in body and call.request.method == "PUT",
        new_name=body.text("name") if "name" in body else None,
        description=body.text("description", "") if "description" in body else None,
        any_name=True,
    )
    details = await call.ask(request)
    instance_ids = [instance_id for instance_id, _ in details.instances]
    await await_settled(call, record.project, *instance_ids)


@routes.delete(CONFIGURATION, Rule.MEMBER, 202)
async def delete_configuration(call: Call) -> None:
    record = (await _find(call)).record
    await call.ask(DeleteDatabaseConfiguration(record.id, record.project))


@routes.get(f"{INSTANCE}/configuration", Rule.READER)
async def show_instance_settings(call: Call) -> Json:
    """Return an instance's settings: those of its configuration group, overridden by its own."""
    record = (await find_instance(call)).record
    settings: dict[str, str] = {}
    if record.configuration_id:
        for group in await call.ask(ListDatabaseConfigurations(record.project, record.configuration_id)):
            settings |= group.record.settings
    settings |= record.settings
    stores = await call.ask(ListDatastores())
    return {"instance": {"configuration": _values(settings, stores)}}
