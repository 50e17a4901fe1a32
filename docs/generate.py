"""Write the pages of the manual that the code already knows: settings, commands and the resource types of stacks.

    make docs

Problem: a hand-written list of settings or options is out of date after the next change.

Idea: settings and commands carry their explanations (`ringstead/settings/config.py`, click's `help`); this writes them as
tables. To change a sentence on these pages, change it there. The introductions are below. `tests/test_manual.py` compares
the pages with what this would write.

Rejected: writing at build time. The pages would be missing where people read them, in the repository.
"""

from __future__ import annotations

import dataclasses
import inspect
import json
import re
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final

import click

from ringstead.cli import cli
from ringstead.commands.groups import Group
from ringstead.node.settings import NodeConfig
from ringstead.settings.config import CONFIG_CLASSES, ServiceConfig
from ringstead.settings.config_file import literal
from scheduler.stacks.catalog import resource_types
from scheduler.stacks.hot.schema import Property

DOCS: Final = Path(__file__).resolve().parent
COMMAND: Final = "make docs"

CONFIGURATION: Final = """\
# Configuration

On a [node](../start/cluster.md#settings), all settings are in `node.toml`, with a table for each service.

Elsewhere each service reads one TOML file, named by `ringstead serve SERVICE --config FILE`.
`ringstead up` writes these files to
`config/` in the cluster's folder when it makes the cluster, and keeps what you change there. A change takes effect when the
service starts again; a proxy takes
[another certificate](../operation/reverse-proxy.md#https-without-a-reverse-proxy) on SIGHUP.

    ringstead config show proxy > proxy.toml        # all settings with their explanations
    ringstead config check proxy.toml               # names, types and ranges

- A file needs only `service = "…"` and what differs from the defaults.
  [Services](../operation/services.md#settings) has examples.
- An unknown name, a wrong type or a value out of range stops the start with one line that names it.
- Relative paths start at the file's own folder.
- Sizes are bytes and times are seconds. Write numbers without quotes or units: `idle_timeout_s = 90`.
"""

COMMAND_LINE: Final = """\
# Command line

`ringstead COMMAND --help` shows the same for one command. In a checkout the program is `.venv/bin/ringstead`.

| option of most commands | |
| --- | --- |
| `--data DIR` | the folder of a cluster that `ringstead up` runs (`./data`, or `$RINGSTEAD_DATA`); else this node |
| `--config FILE` | instead of `--data`: settings of a proxy on this machine; for `device` and `daemon`, of any service |
| `--json` | print JSON |
| `--project NAME` | for servers, volumes and images: the project that they belong to (`default`, or `$RINGSTEAD_PROJECT`) |
| `--wait` | for work on servers and volumes: return when it is done, not when it is accepted |

You can write `create` for `add` and `delete` for `remove`, also in names like `add-disk`. The exception is
`ring create`, which creates a ring. Your shell can [complete commands and names](../how-to/shell-completion.md).

A zone is written `z2` in region 1, and `r3z2` in region 3. `r1z2` is accepted too, and most `--json` output has it.

Servers, volumes and images can be named by their id or its first eight characters.

Sizes are written like `20G`, rates like `50MB/s`. A unit with `i` means the same everywhere: `1TiB` is 2^40 bytes.

| `1T` and `1TB` are | in |
| --- | --- |
| 2^40 bytes | `--memory`, `--disk`, `--size`, `volume extend`, and sizes of disks and quotas in the console |
| 10^12 bytes | rates (`--rate`, `--zone-rate`, `--limit`, `throttle`), and `--data SIZE` of the `ring` commands |

| exit code | |
| --- | --- |
| 0 | done |
| 1 | it did not work; one line on standard error says why |
| 2 | the command or a setting is invalid; nothing was changed |

Other codes are named with their command.
"""

EXPLAINED_ABOVE: Final = {
    "--data": "Folder of the one-machine cluster.",
    "--config": "Settings of a ",
    "--json": "Print JSON.",
    "--project": "The project.  [default,",
    "--wait": "Wait until the task is done.",
    "--help": "",
}
"""Options of many commands, and how their explanation begins: a few commands have others of these names."""
SAME_OPTIONS: Final = {
    "server place": "server create",
    **dict.fromkeys(("ring drain", "ring list_parts", "ring lose"), "ring search"),
    **{f"ring {name}": "ring drain" for name in ("remove", "set_info", "set_region", "set_weight", "set_zone")},
}
"""Commands that take the options of another one, which are not repeated."""
SERVICE_TEXT: Final = {
    "proxy": "Serves S3 and Swift. Several on one machine share a port: a file each, with another `name` and `writer`.",
    "storage": "Serves the devices of one machine, or some of them.",
    "daemons": "[Background work](../operation/monitoring.md#background-daemons) of one machine. "
    "`ringstead daemon` changes rates too.",
    "api": "Serves the web console and the OpenStack APIs. A controller runs it; alone, it offers users and buckets.",
    "controller": "Looks after [servers and volumes](../concepts/servers.md). The settings `placement_…` say "
    "[how a host is chosen](../concepts/servers.md#how-a-host-is-chosen).",
    "compute": "Runs servers on one machine, through its libvirt.",
}


