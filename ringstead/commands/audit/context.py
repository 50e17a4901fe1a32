"""The hook that every command passes: click runs a command's function through its context.

A command that only reads imports nothing but this file and the table of kinds.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

import click
from click.core import ParameterSource

from ringstead.commands.audit.kinds import is_change

_COMMON: Final = frozenset({"as_json", "config", "data"})


def audit_commands() -> None:
    """Record this process's commands that change a cluster, from now on."""
    click.Command.context_class = AuditedContext


class AuditedContext(click.Context):
    def invoke(self, callback: Any, /, *args: Any, **kwargs: Any) -> Any:
        run = partial(super().invoke, callback, *args, **kwargs)
        if callback is not self.command.callback or self.parent is None or self.invoked_subcommand:
            return run()
        command, given = command_name(self), given_parameters(self)
        if is_change(command, given) is False:
            return run()
        from ringstead.commands.audit.recording import run_recorded

        return run_recorded(run, self, command, given)


def command_name(ctx: click.Context) -> str:
    """Such as `user key add`, whichever alias was typed."""
    return f"{command_name(ctx.parent)} {ctx.command.name}".strip() if ctx.parent else ""


def given_parameters(ctx: click.Context) -> dict[str, click.Parameter]:
    """The parameters that the user gave, by name, without those that every command has."""
    return {
        name: parameter
        for parameter in ctx.command.params
        if (name := parameter.name or "") in ctx.params.keys() - _COMMON
        and ctx.get_parameter_source(name) is not ParameterSource.DEFAULT
        and not (isinstance(parameter, click.Argument) and ctx.params[name] in ((), parameter.default))
    }
