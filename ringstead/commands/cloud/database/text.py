"""An instance in words, from the JSON of its `DatabaseDetails`.

The records inside a record leave out the fields that have their default, so they are read with `get`.

Invariant: what this module prints has no control characters. Much of it comes from a guest.
"""

from __future__ import annotations

import math
import shlex
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final
from urllib.parse import quote

import click

from ringstead.commands.cloud.options import DEFAULT_PROJECT
from ringstead.commands.cloud.resources import Pairs
from ringstead.commands.cloud.when import moment_text, when_text
from ringstead.commands.output import count_text, safe_text, wrap_after_label, zone_text
from ringstead.settings.sizes import short_size_text, size_text
from ringstead_common.duration_text import compact_duration
from scheduler.pools.safety.words import ANSWERS

if TYPE_CHECKING:
    from scheduler.answers.as_json.databases import (
        DatabaseDetailsJson,
        DatabaseRecordJson,
        NameInProjectJson,
        RangeHoleJson,
        RepositoryRecordJson,
    )

DAY_S: Final = 86_400
_TEST_RESULTS: Final = {True: "passed", False: "FAILED", None: "could not run"}


def print_pairs(pairs: Pairs) -> None:
    """Print a line for each label whose value is not empty. Long values are wrapped."""
    shown = [(label, str(value)) for label, value in pairs if value]
    indent = max((len(label) + 2 for label, _ in shown), default=0)
    for label, value in shown:
        click.echo(label.ljust(indent) + wrap_after_label(value, indent))


def command_text(verb: str, instance: NameInProjectJson, options: str = "") -> str:
    """Return the command `ringstead database VERB` for this instance, quoted so that it can be pasted into a shell."""
    words = [instance["name"]]
    if instance["project"] != DEFAULT_PROJECT:
        words += ["--project", instance["project"]]
    return safe_text(f"ringstead database {verb} {shlex.join(words)} {options}".strip())


def state_text(details: DatabaseDetailsJson) -> str:
    """Return an instance's state in one word. An active one is `healthy` or `down`."""
    state = details["record"]["state"]
    if state != "active":
        return state
    return "healthy" if details["is_healthy"] else "down"


def range_text(repository: RepositoryRecordJson | None) -> str:
    """Write the range of restorable moments. Its ends are rounded inward, so that `restore --to` takes both."""
    if not repository or not repository["latest_s"]:
        return "nothing before the first base backup has ended"
    first_s = repository["earliest_s"]
    last_s = repository["latest_s"]
    if math.ceil(first_s) <= last_s:
        first_s = math.ceil(first_s)
        last_s = math.floor(last_s)
    return f"{moment_text(first_s)} to {moment_text(last_s)}"


def holes_of(repository: RepositoryRecordJson | None) -> list[RangeHoleJson]:
    """Return the holes in the restorable range that have not expired."""
    if not repository:
        return []
    holes = repository["description"].get("holes", [])
    return [hole for hole in holes if hole.get("last_s", 0) > repository["earliest_s"]]


def hole_text(hole: RangeHoleJson) -> str:
    """Write a span that can't be restored, with its reason. Its ends are rounded outward."""
    first_s = math.floor(hole.get("first_s", 0))
    last_s = math.ceil(hole.get("last_s", 0))
    return f"{moment_text(first_s)} to {moment_text(last_s)}, because {hole.get('reason', '')}"


def kept_text(repository: RepositoryRecordJson) -> str:
    """Say until when the backups of an instance that is not here are kept."""
    description = repository["description"]
    if repository["is_replica"]:
        return "the other site ends them"
    if not description.get("deleted_s"):
        return "they are purged"
    return when_text(description["deleted_s"] + description.get("retention_days", 0) * DAY_S)


def last_test_text(record: DatabaseRecordJson) -> str:
    """Write the result and the time of the last test restore."""
    test = record["last_test"]
    if not test.get("at_s"):
        return "none yet"
    result = f"{_TEST_RESULTS[test.get('passed')]} at {when_text(test['at_s'])}"
    return f"{result}: {test['text']}" if test.get("text") else result


def allowed_text(record: DatabaseRecordJson) -> str:
    """Write the CIDRs that may connect, or `nobody`."""
    return ", ".join(record["allowed"]) or "nobody"