def configuration() -> str:
    """The text of configuration.md."""
    common = [field.name for field in dataclasses.fields(ServiceConfig)]
    parts = [CONFIGURATION, "## node\n", "At the top of `node.toml`.\n", _settings(NodeConfig, lambda _: True)]
    parts += ["## Every service\n", _settings(ServiceConfig, lambda name: name in common)]
    for service in sorted(
        CONFIG_CLASSES, key=lambda name: list(SERVICE_TEXT).index(name) if name in SERVICE_TEXT else 99
    ):
        parts += [f"## {service}\n", SERVICE_TEXT.get(service, "") + "\n"]
        parts.append(_settings(CONFIG_CLASSES[service], lambda name: name not in common))
    return "\n".join([*parts, _note()])


def command_line() -> str:
    """The text of command-line.md."""
    context = click.Context(cli, info_name="ringstead")
    parts = [COMMAND_LINE]
    for subject, names in cli.sections().items():
        commands = {name: command for name in names if (command := cli.get_command(context, name)) is not None}
        single = [name for name in commands if not isinstance(commands[name], click.Group)]
        parts.append(f"## {subject}\n")
        if single:
            parts.append(_table("command", [row for name in single for row in _rows(commands[name], name, context)]))
        for name in commands:
            if name not in single:
                parts += [f"### {name}\n", _table("command", list(_rows(commands[name], name, context)))]
    return "\n".join([*parts, _note()])


def _settings(config_class: type[ServiceConfig | NodeConfig], wanted: Callable[[str], bool]) -> str:
    rows = [
        (f"`{field.name}`", _default(field), _meaning(field))
        for field in dataclasses.fields(config_class)
        if wanted(field.name)
    ]
    return _table("setting", rows, "default")


def _default(field: dataclasses.Field[Any]) -> str:
    """A default as one types it, and in a larger unit where that is easier to read."""
    value = field.default
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    text = f"`{literal(value)}`"
    if isinstance(value, int) and not isinstance(value, bool):
        units = (
            _TIMES
            if field.name.endswith("_s") and not field.name.endswith("_per_s")
            else _SIZES
            if "bytes" in field.name
            else ()
        )
        for size, unit in units:
            if value >= size and value % size == 0:
                return f"{text} ({value // size} {unit}{'s' if unit in ('day', 'hour') and value != size else ''})"
    return text


_TIMES: Final = ((86400, "day"), (3600, "hour"), (60, "min"))
_SIZES: Final = ((1024**3, "GiB"), (1024**2, "MiB"), (1024, "KiB"))


def _meaning(field: dataclasses.Field[Any]) -> str:
    """The explanation, with the limits behind it."""
    text, least, most, choices = (field.metadata[key] for key in ("text", "minimum", "maximum", "choices"))
    text = re.sub(r" (Seconds|Bytes|Bytes a second)\.$", "", text)
    if choices:
        return f"{text} One of {', '.join(f'`{choice}`' for choice in choices)}."
    if least is not None and most is not None and least > -most:
        return f"{text} {least:,g} to {most:,.15g}."
    return f"{text} At least {least:,.15g}." if least is not None and least > 1 else text


def _examples(paragraph: re.Match[str]) -> str:
    """The commands in a paragraph that click does not wrap, as code."""
    lines = paragraph[1].replace("\\\n", "").splitlines()
    return f"For example: {', '.join(f'`{line.strip()}`' for line in lines)}. "


