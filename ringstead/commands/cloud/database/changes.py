"""`database set`, `restart`, `resize` and `delete`, and the list of settings."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

import click

from ringstead.commands.cloud.database.following import follow, follow_deletion, outcome_text
from ringstead.commands.cloud.database.options import (
    change_command,
    confirm,
    instance_argument,
    upkeep_fields,
    upkeep_options,
    yes_option,
)
from ringstead.commands.cloud.database.text import allowed_text, command_text, print_pairs
from ringstead.commands.cloud.options import disk_size, project_option
from ringstead.commands.cloud.printing import print_items
from ringstead.commands.cloud.session import Session, pass_session
from ringstead.commands.output import count_text, print_note
from ringstead.commands.sizes import SIZE
from ringstead.errors import RingsteadError, UsageError
from scheduler.requests import databases
from scheduler.requests.base import AnswerJson, Request
from scheduler.requests.images import ListFlavors

if TYPE_CHECKING:
    from scheduler.answers.as_json.databases import DatabaseDetailsJson, DatabaseRecordJson, SettingJson

    class SettingValueJson(SettingJson):
        """A setting with an instance's value. `origin` is `tuned`, `shared` or `set`; empty for PostgreSQL's default."""

        value: str
        origin: str


def _change(session: Session, request: Request[Any, AnswerJson[DatabaseDetailsJson]]) -> DatabaseDetailsJson:
    """Send a change, wait for its end if that was asked for, and print and return the instance."""
    details = follow(session, session.send(request)["answer"])
    session.say(details, outcome_text(details))
    return details


@click.command(name="set")
@instance_argument
@click.option("--name", "new_name", metavar="NEW", help="Rename it.")
@upkeep_options(defaults=False)
@click.option("--unset", multiple=True, metavar="NAME", help="Give a setting its default again; may be repeated.")
@change_command
def set_(session: Session, instance: str, unset: tuple[str, ...], project: str, **options: Any) -> None:
    """Change access, settings, backups or the disk's limit.

    --allow replaces the whole list. Some settings take effect only after `database restart`.
    """
    changes = upkeep_fields(**options)
    if both := set(unset) & set(changes.get("settings", ())):
        raise UsageError(f"{min(both)} is both set and unset")
    if unset:
        changes["settings"] = changes.get("settings", {}) | dict.fromkeys(unset)
    if not changes:
        raise UsageError("give an option to change; `ringstead database set --help` lists them")
    details = _change(session, databases.UpdateDatabase(instance, project, **changes))
    record = details["record"]
    if not session.as_json and changes.keys() & {"allowed", "is_public"}:
        print_pairs([("public address", details["public_address"]), ("allowed", allowed_text(record))])
    if record["report"].get("needs_restart"):
        print_note(f"changed settings wait for `{command_text('restart', record)}`")


@click.command()
@instance_argument
@change_command
def restart(session: Session, instance: str, project: str) -> None:
    """Restart PostgreSQL, which closes all connections."""
    _change(session, databases.RestartDatabase(instance, project))


@click.command()
@instance_argument
@click.option("--flavor", default="", metavar="NAME", help="Another flavor. This restarts it.")
@click.option("--size", "size_bytes", type=SIZE, metavar="SIZE", help="A larger disk. It grows while it runs.")
@change_command
def resize(session: Session, instance: str, flavor: str, size_bytes: int | None, project: str) -> None:
    """Change an instance's flavor, or grow its disk."""
    if not flavor and size_bytes is None:
        raise UsageError("give --flavor or --size")
    _change(session, databases.ResizeDatabase(instance, project, flavor, disk_size(size_bytes)))


