"""Options that several database commands have, and passwords."""

from __future__ import annotations

import secrets
import sys
from typing import Any, BinaryIO, Final

import click

from ringstead.commands.cloud.logins import PASSWORD_BYTES_MAX
from ringstead.commands.cloud.options import Decorator, combined, owner_option
from ringstead.commands.cloud.session import pass_session
from ringstead.commands.cloud.when import Duration
from ringstead.commands.sizes import SIZE
from ringstead.errors import RingsteadError, UsageError
from ringstead_common.durations import UNITS_S
from ringstead_common.messages import short

PASSWORD_RANDOM_BYTES: Final = 16


class WholeUnits(Duration):
    """A duration, as a number of days or hours."""

    def __init__(self, unit: str) -> None:
        self._unit = unit

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Parse a duration, and return it in this unit. One with a remainder is refused."""
        duration_s = super().convert(value, param, ctx)
        count, rest_s = divmod(duration_s, UNITS_S[self._unit[0]])
        if rest_s:
            self.fail(f"{value!r} is not a whole number of {self._unit}", param, ctx)
        return count


def _settings(_context: click.Context, _option: click.Parameter, pairs: tuple[str, ...]) -> tuple[str, ...]:
    """Return the values of `--set`, after a check that each has the form NAME=VALUE."""
    for pair in pairs:
        if "=" not in pair:
            raise click.BadParameter(f"write NAME=VALUE, not {short(pair)!r}")
    return pairs


def upkeep_options(*, defaults: bool) -> Decorator:
    """Return the options that `create`, `restore` and `set` share. With `defaults`, their help names the defaults."""

    def option(*names: str, text: str, usual: str = "", **more: Any) -> Decorator:
        if defaults and usual:
            text += f"  [{usual}]"
        return click.option(*names, help=text, **more)

    return combined(
        option(
            "--allow",
            "allowed",
            multiple=True,
            metavar="CIDR|NETWORK",
            text="Only these may connect; may be repeated. '' is nobody.",
            usual="its network",
        ),
        option("--public/--no-public", "is_public", default=None, text="A floating IP. It also needs --allow."),
        option(
            "--max-size",
            "size_bytes_max",
            type=SIZE,
            metavar="SIZE",
            text="A nearly full disk grows up to this size; 0 for not at all.",
            usual="0",
        ),
        option(
            "--retention",
            "retention_days",
            type=WholeUnits("days"),
            text="How far back it can be restored.",
            usual="7d",
        ),
        option(
            "--backup-every",
            "backup_every_hours",
            type=WholeUnits("hours"),
            text="Time between base backups.",
            usual="1d",
        ),
        option(
            "--test-every",
            "test_every_days",
            type=WholeUnits("days"),
            text="Time between test restores, or never.",
            usual="7d",
        ),
        option(
            "--set",
            "settings",
            multiple=True,
            callback=_settings,
            metavar="NAME=VALUE",
            text="One of `database settings`; may be repeated.",
        ),
        option("--configuration", metavar="NAME", text="A configuration group of Trove's API; '' for none."),
    )


def upkeep_fields(allowed: tuple[str, ...], settings: tuple[str, ...], **others: Any) -> dict[str, Any]:
    """Turn a command's options into the fields of a request. Options that were not given are left out."""
    fields = {name: value for name, value in others.items() if value is not None}
    if allowed:
        fields["allowed"] = tuple(each for each in allowed if each)  # '' is nobody
    if settings:
        pairs = [setting.partition("=") for setting in settings]
        fields["settings"] = {name.strip(): value for name, _, value in pairs}
    return fields


instance_argument = click.argument("instance", metavar="NAME")
change_command = combined(
    owner_option, click.option("--wait/--no-wait", default=False, help="Wait until it is done."), pass_session
)
yes_option = click.option("--yes", "-y", is_flag=True, help="Don't ask. It asks only on a terminal.")
password_options = combined(
    click.option("--ask-password", is_flag=True, help="Ask for the password instead of generating one."),
    click.option(
        "--password-file",
        type=click.File("rb"),
        metavar="FILE",
        help="Read the password from this file's first line; - is standard input.",
    ),
)


def confirm(question: str, yes: bool) -> None:
    """Ask before a deletion, and raise RingsteadError for a no. It asks only on a terminal, and not with `--yes`."""
    if yes or not sys.stdin.isatty():
        return
    if not click.confirm(question, err=True):
        raise RingsteadError("nothing was deleted")


def choose_password(ask_password: bool, password_file: BinaryIO | None) -> tuple[str, str]:
    """Ask for a password, read it from a file, or generate it. Raises UsageError.

    Returns the password, and what to show the user: the password again if it was generated, and otherwise nothing.
    """
    if ask_password and password_file:
        raise UsageError("give only one of --ask-password and --password-file")
    if ask_password:
        if not sys.stdin.isatty():
            raise UsageError("--ask-password needs a terminal; `--password-file -` reads standard input")
        return click.prompt("Password", hide_input=True, confirmation_prompt=True, err=True), ""
    if password_file is None:
        generated = secrets.token_hex(PASSWORD_RANDOM_BYTES)  # needs no quoting in a URL or a shell
        return generated, generated
    line = password_file.readline(PASSWORD_BYTES_MAX + 1)
    try:
        password = line.decode("utf-8-sig").rstrip("\r\n")
    except UnicodeDecodeError:
        password = ""
    if not password or len(line) > PASSWORD_BYTES_MAX:
        raise UsageError("the first line of --password-file is no password")
    return password, ""
