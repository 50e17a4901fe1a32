"""Options that many cloud commands have, and how options become the fields of a request."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any, Final, cast

import click

from ringstead.commands.options import F, config_option, data_option, json_option
from ringstead.errors import UsageError
from scheduler.errors import RequestError

DEFAULT_PROJECT: Final = "default"
"""It repeats the controller's constant, because its modules take long to import."""
Decorator = Callable[[Any], Any]


def combined(*decorators: Decorator) -> Callable[[F], F]:
    """Return one decorator that applies several. The help lists their options in this order."""

    def add(function: F) -> F:
        for decorator in reversed(decorators):
            function = decorator(function)
        return function

    return add


def cloud_command(function: F) -> F:
    """Add `--data`, `--config` and `--json` to a command, and turn its RequestError into a UsageError."""

    @wraps(function)
    def command(*arguments: Any, **options: Any) -> Any:
        try:
            return function(*arguments, **options)
        except RequestError as error:  # a value that is refused while its request is built
            raise UsageError(str(error)) from None

    return data_option(config_option(json_option(cast(F, command))))


def wait_option(function: F) -> F:
    return click.option("--wait/--no-wait", default=False, help="Wait until the task is done.")(function)


def project_option(function: F) -> F:
    """Add `--project NAME` for a request that can be about all projects. Without the option, it is None."""
    return click.option(
        "--project", envvar="RINGSTEAD_PROJECT", metavar="NAME", help="The project.  [default, or $RINGSTEAD_PROJECT]"
    )(function)


def owner_option(function: F) -> F:
    """Add `--project NAME` for a request that needs a project. Without the option, it is the default project."""
    return click.option(
        "--project",
        envvar="RINGSTEAD_PROJECT",
        metavar="NAME",
        callback=_owner,
        help="The project.  [default, or $RINGSTEAD_PROJECT]",
    )(function)


def _owner(_context: click.Context, _option: click.Parameter, project: str | None) -> str:
    return project or DEFAULT_PROJECT


def given(**options: Any) -> dict[str, Any]:
    """Return the options that are not None, as fields of a request. For the others, the request's defaults apply."""
    return {name: value for name, value in options.items() if value is not None}


def filled(**fields: Any) -> dict[str, Any]:
    """Return the fields that are not empty. The defaults of their class must be empty too."""
    return {name: value for name, value in fields.items() if value}


def disk_size(size_bytes: int | None) -> int:
    """Return a size option as a request has it, where 0 means "not given". So a given 0 raises RequestError."""
    from scheduler.drivers.limits import check_disk_bytes

    if size_bytes == 0:
        check_disk_bytes(size_bytes)
    return size_bytes or 0


def storage_option(function: F) -> F:
    return click.option(
        "--storage",
        type=click.Choice(["local", "shared", "ring"]),
        help="On one host, on a NAS or SAN, or as three copies on the ring.  [see `volume storage default`]",
    )(function)
