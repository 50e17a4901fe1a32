"""Outlines of commands: their names, summaries and parameters without their code, cached on disk.

Problem: the shell starts a process for every Tab, and importing `ring` or `node` takes a second. Parsing a half-typed
line with the real command would also run its callbacks, which read files and may fail.

Idea: completion parses the line with stand-ins that are built from an outline. Each top-level command has one cache file,
stamped with the sizes and times of the source files. A stale, corrupt or unwritable cache costs only time.

Rejected: an outline inside the shell's script, which would be out of date after an upgrade.
"""

from __future__ import annotations

import json
import os
import zlib
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, TypeAlias

import click

from ringstead.commands.completion.kinds import kind_of
from ringstead.commands.completion.names import complete_names
from ringstead.commands.groups import Group, first_sentence

Outline: TypeAlias = dict[str, Any]


def outline_of(command: click.Command, path: str) -> Outline:
    """A command and its subcommands as JSON values. `path` is like `server nic`."""
    shown = [param for param in command.params if not getattr(param, "hidden", False)]
    inner = command.all_commands() if isinstance(command, Group) else {}
    return {
        "summary": command.short_help or first_sentence(command.help or ""),
        "params": [_parameter_outline(param, path) for param in shown],
        "commands": {name: outline_of(each, f"{path} {name}") for name, each in inner.items() if not each.hidden},
    }


def _parameter_outline(param: click.Parameter, path: str) -> Outline:
    outline: Outline = {"name": param.name, "words": [*param.opts, *param.secondary_opts], "nargs": param.nargs}
    if isinstance(param, click.Option):
        summary = first_sentence(param.help or "")
        outline["option"] = {"is_flag": param.is_flag or param.count, "multiple": param.multiple, "help": summary}
    if isinstance(param.type, click.Choice):
        return outline | {"choices": [str(choice) for choice in param.type.choices]}
    return outline | {"kind": kind_of(path, param)}


def stand_in(name: str, outline: Outline) -> click.Command:
    """A command that parses like the outlined one, and does nothing."""
    params = [_parameter(each) for each in outline["params"]]
    if commands := [stand_in(*each) for each in outline["commands"].items()]:
        return Group(name, commands, params=params, short_help=outline["summary"])
    return click.Command(name, params=params, short_help=outline["summary"])


def _parameter(outline: Outline) -> click.Parameter:
    settings: dict[str, Any] = {"nargs": outline["nargs"]}
    if "choices" in outline:
        settings["type"] = click.Choice(outline["choices"])
    elif outline["kind"]:
        settings["shell_complete"] = partial(complete_names, outline["kind"])
    if "option" in outline:
        return click.Option([outline["name"], *outline["words"]], **outline["option"], **settings)
    return click.Argument(outline["words"], **settings)


def cached_outline(name: str, load: Callable[[], click.Command]) -> Outline:
    """The outline of a top-level command. `load` imports the command if the cache is of no use."""
    file, stamp = _cache_folder() / f"{name}.json", _source_stamp()
    with suppress(OSError, ValueError, KeyError, TypeError):
        cached: Outline = json.loads(file.read_bytes())[stamp]
        return cached
    outline = outline_of(load(), name)
    with suppress(OSError):
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(json.dumps({stamp: outline}))  # a half-written file is not JSON, so readers ignore it
    return outline


def _cache_folder() -> Path:
    named = os.environ.get("XDG_CACHE_HOME", "")
    return Path(named if os.path.isabs(named) else os.path.expanduser("~/.cache")) / "ringstead" / "completion"


def _source_stamp() -> str:
    commands = Path(__file__).parent.parent
    files = [
        os.path.join(folder, name) for folder, _, names in os.walk(commands) for name in names if name.endswith(".py")
    ]
    found = [os.stat(file) for file in (str(commands.parent / "cli.py"), *sorted(files))]
    return str(zlib.crc32(repr([(each.st_size, each.st_ctime_ns) for each in found]).encode()))
