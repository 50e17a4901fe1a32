"""A crash at a chosen system call that changes a file of an agent's storage."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from unittest import mock


class Crash(BaseException):
    """The agents' processes are gone."""


@contextmanager
def crashing(root: Path, left: list[int]) -> Iterator[None]:
    """After `left[0]` changes below `root/sr-*`, each further one raises Crash."""

    def guarded(name: str, real: Callable[..., object], first: object, *rest: object, **options: object) -> object:
        if isinstance(first, int) or str(first).startswith(f"{root}/sr-"):
            left[0] -= 1
            if left[0] == -1 and name == "pwrite":
                real(first, rest[0][: len(rest[0]) // 2], rest[1])
            if left[0] < 0:
                raise Crash
        return real(first, *rest, **options)

    with ExitStack() as stack:
        for name in ("rename", "replace", "unlink", "fsync", "pwrite"):
            stack.enter_context(mock.patch.object(os, name, partial(guarded, name, getattr(os, name))))
        yield
