"""Writes the entry for one command into the spool of the cluster that the command is about.

Invariants:
- Recording never stops or fails a command. If it fails, the user is told.
- An entry has the exit code but not the error's text, which may quote a secret.
"""

from __future__ import annotations

import os
import pwd
import time
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

import click
from click.core import ParameterSource

from ringstead.commands.audit.arguments import arguments_text
from ringstead.commands.audit.kinds import ON_THIS_NODE
from ringstead.processes.audit_spool import SpoolFile, wake_collectors

_INTERRUPTED: Final = {"status": 499, "message": "The command was interrupted. It may have made its change."}
_NOTHING_TO_DO: Final = ("rebalance grow", 3)
"""A command and exit code that leave no entry. `up` runs it at each start that names a size."""


def run_recorded(
    run: Callable[[], object], ctx: click.Context, command: str, given: Mapping[str, click.Parameter]
) -> object:
    """Run a command and record it. A command may return its exit code."""
    entry = {
        "time_s": time.time(),
        "user": _user(),
        "project": _project(command, ctx.params),
        "client": os.uname().nodename,
        "action": f"ringstead {command}",
        "target": arguments_text(given, ctx.params),
    }
    folder, file, code = None, None, None
    with suppress(OSError):  # tried again at the end: `node init` and `restore` create the folder
        if folder := _run_folder(ctx, command):
            file = SpoolFile(folder, entry | _INTERRUPTED)
    try:
        result = run()
        code = result if isinstance(result, int) else 0
        return result
    except BaseException as error:
        code = _exit_code(error)
        raise
    finally:
        try:
            if folder := folder or _run_folder(ctx, command):
                with closing(file or SpoolFile(folder, entry | _INTERRUPTED)) as file:
                    if (command, code) == _NOTHING_TO_DO:
                        file.path.unlink()
                    else:
                        file.write(entry | _outcome(code))
                        file.sync()
                wake_collectors(folder)
        except OSError as error:
            never_reached = code != 0 and isinstance(error, (FileNotFoundError, PermissionError))
            if not never_reached:  # otherwise the command's own error says it
                place = folder or error.filename
                click.echo(f"warning: this command is not in the audit log: {place}: {error.strerror}", err=True)


def _exit_code(error: BaseException) -> int | None:
    """Return the exit code that an error leads to; None if the command was interrupted."""
    if isinstance(error, (KeyboardInterrupt, click.Abort, BrokenPipeError)):
        return None
    code = (error.code or 0) if isinstance(error, SystemExit) else getattr(error, "exit_code", 1)
    return code if isinstance(code, int) else 1


def _outcome(code: int | None) -> dict[str, object]:
    if code is None:
        return _INTERRUPTED
    return {"status": {0: 200, 2: 400}.get(code, 500), "message": f"Exit code {code}." if code else ""}


def _user() -> str:
    try:
        name = pwd.getpwuid(os.getuid()).pw_name
    except KeyError:
        name = f"uid {os.getuid()}"
    sudo_user = os.environ.get("SUDO_USER")
    return f"{name} (sudo by {sudo_user})" if sudo_user and sudo_user != name else name


def _project(command: str, values: Mapping[str, object]) -> str:
    """The project that the command names, if any."""
    group, name = command.split()[0], str(values.get("name") or "")
    if group == "project" or (group == "user" and ":" in name):
        return name.partition(":")[0]
    return str(values.get("project") or (name if command == "user add" else ""))


def _run_folder(ctx: click.Context, command: str) -> Path | None:
    """The services' `socket_dir`; None if the command is about no cluster on this machine. Raises OSError."""
    if config := _path_option(ctx, "config"):
        return _path_setting(config, "socket_dir", Path("run"))
    if command.startswith(ON_THIS_NODE):
        from ringstead.node.location import SYSTEM_STATE, node_file

        data = _path_setting(node_file(), "state_dir", SYSTEM_STATE)
    else:
        data = _path_option(ctx, "data")
    return data.absolute() / "run" if data and (data / "cluster.key").exists() else None


def _path_option(ctx: click.Context, name: str) -> Path | None:
    """The command's option, or else its group's, as in `rebalance --data DIR start`."""
    if ctx.parent and name in ctx.parent.params and ctx.get_parameter_source(name) is not ParameterSource.COMMANDLINE:
        return _path_option(ctx.parent, name)
    return ctx.params.get(name)


def _path_setting(file: Path, name: str, default: Path) -> Path | None:
    """One setting, without the slow import of the settings' classes. The command itself reports a bad file."""
    from ringstead_common.text import text_of, toml_document

    try:
        return (file.resolve().parent / Path(toml_document(text_of(file.read_bytes())).get(name, default))).resolve()
    except (OSError, ValueError, TypeError):
        return None
