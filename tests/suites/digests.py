"""Digests of what each suite depends on, in the working tree or in a commit.

A file counts by its git blob id, so a commit's digests need no checkout. Manual pages count only where a suite names them.
"""

from __future__ import annotations

import hashlib
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from tests.suites.definitions import Definitions, Size, Suite, SuitesError, pattern_of

Tree = Mapping[str, str]
"""The blob id of each file."""


@dataclass(frozen=True)
class Digests:
    """The state of one suite's files."""

    usual: str
    """Covers the suite's tests and its `covers`."""
    full: str
    """Covers those and its `exercises`."""

    def at(self, size: Size) -> str:
        return self.full if size is Size.FULL else self.usual


def working_files() -> list[str]:
    """The files that git tracks or would add, without links."""
    listed = _git("ls-files", "-z", "--cached", "--others", "--exclude-standard")
    return sorted({name for name in listed if Path(name).is_file() and not Path(name).is_symlink()})


def working_tree() -> Tree:
    tree = {}
    for name in working_files():
        with suppress(FileNotFoundError):  # Another run in this checkout may have removed a temporary file.
            tree[name] = _blob_id(Path(name).read_bytes())
    return tree


def tree_of(commit: str) -> Tree:
    entries = (entry.split(maxsplit=3) for entry in _git("ls-tree", "-rz", commit))
    return {name: blob for mode, _, blob, name in entries if mode.startswith("100")}


def head_commit() -> str:
    """Return the abbreviated id of the last commit."""
    return _git("log", "-z", "--max-count=1", "--no-show-signature", "--abbrev=12", "--format=%h")[0]


def commits_since(commit: str) -> int | None:
    """Count the commits of HEAD that this commit lacks. Return None if the clone does not have it, as after a rebase."""
    command = ["git", "rev-list", "--count", "--end-of-options", f"{commit}..HEAD", "--"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return None if done.returncode else int(done.stdout)


def digests_of(definitions: Definitions, suite: Suite, tree: Tree) -> Digests:
    tests = {file for file in _files_in(suite.tests, tree) if definitions.owner_of(file) is suite}
    usual = tests | _files_in(suite.covers, tree)
    full = usual | _files_in(suite.exercises, tree)
    return Digests(usual=_digest(usual, tree), full=_digest(full, tree))


def digests(definitions: Definitions, tree: Tree) -> dict[str, Digests]:
    return {name: digests_of(definitions, suite, tree) for name, suite in definitions.suites.items()}


def _files_in(paths: Sequence[str], tree: Tree) -> set[str]:
    found = filter(pattern_of(*paths).match, tree)
    return {file for file in found if file in paths or not file.endswith(".md")}


def _digest(files: set[str], tree: Tree) -> str:
    listing = "".join(f"{tree[file]} {file}\0" for file in sorted(files))
    return hashlib.sha256(listing.encode()).hexdigest()[:16]


def _blob_id(content: bytes) -> str:
    return hashlib.sha1(b"blob %d\0%b" % (len(content), content), usedforsecurity=False).hexdigest()


def _git(*words: str) -> list[str]:
    done = subprocess.run(["git", *words], capture_output=True, text=True, check=False)
    if done.returncode:
        raise SuitesError(f"the suites need a clone with its history: git {words[0]}: {done.stderr.strip()}")
    return done.stdout.split("\0")[:-1]
