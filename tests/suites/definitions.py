"""The suites' file, whose opening comment explains each key."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import cache
from pathlib import Path

SUITES_FILE = Path(".ci/suites.toml")


class SuitesError(Exception):
    """The caller's fault: a wrong name or file, or a checkout without its history."""


class Size(StrEnum):
    USUAL = "usual"
    FULL = "full"


@dataclass(frozen=True)
class Suite:
    name: str
    full_seconds: int
    seconds: int | None = None
    tests: Sequence[str] = ()
    commands: Sequence[str] = ()
    covers: Sequence[str] = ()
    exercises: Sequence[str] = ()
    """Paths only: `read_definitions` replaces each part by its paths."""
    setup: Sequence[str] = ()
    full_setup: Sequence[str] = ()
    full: str = ""
    core: bool = False
    as_user: bool = False
    uses_commit: bool = False

    @property
    def smallest_size(self) -> Size:
        return Size.FULL if self.seconds is None else Size.USUAL

    def seconds_at(self, size: Size) -> int:
        return self.full_seconds if size is Size.FULL or self.seconds is None else self.seconds

    def setup_at(self, size: Size) -> tuple[str, ...]:
        return (*self.setup, *(self.full_setup if size is Size.FULL else ()))


@dataclass(frozen=True)
class Budget:
    """The table `ci`."""

    limit_seconds: int
    install_seconds: int
    test_seconds: int
    other_seconds: int


@dataclass(frozen=True)
class Definitions:
    release: str
    budget: Budget
    suites: dict[str, Suite]

    def owner_of(self, file: str) -> Suite | None:
        """The suite whose `tests` name a file most specifically."""
        claims = [(path, suite) for suite in self.suites.values() for path in suite.tests if contains(path, file)]
        return max(claims, key=lambda claim: (claim[0].count("/"), "*" not in claim[0]))[1] if claims else None

    def named(self, names: Iterable[str]) -> list[Suite]:
        try:
            return [self.suites[name] for name in dict.fromkeys(names)]
        except KeyError as error:
            raise SuitesError(f"there is no suite {error}; `make plan` lists them") from None


def contains(path: str, file: str) -> bool:
    """Whether a path of the suites' file is the file or a folder above it. `*` stands for a part of one name."""
    return pattern_of(path).match(file) is not None


@cache
def pattern_of(*paths: str) -> re.Pattern[str]:
    """Compile a pattern that matches the files which any of these paths contains."""
    choices = [re.escape(path).replace(r"\*", "[^/]*") for path in paths]
    return re.compile(f"({'|'.join(choices)})(/|$)")


def is_test_file(file: str) -> bool:
    return re.search(r"(^|/)test_[^/]*\.py$", file) is not None


def read_definitions(path: Path = SUITES_FILE) -> Definitions:
    try:
        table = tomllib.loads(path.read_text())
        parts: dict[str, Sequence[str]] = {}
        for name, entries in table.get("parts", {}).items():
            parts[name] = _paths_of(entries, parts)
        suites = {}
        for name, keys in table["suites"].items():
            suite = Suite(name, **keys)
            suites[name] = replace(suite, exercises=_paths_of(suite.exercises, parts))
        return Definitions(table["release"], Budget(**table["ci"]), suites)
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise SuitesError(f"{path} is not valid: {error}") from None


def _paths_of(entries: Iterable[str], parts: Mapping[str, Sequence[str]]) -> list[str]:
    """Replace each `@name` by the paths of that part."""
    paths: list[str] = []
    for entry in entries:
        if not entry.startswith("@"):
            paths.append(entry)
        elif entry[1:] in parts:
            paths += parts[entry[1:]]
        else:
            raise ValueError(f"define the part {entry} under [parts], above its first use")
    return paths


def with_seconds(text: str, name: str, size: Size, seconds: int) -> str:
    """The text of the suites' file with another stated time. Comments and layout stay."""
    key = "seconds" if size is Size.USUAL else "full_seconds"
    before = rf"(^\[suites\.{re.escape(name)}\].*\n(?:(?!\[).*\n)*?{key} = )\d+"
    return re.sub(before, rf"\g<1>{seconds}", text, flags=re.MULTILINE)
