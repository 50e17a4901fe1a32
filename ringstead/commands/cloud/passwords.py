"""How commands get the password of a pool, a BMC or a storage."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Final

import click

from ringstead.errors import RingsteadError, UsageError

PASSWORD_BYTES_MAX: Final = 4096


def read_password(what: str, file: Path | None, variable: str, option: str) -> str:
    """From a file, the environment, or a person; never from the command line, which others can see."""
    if file is not None:
        try:
            with file.open("rb") as source:
                content = source.read(PASSWORD_BYTES_MAX + 1)
        except OSError as error:
            raise RingsteadError(f"{file}: {error.strerror}") from error
        try:
            password = content.decode().rstrip("\r\n")
        except UnicodeDecodeError:
            raise UsageError(f"{file} is no text") from None
        if not password or len(content) > PASSWORD_BYTES_MAX:
            raise UsageError(f"{file} holds no password")
        return password
    if variable in os.environ:
        return os.environ[variable]
    if not sys.stdin.isatty():
        raise UsageError(f"the {what}: give {option} or ${variable}")
    entered: str = click.prompt(what[0].upper() + what[1:], hide_input=True, err=True)
    return entered
