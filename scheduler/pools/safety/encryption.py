"""Whether disks are encrypted, and the words that commands and the console use for it. Pure.

Invariant: only a disk of which no copy is known to have plain data is called encrypted. A silent host's last word stands,
since a disk does not become plain by being away.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum

from scheduler.drivers.replication import DiskEncryption


class Encrypted(StrEnum):
    """Whether a disk is encrypted."""

    NO = "no"
    CONVERTING = "converting"
    """New writes are encrypted, and some earlier data is still plain."""
    YES = "yes"
    UNKNOWN = "unknown"
    """No host has reported the disk."""


def encrypted_state(facts: DiskEncryption | None) -> Encrypted:
    if facts is None:
        return Encrypted.NO
    return Encrypted.CONVERTING if facts.has_plain_data else Encrypted.YES


def encryption_text(facts: DiskEncryption | None) -> str:
    """Say whether a disk is encrypted: `no`, `being encrypted (40% done)`, `yes`."""
    if facts is None:
        return "no"
    if facts.has_plain_data:
        return f"being encrypted ({progress_text(facts)})"
    return f"yes, and getting a new key ({progress_text(facts)})" if facts.layers_left else "yes"


def progress_text(facts: DiskEncryption) -> str:
    """Say how far a conversion is. A disk has a layer for each snapshot, and one of its own."""
    if not facts.layers_left:
        return "a copy is still behind, or away"
    done = "waiting" if facts.progress is None else f"{int(facts.progress * 100)}% done"
    return done if facts.layers_left == 1 else f"{facts.layers_left} layers left, the next {done}"


def summary_text(disks: Iterable[tuple[str, str]]) -> str:
    """Say whether a server's disks are encrypted, given each one's name and `encryption_text`."""
    named = list(disks)
    texts = {text for _, text in named}
    if len(texts) <= 1:
        return "".join(texts)
    return "; ".join(f"{name}: {text}" for name, text in named)


def plain_move_notices(names: Iterable[str]) -> tuple[str, ...]:
    """Say that the encrypted disks of these names leave the ring."""
    return tuple(f"disk {name} loses its encryption, because only disks on the ring have it" for name in names)
