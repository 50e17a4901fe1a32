"""Digests of what each suite depends on, in the working tree or in a commit.

A file counts by its git blob id, so a commit's digests need no checkout. Manual pages count only where a suite names them.
The test files of a suite that has only a full size don't count: renaming a helper in them would demand a run of hours.
"""

from __future__ import annotations

import hashlib
import subprocess
from collections.abc import Mapping
from pathlib import Path

from tests.suites.definitions import Definitions, Size, Suite, SuitesError, contains

Tree = Mapping[str, str]
"""The blob id of each file."""


def working_files() -> list[str]:
    """The files that git tracks or would add, without links."""
    listed = _git("ls-files", "-z", "--cached", "--others", "--exclude-standard")
    return sorted({name for name in listed if Path(name).is_file() and not Path(name).is_symlink()})


def working_tree() -> Tree:
    return {name: _blob_id(Path(name).read_bytes()) for name in working_files()}


def tree_of(commit: str) -> Tree:
    entries = (entry.split(maxsplit=3) for entry in _git("ls-tree", "-rz", commit))
    return {name: blob for mode, _, blob, name in entries if mode.startswith("100")}


def digest(definitions: Definitions, suite: Suite, tree: Tree) -> str:
    def counts(file: str) -> bool:
        if file.endswith(".md"):
            return file in suite.covers
        if any(contains(path, file) for path in suite.covers):
            return True
        is_claimed = suite.smallest_size is Size.USUAL and any(contains(path, file) for path in suite.tests)
        return is_claimed and definitions.owner_of(file) is suite

    listing = "".join(f"{blob} {file}\0" for file, blob in sorted(tree.items()) if counts(file))
    return hashlib.sha256(listing.encode()).hexdigest()[:16]


def digests(definitions: Definitions, tree: Tree) -> dict[str, str]:
    return {name: digest(definitions, suite, tree) for name, suite in definitions.suites.items()}


def _blob_id(content: bytes) -> str:
    return hashlib.sha1(b"blob %d\0%b" % (len(content), content), usedforsecurity=False).hexdigest()


def _git(*words: str) -> list[str]:
    done = subprocess.run(["git", *words], capture_output=True, text=True, check=False)
    if done.returncode:
        raise SuitesError(f"the suites need a clone with its history: git {words[0]}: {done.stderr.strip()}")
    return done.stdout.split("\0")[:-1]