@click.command()
@instance_argument
@click.option("--force", is_flag=True, help="Don't wait for the last log to be archived. Its transactions are lost.")
@yes_option
@change_command
def delete(session: Session, instance: str, force: bool, yes: bool, project: str) -> None:
    """Delete an instance. Its backups stay until their retention ends."""
    shown = session.send(databases.ShowDatabase(instance, project))["answer"]
    record = shown["record"]
    name = record["name"]
    kept = count_text(record["retention_days"], "day")
    has_backup = shown["repository"] is not None and bool(shown["repository"]["latest_s"])
    is_all_lost = force and not has_backup
    if is_all_lost:
        outcome = "It has no backup yet, so all its data is lost"
    elif force:
        outcome = f"Its backups stay for {kept}, without what is not archived yet"
    else:
        outcome = f"Its backups stay for {kept}"
    confirm(f"Delete database {name}? {outcome}.", yes)
    details = session.send(databases.DeleteDatabase(record["id"], project, force))["answer"]
    if session.wait:
        follow_deletion(session, details)
        details["record"]["state"] = "deleted"
    session.say(details, f"database {name}: {details['record']['state']}")
    if record["has_data"] and not is_all_lost:
        print_note(f"its backups stay for {kept}; `{command_text('restore', record, '--as NEW')}` restores them")


@click.command()
@click.argument("instance", metavar="[NAME]", required=False)
@project_option
@pass_session
def settings(session: Session, instance: str | None, project: str | None) -> None:
    """List the settings that can be changed.

    With NAME, it also has that instance's values. An empty one is PostgreSQL's default. A bare number is in the unit of
    its range.
    """
    stores = session.send(databases.ListDatastores())["answer"]
    values = {}
    if instance:
        record = session.send(databases.ShowDatabase(instance, project or ""))["answer"]["record"]
        own = [each for each in stores if each["engine"] == record["engine"] and each["version"] == record["version"]]
        stores = own or stores
        values = _values(session, record)
    if not stores:
        raise RingsteadError("there is no database image; `ringstead database image` builds one")
    found: list[SettingValueJson] = []
    for setting in stores[0]["settings"]:
        value, origin = values.get(setting["name"], ("", ""))
        found.append({**setting, "value": value, "origin": origin})
    if session.as_json:
        click.echo(json.dumps(found))
    else:
        _print_settings(found, with_values=bool(instance))


def _print_settings(found: list[SettingValueJson], *, with_values: bool) -> None:
    """Print the table of settings. With values, a narrow terminal may leave out the ranges."""
    columns: dict[str, Callable[[SettingValueJson], object]] = {
        "NAME": lambda each: each["name"],
        "VALUE": _value_text,
        "RANGE": _range_text,
        "RESTART": lambda each: "yes" if each["needs_restart"] else "",
    }
    if not with_values:
        del columns["VALUE"]
    print_items(found, columns, optional=["RANGE", "RESTART"] if with_values else ["RESTART"])


def _values(session: Session, record: DatabaseRecordJson) -> dict[str, tuple[str, str]]:
    """Return the value and origin of each setting that an instance does not leave to PostgreSQL, by name.

    Its own settings override those of its configuration, which override those that are tuned to its size.
    """
    from scheduler.managed_databases.datastores import ENGINES

    layers: dict[str, dict[str, str]] = {}
    for flavor in session.send(ListFlavors())["flavors"]:
        if flavor["name"] == record["flavor"]:
            engine = ENGINES[record["engine"]]
            layers["tuned"] = engine.tuned(flavor["memory_mib"], flavor["vcpus"], record["size_bytes"])
    if record["configuration_id"]:
        request = databases.ListDatabaseConfigurations(record["project"], record["configuration_id"])
        for configuration in session.send(request)["answer"]:
            layers["shared"] = configuration["record"]["settings"]
    layers["set"] = record["settings"]
    values: dict[str, tuple[str, str]] = {}
    for origin, layer in layers.items():
        values |= {name: (value, origin) for name, value in layer.items()}
    return values


def _value_text(setting: SettingValueJson) -> str:
    """Write a setting's value with its origin, such as `128MB (tuned)`. Empty for PostgreSQL's default."""
    return f"{setting['value']} ({setting['origin']})" if setting["origin"] else ""


def _range_text(setting: SettingJson) -> str:
    """Say which values a setting takes."""
    if setting["type"] in ("integer", "float"):
        return f"{setting['low']:.12g} to {setting['high']:.12g} {setting['unit']}".strip()
    if setting["type"] == "boolean":
        return "on|off"
    return ", ".join(setting["choices"]) or setting.get("form") or "text"


COMMANDS: Final = (set_, restart, resize, delete, settings)
