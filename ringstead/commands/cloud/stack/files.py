"""Reads a template with all that it refers to. The controller opens no file and fetches no URL."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

from ringstead.errors import UsageError
from ringstead_common.text import text_of
from scheduler.records.applications.stack_source import StackSource
from scheduler.stacks.hot.limits import FILES_MAX, MIB, SOURCE_BYTES_MAX
from scheduler.stacks.hot.references import environment_files, template_files


def read_source(template: Path, environments: Sequence[Path], parameters: Sequence[str]) -> StackSource:
    """Read a template, its environments and every file that they refer to. Raises UsageError.

    Files are named relative to the template's folder, so the working directory changes nothing in a stack.
    """
    if not all("=" in each for each in parameters):
        raise UsageError("write each parameter as NAME=VALUE, such as --parameter flavor=small")
    files = _Files(template.parent)
    keys = tuple(files.key_of(each) for each in environments)
    waiting = template_files(files.read(template.name), template.name)
    for key in keys:
        waiting += environment_files(files.read(key), key)
    parsed = {template.name}
    for reference in waiting:  # it grows as nested templates are parsed
        try:
            text = files.read(reference.key)
        except UsageError as error:
            raise UsageError(f"{reference.where}: {error}") from None
        if reference.is_template and reference.key not in parsed:
            parsed.add(reference.key)
            waiting += template_files(text, reference.key)
    used = {key: files.read(key) for key in (*keys, *(each.key for each in waiting))}
    given = {}
    for parameter in parameters:
        name, _, value = parameter.partition("=")
        given[name.strip()] = value
    return StackSource(files.read(template.name), template.name, used, keys, given)


class _Files:
    """The files of one stack. Each is read once, and together they keep within a stack's limits."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._left_bytes = SOURCE_BYTES_MAX
        self._texts: dict[str, str] = {}

    def key_of(self, path: Path) -> str:
        """Return a file's name in the stack: its path relative to the template's folder."""
        return os.path.relpath(path.parent.resolve() / path.name, self._folder.resolve())

    def read(self, key: str) -> str:
        """Return the text of the file with this name in the stack. Raises UsageError."""
        if key in self._texts:
            return self._texts[key]
        if "://" in key.removeprefix("file://"):
            raise UsageError("a stack fetches no URL; download the file, and refer to it by its path")
        path = self._folder / key.removeprefix("file://")
        try:
            with path.open("rb") as file:
                content = file.read(self._left_bytes + 1)
            self._left_bytes -= len(content)
            if self._left_bytes < 0 or len(self._texts) > FILES_MAX:
                raise UsageError(f"a stack can have {FILES_MAX:,} files with {SOURCE_BYTES_MAX // MIB} MiB in all")
            # A script with Windows line endings does not run, and other line endings must not replace a server.
            self._texts[key] = text_of(content).replace("\r\n", "\n")
        except (OSError, ValueError) as error:
            raise UsageError(f"can't read {str(path)!r}: {getattr(error, 'strerror', error)}") from None
        return self._texts[key]
