"""An instance in words, from the JSON of its `DatabaseDetails`.

The records inside a record leave out the fields that have their default, so they are read with `get`.

Invariant: what this module prints has no control characters. Much of it comes from a guest.
"""

from __future__ import annotations

import math
import re
import shlex
import textwrap
from typing import Final
from urllib.parse import quote

import click

from ringstead.commands.cloud.narrow_table import terminal_width
from ringstead.commands.cloud.options import DEFAULT_PROJECT
from ringstead.commands.cloud.resources import Fields, Pairs
from ringstead.commands.cloud.when import duration_text, moment_text, when_text
from ringstead.commands.output import count_text, safe_text, zone_text
from ringstead.settings.sizes import short_size_text, size_text
from scheduler.pools.safety.words import ANSWERS

DAY_S: Final = 86_400
_TEST_RESULTS: Final = {True: "passed", False: "FAILED", None: "could not run"}


def _lines(text: str, indent: int) -> str:
    """The text, wrapped for a terminal. A command between backticks stays on one line, so that it can be pasted."""
    text, room = safe_text(text), terminal_width() - indent
    if room <= 0:
        return text
    joined = re.sub("`[^`]*`", lambda found: found[0].replace(" ", "\0"), text)
    lines = textwrap.wrap(joined, room, break_long_words=False, break_on_hyphens=False)
    return f"\n{' ' * indent}".join(lines).replace("\0", " ")


def print_pairs(pairs: Pairs) -> None:
    """As `show_pairs`, with long values wrapped."""
    shown = [(label, str(value)) for label, value in pairs if value]
    indent = max((len(label) + 2 for label, _ in shown), default=0)
    for label, value in shown:
        click.echo(label.ljust(indent) + _lines(value, indent))


def note(text: str, label: str = "note") -> None:
    """A remark on standard error."""
    click.echo(f"{safe_text(label)}: {_lines(text, len(label) + 2)}", err=True)


def command_text(verb: str, record: Fields, options: str = "") -> str:
    """A command about this instance, to be pasted into a shell."""
    project = ["--project", record["project"]] * (record["project"] != DEFAULT_PROJECT)
    return safe_text(f"ringstead database {verb} {shlex.join([record['name'], *project])} {options}".strip())


def state_text(details: Fields) -> str:
    """An instance that is not being changed is `healthy` or `down`."""
    state: str = details["record"]["state"]
    return state if state != "active" else "healthy" if details["is_healthy"] else "down"


def range_text(repository: Fields | None) -> str:
    """The restorable moments. They are rounded inward, so that `restore --to` takes both ends."""
    if not repository or not repository["latest_s"]:
        return "nothing before the first base backup has ended"
    first_s, last_s = repository["earliest_s"], repository["latest_s"]
    if math.ceil(first_s) <= last_s:
        first_s, last_s = math.ceil(first_s), math.floor(last_s)
    return f"{moment_text(first_s)} to {moment_text(last_s)}"


def holes_of(repository: Fields | None) -> list[Fields]:
    """Return the holes in the restorable range that have not expired."""
    if not repository:
        return []
    return [
        hole for hole in repository["description"].get("holes", ()) if hole.get("last_s", 0) > repository["earliest_s"]
    ]


def hole_text(hole: Fields) -> str:
    first_s = math.floor(hole.get("first_s", 0))
    last_s = math.ceil(hole.get("last_s", 0))
    return f"{moment_text(first_s)} to {moment_text(last_s)}, because {hole.get('reason', '')}"


def kept_text(repository: Fields) -> str:
    """Until when the backups stay that have no instance here."""
    description = repository["description"]
    if repository["is_replica"]:
        return "the other site ends them"
    if not description.get("deleted_s"):
        return "they are purged"
    return when_text(description["deleted_s"] + description.get("retention_days", 0) * DAY_S)


def last_test_text(record: Fields) -> str:
    """The result of the last test restore."""
    test = record["last_test"]
    if not test.get("at_s"):
        return "none yet"
    return ": ".join(
        filter(None, (f"{_TEST_RESULTS[test.get('passed')]} at {when_text(test['at_s'])}", test.get("text")))
    )


def allowed_text(record: Fields) -> str:
    return ", ".join(record["allowed"]) or "nobody"


def address_pairs(details: Fields) -> Pairs:
    return [
        ("host", details["host_name"]),
        ("address", details["address"] and f"{details['address']} on {details['network']}"),
        ("public address", details["public_address"]),
        ("port", details["port"]),
        ("allowed", allowed_text(details["record"])),
    ]