def _rows(command: click.Command, path: str, parent: click.Context) -> Iterator[tuple[str, str]]:
    """A row for the command, one for each option of its own, and the same of the commands in it."""
    context = click.Context(command, info_name=path.split()[-1], parent=parent)
    model = SAME_OPTIONS.get(path, "")
    known = {option.opts[0] for option in [*(_command(model).params if model else ()), *parent.command.params]}
    options = [
        option
        for option in command.get_params(context)
        if isinstance(option, click.Option) and not option.hidden and not _is_explained_above(option)
    ]
    if not isinstance(command, click.Group) or command.invoke_without_command or options:
        words = [
            word for word in command.collect_usage_pieces(context) if not word.endswith(("[OPTIONS]", "[ARGS]..."))
        ]
        text = " ".join(re.sub(r"\x08\n((?:.*\S.*\n?)+)", _examples, command.help or "").split())
        same = f" Takes the options of `{model}`." if model else ""
        yield f"**`{' '.join([path, *words])}`**", text + same
        for option in options:
            if option.opts[0] not in known:
                names, explained = option.get_help_record(context) or ("", "")
                yield f"`{_plain_types(names)}`", _plain_ranges(explained)
    if isinstance(command, Group):
        sections = command.sections()
        for heading, members in sections.items():
            if len(sections) > 1:
                yield f"*{heading}*", ""
            for name in members:
                yield from _rows(command.commands[name], f"{path} {name}", context)


def _command(path: str) -> click.Command:
    command: click.Command = cli
    for name in path.split():
        assert isinstance(command, click.Group), path
        found = command.get_command(click.Context(command), name)
        assert found is not None, path
        command = found
    return command


def _is_explained_above(option: click.Option) -> bool:
    start = EXPLAINED_ABOVE.get(option.opts[-1])  # the long name: `-h, --help`
    return start is not None and (option.help or "").startswith(start)


def _plain_types(names: str) -> str:
    """`--port N` for click's `--port INTEGER RANGE`."""
    return re.sub(r"\b(INTEGER|FLOAT)( RANGE)?\b", "N", names)


def _plain_ranges(text: str) -> str:
    """`1 to 50` for click's `1<=x<=50`."""
    text = re.sub(r"([\d.]+)<=x<=([\d.]+)", r"\1 to \2", text)
    return " ".join(re.sub(r"x>=([\d.]+)", r"at least \1", text).split())


def _table(first: str, rows: list[tuple[str, ...]], *more: str) -> str:
    """A Markdown table whose last column has no title."""
    cells = [(first, *more, ""), *(["---"] * (len(more) + 2),), *rows]
    return "\n".join("| " + " | ".join(cell.replace("|", "\\|") for cell in row) + " |" for row in cells) + "\n"


def _note() -> str:
    return f"<!-- Written by {COMMAND}: change the texts there or in the code. -->\n"


def _property_rows(properties: Mapping[str, Property], prefix: str = "") -> Iterator[str]:
    for name, each in properties.items():
        notes = [each.description, "Required." * each.required]
        if each.allowed:
            notes.append(f"Values: {', '.join(f'`{_yaml(value)}`' for value in each.allowed)}.")
        if each.default not in (None, "", [], {}) and not each.fields:
            notes.append(f"Default: `{_yaml(each.default)}`.")
        names = ", ".join(f"`{prefix}{one}`" for one in (name, *each.old_names))
        yield f"| {names} | {each.type} | {'' if prefix else each.on_change} | {' '.join(filter(None, notes))} |"
        yield from _property_rows((each.items or each).fields or {}, f"{prefix}{name}{'[]' * bool(each.items)}.")


def _yaml(value: object) -> str:
    return value if value and isinstance(value, str) else json.dumps(value)


def stack_types() -> str:
    """The page on the resource types of stacks."""
    lines = [
        "# Resource types\n",
        "The types that [templates](templates.md) can use. *Change* says whether a new value updates the resource in place,",
        f"replaces it, or is refused. `{COMMAND}` writes this page from the code.",
    ]
    for kind in sorted(set(resource_types().values()), key=lambda each: each.name):
        lines.append(f"\n## {kind.name}\n\n{inspect.getdoc(kind)}")
        if kind.old_names:
            lines.append(f"\nOlder names: {', '.join(f'`{name}`' for name in kind.old_names)}.")
        if rows := [*_property_rows(kind.properties or {}), *_property_rows(kind.update_policy, "update_policy: ")]:
            lines += ["\n| property | type | change | meaning |\n| --- | --- | --- | --- |", *rows]
        if kind.attributes:
            lines.append(f"\nAttributes: {', '.join(f'`{name}`' for name in kind.attributes)}.")
    return "\n".join(lines) + "\n"


PAGES: Final[dict[str, Callable[[], str]]] = {
    "reference/configuration.md": configuration,
    "reference/command-line.md": command_line,
    "reference/resource-types.md": stack_types,
}

if __name__ == "__main__":
    for name, text in PAGES.items():
        (DOCS / name).write_text(text())
