"""The settings of a database instance that users may change."""

from __future__ import annotations

from ringstead.api.console.cloud.things import key_of, target
from ringstead.api.console.databases.instance import instance_page, named_instance
from ringstead.api.console.frame.routes import Routes, cloud
from ringstead.api.console.frame.view import Cell, Code, Done, Field, Form, Page, Refused, Table
from ringstead.api.console.frame.visit import Visit
from scheduler.answers.databases import Setting
from scheduler.records.applications.databases import DatabaseRecord
from scheduler.requests.databases import ListDatabaseConfigurations, ListDatastores, UpdateDatabase

routes = Routes()


async def _changeable_settings(visit: Visit, record: DatabaseRecord) -> dict[str, Setting]:
    """Return the settings that users may change in an instance, by name.

    Once the images of its version are deleted, only the names of its own settings are known.
    """
    settings = {name: Setting(name, "string") for name in record.settings}
    for store in await visit.ask(ListDatastores()):
        if store.engine == record.engine and store.version == record.version:
            settings |= {each.name: each for each in store.settings}
    return settings


def _choices(setting: Setting) -> tuple[str, ...]:
    """Return the values that a setting can have. Empty for a number or free text."""
    return ("on", "off") if setting.type == "boolean" else setting.choices


def _range_text(setting: Setting) -> str:
    """Say in words which values a setting takes."""
    if setting.type in ("integer", "float"):
        unit = f"blocks of {setting.unit}" if setting.unit[:1].isdigit() else setting.unit
        return f"{setting.low:,.15g} to {setting.high:,.15g} {unit}".rstrip()
    return setting.form or ", ".join(_choices(setting))


@routes.page("/databases/settings", "Settings", cloud("database.show"))
async def show_settings(visit: Visit) -> Page:
    """Show the settings that users may change, with their values. Those that are set come first."""
    instance = await named_instance(visit)
    record = instance.record
    key = key_of(record)
    listing = ListDatabaseConfigurations(record.project, record.configuration_id)
    configurations = await visit.ask(listing) if record.configuration_id else ()
    shared = {name: value for each in configurations for name, value in each.record.settings.items()}

    def value(setting: Setting) -> Cell:
        if setting.name in record.settings:
            return Code(record.settings[setting.name])
        if setting.name in shared:
            return Code(shared[setting.name]), f"from {instance.configuration}"
        return "default"

    settings = await _changeable_settings(visit, record)
    table = Table(
        sorted(settings.values(), key=lambda one: (value(one) == "default", one.name)),
        {
            "Setting": lambda one: one.name,
            "Value": value,
            "Allowed": _range_text,
            "Takes effect": lambda one: "after a restart" if one.needs_restart else "at once",
        },
        key=lambda one: {**key, "setting": one.name},
        actions=["/databases/settings/change"],
        empty="Its version has no image, so its settings are not known.",
    )
    return instance_page(instance, [table])


async def _form(visit: Visit) -> Form:
    """Return the form for the value of the setting that the visit names."""
    record = (await named_instance(visit)).record
    name = visit.exact("setting")
    settings = await _changeable_settings(visit, record)
    if name not in settings:
        raise Refused("This setting can't be changed.", 404)
    setting = settings[name]
    value = record.settings.get(name, "")
    choices = {each: each for each in _choices(setting)}
    if choices:
        field = Field("value", name, "select", value=value, choices={value: value, "": "Default", **choices})
    else:
        allowed = _range_text(setting) or "text"
        field = Field("value", name, value=value, help=f"{allowed[0].upper()}{allowed[1:]}; empty for the default.")
    intro = "It takes effect after a restart." if setting.needs_restart else ""
    return Form([field], intro, submit="Save")


@routes.action("/databases/settings/change", "Change", cloud("database.set"), form=_form)
async def change(visit: Visit) -> Done:
    """Set one setting of an instance. An empty value resets it to its default."""
    name = visit.exact("setting")
    value = visit.text("value", "") or None
    await visit.ask(UpdateDatabase(*target(visit), settings={name: value}))
    return Done(f"Changed {name}" if value else f"Reset {name}")