def print_connection(details: Fields, user: str = "USER", database: str = "DATABASE") -> None:
    """The commands that connect with TLS, and verify the server."""
    record = details["record"]
    file, user, database = (quote(each, safe="") for each in (f"{record['name']}-ca.pem", user, database))
    hosts = {"To connect": details["host_name"], "From outside": details["public_address"]}
    lines = ["", "To get its CA certificate:", f"  {command_text('certificate', record)} > {file}"]
    for heading, host in hosts.items():
        url = f"postgresql://{user}@{host}:{details['port']}/{database}?sslmode=verify-full&sslrootcert={file}"
        lines += [f"{heading}:", f"  psql {shlex.quote(url)}"] * bool(host)
    click.echo("\n".join(map(safe_text, lines)))


def instance_pairs(details: Fields) -> Pairs:
    record = details["record"]
    report, source = record["report"], record["source"]
    origin = "a copy" if source.get("is_copy") else f"as it was at {moment_text(source.get('moment_s', 0))}"
    survives = ANSWERS[details["survives_host"]]
    return [
        ("name", record["name"]),
        ("id", record["id"]),
        ("project", record["project"]),
        ("state", ": ".join(filter(None, (state_text(details), record["stage"])))),
        ("fault", record["fault"]),
        *(("problem", problem["text"]) for problem in details["problems"]),
        ("restart", report.get("needs_restart") and f"changed settings wait for `{command_text('restart', record)}`"),
        ("version", f"{record['engine']} {report.get('version') or record['version']}"),
        ("extensions", ", ".join(("contrib", *details.get("extensions", ())))),
        ("newer image", details["newer_image"] and f"{details['newer_image']}; see `ringstead database upgrade`"),
        ("created", when_text(record["created_s"])),
        ("source", source.get("repository_id") and f"{source.get('name')}, {origin}"),
        *address_pairs(details),
        ("connections", details["is_healthy"] and str(report.get("connection_count", 0))),
        ("root", report.get("has_root") and "the superuser postgres can log in"),
        ("flavor", record["flavor"]),
        ("zone", details["zone"] and zone_text(details["zone"])),
        ("disk", _disk_text(record)),
        ("survives host", survives + f" ({details['copies']})" * bool(details["copies"])),
        ("configuration", details["configuration"]),
        ("settings", settings_text(record["settings"])),
        *_backup_pairs(details),
    ]


def _backup_pairs(details: Fields) -> Pairs:
    record = details["record"]
    every = duration_text(record["backup_every_hours"] * 3600)
    ended_s = max((each.get("ended_s", 0) for each in record["report"].get("base_backups", ())), default=0)
    tested = f"every {count_text(record['test_every_days'], 'day')}" if record["test_every_days"] else "only on request"
    is_testing = record["test_asked_s"] > record["last_test"].get("at_s", 0)
    return [
        ("restorable", range_text(details["repository"])),
        *(("not restorable", hole_text(hole)) for hole in holes_of(details["repository"])),
        ("retention", count_text(record["retention_days"], "day")),
        ("base backups", f"every {every}" + f"; the last at {when_text(ended_s)}" * bool(ended_s)),
        ("test restores", tested + "; one is running" * is_testing),
        ("last test", last_test_text(record)),
    ]


def _disk_text(record: Fields) -> str:
    report, parts = record["report"], [short_size_text(record["size_bytes"])]
    if capacity_bytes := report.get("capacity_bytes"):
        parts += [f"{report.get('used_bytes', 0) / capacity_bytes:.0%} full"]
        parts += [f"{size_text(report.get('data_bytes', 0))} in databases"]
    if record["size_bytes_max"] > record["size_bytes"]:
        parts += [f"grows up to {short_size_text(record['size_bytes_max'])}"]
    return ", ".join(parts)


def settings_text(settings: Fields) -> str:
    return ", ".join(f"{name}={value}" for name, value in sorted(settings.items()))


def repository_pairs(repository: Fields) -> Pairs:
    """The backups of an instance that was deleted or lost, or that runs at another site."""
    was = repository["description"]
    deleted = f"deleted at {when_text(was['deleted_s'])}" if was.get("deleted_s") else "only its backups were found"
    return [
        ("name", repository["name"]),
        ("id", repository["id"]),
        ("project", repository["project"]),
        ("state", "backups from another site" if repository["is_replica"] else deleted),
        ("version", f"{was.get('engine', '')} {was.get('version', '')}"),
        ("flavor", was.get("flavor")),
        ("disk", short_size_text(was.get("size_bytes", 0))),
        ("restorable", range_text(repository)),
        *(("not restorable", hole_text(hole)) for hole in holes_of(repository)),
        ("kept until", kept_text(repository)),
    ]
