"""The storage that operators have added, and how hosts come to agree on it. Pure.

Problem: a host must know its storage when it starts, without a controller, and hosts join late or miss changes.

Idea: every host keeps every definition and lists them in its report. The controller copies the newest version of each to
the hosts that lack it. A removal is a last version that is kept for ever. Secrets travel only in those copies.

Rejected: the controller's database as the source. It can go back in time, and would bring removed storage back.

Invariant: no version follows a removal. Storage that is added again gets a new definition, and keeps its SR uuid.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace

from scheduler.drivers.storage import StorageSpec


@dataclass(frozen=True)
class Definition:
    """One version of the settings of one storage."""

    id: str
    spec: StorageSpec
    sr: str = ""
    """The uuid that is written on the storage itself."""
    revision: int = 0
    nonce: str = ""
    """Orders two versions of one revision, which hosts that were apart can have."""
    removed: bool = False

    @property
    def rank(self) -> tuple[bool, int, str]:
        """Higher for a newer version."""
        return self.removed, self.revision, self.nonce

    def revised(self, spec: StorageSpec, nonce: str) -> Definition:
        """Return the next version, with these settings."""
        return replace(self, spec=spec, revision=self.revision + 1, nonce=nonce)

    def without_secret(self) -> Definition:
        return replace(self, spec=replace(self.spec, secret=""))

    def is_for(self, host_name: str) -> bool:
        return not self.removed and (not self.spec.hosts or host_name in self.spec.hosts)


def newest(definitions: Iterable[Definition]) -> dict[str, Definition]:
    """The newest definition of each id."""
    return {each.id: each for each in sorted(definitions, key=lambda each: each.rank)}


def lacking(kept: Iterable[Definition], offered: Iterable[Definition]) -> list[Definition]:
    """The offered versions that are newer than those kept."""
    known = newest(kept)
    return [each for each in newest(offered).values() if each.id not in known or known[each.id].rank < each.rank]


def in_use(definitions: Iterable[Definition]) -> dict[str, Definition]:
    """Return the newest definition of each SR that is not removed.

    If hosts that were apart have added one storage twice, all choose the same.
    """
    return {each.sr: each for _, each in sorted(newest(definitions).items()) if not each.removed}


def removed_srs(definitions: Iterable[Definition]) -> set[str]:
    """The SRs that were removed and not added again."""
    versions = list(definitions)
    return {each.sr for each in versions} - in_use(versions).keys()
