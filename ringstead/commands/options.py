"""Options that several commands have, spelt once."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import cached_property
from importlib import import_module
from pathlib import Path
from typing import Any, BinaryIO, TypeVar

import click

from ringstead.commands.figures import parse_rate
from ringstead.errors import UsageError

F = TypeVar("F", bound=Callable[..., Any])

DATA_VARIABLE = "RINGSTEAD_DATA"
COMPLETE_VARIABLE = "_RINGSTEAD_COMPLETE"
FILE_BYTES_MAX = 16 * 1024
_NEGATIVE = re.compile(r"-\.?[0-9].*")


class RateCommand(click.Command):
    """A command that takes rates: a negative one is said to be none, rather than an option that there is not."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Raise UsageError for a negative rate, and otherwise parse as `click.Command` does."""
        for negative in filter(_NEGATIVE.fullmatch, args):
            parse_rate(negative)
        return super().parse_args(ctx, args)


def data_option(function: F) -> F:
    """Add `--data DIR`: the one-machine cluster that a command is about, or else this machine's node."""
    return click.option(
        "--data",
        type=click.Path(path_type=Path, file_okay=False),
        default=Path("data"),
        envvar=DATA_VARIABLE,
        callback=_or_this_node,
        show_default="./data, or $RINGSTEAD_DATA",
        metavar="DIR",
        help="Folder of the one-machine cluster.",
    )(function)


def _or_this_node(ctx: click.Context, _: click.Parameter, data: Path) -> Path:
    """Return `--data`, or `default_data` if no cluster was named. `up` keeps ./data, where it makes its own."""
    named = ctx.get_parameter_source("data") is not click.core.ParameterSource.DEFAULT or ctx.params.get("config")
    return data if named or ctx.command.name == "up" else default_data()


def default_data() -> Path:
    """Return ./data if it holds a cluster or this machine is no node, else the node's state folder. Raises ConfigError."""
    from ringstead.node.location import node_file

    data = Path("data")
    if os.path.exists(data / "cluster.toml") or not os.path.exists(node_file()):
        return data
    import tomllib

    with suppress(OSError, ValueError, KeyError, TypeError):  # checking all settings takes as long as a list command
        document = tomllib.loads(node_file().read_text())
        state_dir = Path(document["state_dir"])
        if state_dir.is_absolute():
            return state_dir
    from ringstead.node.settings import load_settings

    return load_settings(node_file()).config.state_dir


def config_option(function: F) -> F:
    """Add `--config FILE`, which names any cluster by the settings of a proxy on this machine."""
    return click.option(
        "--config",
        type=click.Path(path_type=Path, dir_okay=False),
        metavar="FILE",
        help="Settings of a proxy on this machine, instead of --data.",
    )(function)


def service_option(function: F) -> F:
    """Add `--config FILE`, which names a node by the settings of any service on it."""
    return click.option(
        "--config",
        type=click.Path(path_type=Path, dir_okay=False),
        metavar="FILE",
        help="Settings of a service on this machine, instead of --data.",
    )(function)


def json_option(function: F) -> F:
    return click.option("--json", "as_json", is_flag=True, help="Print JSON.")(function)


class DeviceClassType(click.Choice[str]):
    """`ssd`, `hdd`, or `none`, which gives the empty class."""

    def __init__(self) -> None:
        super().__init__(["ssd", "hdd", "none"], case_sensitive=False)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        name = super().convert(value or "none", param, ctx)
        return "" if name == "none" else name


DEVICE_CLASS = DeviceClassType()


def bodies_only_option(function: F) -> F:
    """Add `--bodies-only` and its reverse, `--with-records`. Without either, the value is None."""
    return click.option(
        "--bodies-only/--with-records",
        default=None,
        help="Keep records and listings off these disks: they hold only bodies of storage policies.",
    )(function)


class ImportedChoice(click.Choice[str]):
    """The values of an enum, or the keys of a table. Its module is imported only if the option is used or explained."""

    def __init__(self, module: str, name: str, *, case_sensitive: bool = True) -> None:
        self._module = module
        self._name = name
        self.case_sensitive = case_sensitive

    @cached_property
    def choices(self) -> tuple[str, ...]:  # type: ignore[override]
        """The allowed values, without an enum's empty one, which stands for the default."""
        found: Iterable[Any] = getattr(import_module(self._module), self._name)
        if isinstance(found, dict):
            return tuple(sorted(found))
        return tuple(each.value for each in found if each.value)


def file_text(file: BinaryIO | None) -> str:
    """Return the text of a short file that an option names, or nothing without one. Raises UsageError."""
    from ringstead_common.text import NotText, text_of

    if file is None:
        return ""
    content = file.read(FILE_BYTES_MAX + 1)
    if len(content) > FILE_BYTES_MAX:
        raise UsageError(f"{file.name} is longer than {FILE_BYTES_MAX // 1024} KiB; keep only what the target needs")
    try:
        return text_of(content).strip()
    except NotText as error:
        raise UsageError(f"{file.name}: {error}") from None
