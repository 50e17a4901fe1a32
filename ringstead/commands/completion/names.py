"""The names of servers, users, buckets and so on, from the processes that run on this machine.

A process that is down or hangs gives no names and no message. Other people choose these names, and bash inserts a
completion into the line without quotes. So a name is offered only if no shell gives any of its characters a meaning.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
from click.shell_completion import CompletionItem

from ringstead.commands.options import DATA_VARIABLE, default_data
from ringstead.commands.running import PROXY, ask_running
from ringstead.errors import RingsteadError
from scheduler.formats.public_names import zone_label
from scheduler.records import kinds

TIMEOUT_S: Final = 1.0
"""The shell is frozen while it waits."""
FILE: Final = "file"
FOLDER: Final = "dir"
"""Click's words for what the shell completes itself."""
_PLAIN: Final = re.compile(r"[\w@][\w@.:+/-]*")
OF_CONTROLLER: Final = {kind.command.words: kind.listing for kind in kinds.KINDS if kind.command and kind.listing}
OF_PROXY: Final = ("user", "access-key", "project", "bucket", "storage-policy", "key", "remote", "notify")
KINDS: Final = frozenset(
    {*OF_CONTROLLER, *OF_PROXY, "server snapshot", "volume snapshot", "node", "daemon", "device", FILE, FOLDER}
)


def complete_names(kind: str, ctx: click.Context, _: click.Parameter, prefix: str) -> list[CompletionItem[str]]:
    """The names of one kind that begin with `prefix`, in the cluster and project that the line names so far."""
    if kind in (FILE, FOLDER):
        return [CompletionItem(prefix, type=kind)]
    typed = {name: os.path.expandvars(value) for name, value in ctx.params.items() if isinstance(value, str)}
    try:
        names = set(_names(kind, typed, prefix))
    except (RingsteadError, OSError):  # the node's settings or the cluster's folder can't be read
        return []
    return [CompletionItem(name) for name in sorted(names) if name.startswith(prefix) and _PLAIN.fullmatch(name)]


def _names(kind: str, typed: Mapping[str, str], prefix: str) -> Iterable[str]:
    config = _path(typed.get("config"))
    data = _path(typed.get("data") or os.environ.get(DATA_VARIABLE)) or default_data()
    project = typed.get("project", os.environ.get("RINGSTEAD_PROJECT", ""))

    def ask(process: str, operation: str, key: str, **arguments: Any) -> Any:
        return (ask_running(data, config, process, operation, TIMEOUT_S, **arguments) or {}).get(key, {})

    request = partial(ask, "controller", "request")
    if listing := OF_CONTROLLER.get(kind):
        things = request(listing.key, type=listing.request, fields={"project": project} if listing.by_project else {})
        names = [_name(thing, listing.field) for thing in things]
        return map(zone_label, names) if kind == "zone" else names
    match kind:
        case "server snapshot" | "volume snapshot":
            noun, fields = kind.split()[0], {"name": typed.get("name", ""), "project": project}
            owner = request(noun, type=f"Show{noun.title()}", fields=fields)
            return [snapshot["name"] for snapshot in owner.get("snapshots", ())]
        case "node":
            return list(ask("agent", "names", "names"))
        case "daemon":
            return ["list", *ask("daemons", "status", "daemons")]
        case "device":
            return [file.stem.removeprefix("storage-") for file in data.glob("config/storage-*.toml")]
    return list(ask(PROXY, "names", "names", kind=kind, project=project, prefix=prefix))


def _path(typed: str | None) -> Path | None:
    return Path(os.path.expanduser(typed)) if typed else None


def _name(thing: Mapping[str, Any], field: str) -> str:
    """The name in a listed thing or in its record. One without a name goes by the start of its id."""
    for inner in ("configuration", "record"):
        if field not in thing and isinstance(thing.get(inner), dict):
            thing = thing[inner]
    return str(thing.get(field) or thing.get("id", "")[:8])