def address_pairs(details: DatabaseDetailsJson) -> Pairs:
    """Return the labels and values that say where an instance is reached, and by whom."""
    return [
        ("host", details["host_name"]),
        ("address", details["address"] and f"{details['address']} on {details['network']}"),
        ("public address", details["public_address"]),
        ("port", details["port"]),
        ("allowed", allowed_text(details["record"])),
    ]


def print_connection(details: DatabaseDetailsJson, user: str = "USER", database: str = "DATABASE") -> None:
    """Print the commands that fetch the instance's CA certificate, and connect with psql while verifying the server."""
    record = details["record"]
    file = quote(f"{record['name']}-ca.pem", safe="")
    user = quote(user, safe="")
    database = quote(database, safe="")
    hosts = {"To connect": details["host_name"], "From outside": details["public_address"]}
    lines = ["", "To get its CA certificate:", f"  {command_text('certificate', record)} > {file}"]
    for heading, host in hosts.items():
        if host:
            url = f"postgresql://{user}@{host}:{details['port']}/{database}?sslmode=verify-full&sslrootcert={file}"
            lines += [f"{heading}:", f"  psql {shlex.quote(url)}"]
    click.echo("\n".join(map(safe_text, lines)))


def instance_pairs(details: DatabaseDetailsJson) -> Pairs:
    """Return the labels and values that `database show` prints of an instance. Empty values are not printed."""
    record = details["record"]
    report = record["report"]
    source = record["source"]
    state = state_text(details)
    if record["stage"]:
        state += f": {record['stage']}"
    origin = "a copy" if source.get("is_copy") else f"as it was at {moment_text(source.get('moment_s', 0))}"
    survives = ANSWERS[details["survives_host"]]
    if details["copies"]:
        survives += f" ({details['copies']})"
    return [
        ("name", record["name"]),
        ("id", record["id"]),
        ("project", record["project"]),
        ("state", state),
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
        ("survives host", survives),
        ("configuration", details["configuration"]),
        ("settings", settings_text(record["settings"])),
        *_backup_pairs(details),
    ]


def _backup_pairs(details: DatabaseDetailsJson) -> Pairs:
    """Return the labels and values of an instance's restorable range, backups and test restores."""
    record = details["record"]
    bases = f"every {compact_duration(record['backup_every_hours'] * 3600)}"
    backups = record["report"].get("base_backups", [])
    ended_s = max((each.get("ended_s", 0) for each in backups), default=0)
    if ended_s:
        bases += f"; the last at {when_text(ended_s)}"
    tests = f"every {count_text(record['test_every_days'], 'day')}" if record["test_every_days"] else "only on request"
    if is_testing(record):
        tests += "; one is running"
    return [
        ("restorable", range_text(details["repository"])),
        *(("not restorable", hole_text(hole)) for hole in holes_of(details["repository"])),
        ("retention", count_text(record["retention_days"], "day")),
        ("base backups", bases),
        ("test restores", tests),
        ("last test", last_test_text(record)),
    ]


def is_testing(record: DatabaseRecordJson) -> bool:
    """Tell whether a test restore was asked for and has not ended yet."""
    return record["test_asked_s"] > record["last_test"].get("at_s", 0)


def _disk_text(record: DatabaseRecordJson) -> str:
    """Write the disk's size, how full it is, and the limit of its growth."""
    report = record["report"]
    parts = [short_size_text(record["size_bytes"])]
    if capacity_bytes := report.get("capacity_bytes"):
        parts.append(f"{report.get('used_bytes', 0) / capacity_bytes:.0%} full")
        parts.append(f"{size_text(report.get('data_bytes', 0))} in databases")
    if record["size_bytes_max"] > record["size_bytes"]:
        parts.append(f"grows up to {short_size_text(record['size_bytes_max'])}")
    return ", ".join(parts)


def settings_text(settings: Mapping[str, str]) -> str:
    """Write settings as `name=value`, sorted and separated by commas."""
    return ", ".join(f"{name}={value}" for name, value in sorted(settings.items()))


def repository_pairs(repository: RepositoryRecordJson) -> Pairs:
    """Return the labels and values of the backups of an instance that was deleted or lost, or runs at another site."""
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
