"""How commands get the login of a pool, a BMC or a storage: its password, and which certificates to trust."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Final

import click

from ringstead.errors import RingsteadError, UsageError

PASSWORD_BYTES_MAX: Final = 4096
FILE: Final = click.Path(path_type=Path, exists=True, dir_okay=False)


def read_password(what: str, file: Path | None, variable: str, option: str) -> str:
    """Read a password from `file`, the environment or a prompt; never from the command line, which others can see."""
    from ringstead_common.text import plain_utf8

    if file is not None:
        try:
            with file.open("rb") as source:
                content = source.read(PASSWORD_BYTES_MAX + 1)
        except OSError as error:
            raise RingsteadError(f"{file}: {error.strerror}") from error
        try:
            password = plain_utf8(content).decode().rstrip("\r\n")
        except UnicodeDecodeError:
            raise UsageError(f"{file} is not a text file") from None
        if not password or len(content) > PASSWORD_BYTES_MAX:
            raise UsageError(f"{file} holds no password")
        return password
    if variable in os.environ:
        return os.environ[variable]
    if not sys.stdin.isatty():
        raise UsageError(f"the {what}: give {option} or ${variable}")
    entered: str = click.prompt(what[0].upper() + what[1:], hide_input=True, err=True)
    return entered


def verify_setting(pins: tuple[str, ...], ca_file: Path | None, insecure: bool, system_ca: bool = False) -> str | None:
    """Return the certificate options as the service takes them, or None without any. Raises UsageError for several."""
    given = sum((bool(pins), ca_file is not None, insecure))
    if given > 1:
        raise UsageError("give only one of --fingerprint, --ca-file and --insecure")
    if given and system_ca:
        raise UsageError("give only one of --fingerprint, --ca-file, --system-ca and --insecure")
    if pins:
        return f"pin:{','.join(pins)}"
    if ca_file is not None:
        return f"ca:{ca_file.absolute()}"
    if insecure:
        return "off"
    return "system" if system_ca else None
