"""`database set`, `restart`, `resize` and `delete`, and the list of settings."""

from __future__ import annotations

import json
from typing import Any, Final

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
from ringstead.commands.cloud.database.text import allowed_text, command_text, note, print_pairs
from ringstead.commands.cloud.narrow_table import narrow_table
from ringstead.commands.cloud.options import disk_size, project_option
from ringstead.commands.cloud.printing import Columns, rows_of
from ringstead.commands.cloud.resources import Fields
from ringstead.commands.cloud.session import Session, pass_session
from ringstead.commands.output import count_text
from ringstead.commands.sizes import SIZE
from ringstead.errors import RingsteadError, UsageError
from scheduler.requests import databases
from scheduler.requests.base import Request
from scheduler.requests.images import ListFlavors


def _change(session: Session, request: Request[Any]) -> Fields:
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
        note(f"changed settings wait for `{command_text('restart', record)}`")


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
    record, is_all_lost = shown["record"], force and not (shown["repository"] or {}).get("latest_s")
    name, kept = record["name"], count_text(record["retention_days"], "day")
    loss = ", without what is not archived yet" * force
    outcome = "It has no backup yet, so all its data is lost" if is_all_lost else f"Its backups stay for {kept}{loss}"
    confirm(f"Delete database {name}? {outcome}.", yes)
    details = session.send(databases.DeleteDatabase(record["id"], project, force))["answer"]
    if session.wait:
        follow_deletion(session, details)
        details["record"]["state"] = "deleted"
    session.say(details, f"database {name}: {details['record']['state']}")
    if record["has_data"] and not is_all_lost:
        note(f"its backups stay for {kept}; `{command_text('restore', record, '--as NEW')}` restores them")


@click.command()
@click.argument("instance", metavar="[NAME]", required=False)
@project_option
@pass_session
def settings(session: Session, instance: str | None, project: str | None) -> None:
    """List the settings that can be changed.

    With NAME, it also has that instance's values. An empty one is PostgreSQL's default. A bare number is in the unit of
    its range.
    """
    stores, values = session.send(databases.ListDatastores())["answer"], {}
    if instance:
        record = session.send(databases.ShowDatabase(instance, project or ""))["answer"]["record"]
        stores.sort(key=lambda each: (each["engine"], each["version"]) != (record["engine"], record["version"]))
        values = _values(session, record)
    if not stores:
        raise RingsteadError("there is no database image; `ringstead database image` builds one")
    found = [each | values.get(each["name"], {"value": "", "origin": ""}) for each in stores[0]["settings"]]
    if session.as_json:
        click.echo(json.dumps(found))
        return
    columns: Columns = {"NAME": "name", **({"VALUE": _value_text} if instance else {}), "RANGE": _range_text}
    columns = {**columns, "RESTART": lambda each: "yes" * each["needs_restart"]}
    narrow_table(list(columns), rows_of(found, columns), ["RANGE"] * bool(instance) + ["RESTART"])


def _values(session: Session, record: Fields) -> dict[str, Fields]:
    """By name, the value of each setting that has one, and its origin."""
    from scheduler.managed_databases.datastores import ENGINES

    layers: Fields = {}
    for flavor in session.send(ListFlavors())["flavors"]:
        if flavor["name"] == record["flavor"]:
            layers["tuned"] = ENGINES[record["engine"]].tuned(
                flavor["memory_mib"], flavor["vcpus"], record["size_bytes"]
            )
    if record["configuration_id"]:
        for each in session.send(databases.ListDatabaseConfigurations(record["project"], record["configuration_id"]))[
            "answer"
        ]:
            layers["shared"] = each["record"]["settings"]
    layers["set"] = record["settings"]
    return {
        name: {"value": value, "origin": origin} for origin, layer in layers.items() for name, value in layer.items()
    }


def _value_text(setting: Fields) -> str:
    return f"{setting['value']} ({setting['origin']})" if setting["origin"] else ""


def _range_text(setting: Fields) -> str:
    if setting["type"] in ("integer", "float"):
        return f"{setting['low']:.12g} to {setting['high']:.12g} {setting['unit']}".strip()
    if setting["type"] == "boolean":
        return "on|off"
    return ", ".join(setting["choices"]) or setting.get("form") or "text"


COMMANDS: Final = (set_, restart, resize, delete, settings)
