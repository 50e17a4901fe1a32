"""The two datagrams that hosts exchange, and their signatures. Pure.

No message has a time in it. Hosts of neighbouring versions exchange them, so a new field needs a default.

A datagram is a magic, an HMAC of the rest, and a compressed message. A node with a list of nodes appends its own signature,
the signature's length and a mark. Release 0.4 ignores what follows the compressed message.
"""

from __future__ import annotations

import hashlib
import hmac
import zlib
from collections.abc import Mapping
from dataclasses import dataclass
from enum import IntEnum
from typing import Final, Protocol

from cattrs.errors import BaseValidationError

from scheduler.libvirt.wire import pack, unpack

_MAGIC: Final = b"RSL1"
_HEAD_BYTES: Final = len(_MAGIC) + hashlib.sha256().digest_size
_SIGNED_MARK: Final = b"\xff\xff"
"""No compressed message ends so: its last two bytes are a sum modulo 65,521."""
_SIGNED_PURPOSE: Final = b"ringstead lease datagram\x00"


class Signer(Protocol):
    """Signs datagrams with a host's own key, and knows whose signatures count. No method raises."""

    problem: str
    """Why it cannot work; empty if it can."""

    def refresh(self) -> None:
        """Take in changes of the own key and of the trusted ones."""

    def sign(self, data: bytes) -> bytes:
        """Return a signature of less than 256 bytes; empty if the host signs nothing."""

    def admits(self, data: bytes, signature: bytes) -> bool:
        """Tell whether data with this signature count. It is empty if they have none."""


class Fitness(IntEnum):
    """How well a host is suited to a lease. The lowest is the best."""

    READY = 0
    DRAINING = 1
    FAILING = 2
    """It lacks a device or a program, or its set-up has failed."""
    UNABLE = 3
    """It can take no lease now."""


@dataclass(frozen=True, slots=True)
class Ask:
    """One round of a host's requests. It releases each lease of its session that it does not name."""

    host: str
    session: int
    """Random for each run of the agent."""
    round: int
    token: int
    """From a recent vote of the recipient. Without it, the message may be a replay."""
    serial: int
    """The serial of the host's plan."""
    wanted: Mapping[str, int]
    """The version of each router and load balancer in that plan, by id."""
    ending: frozenset[str] = frozenset()
    """Leases that it neither renews nor releases yet."""
    fitness: Fitness = Fitness.UNABLE
    failing: frozenset[str] = frozenset()
    is_settled: bool = False
    """See `Voters.is_settled`."""


@dataclass(frozen=True, slots=True)
class Vote:
    """The answer to the Ask with that session and round."""

    host: str
    session: int
    round: int
    token: int
    serial: int
    granted: frozenset[str] | None = None
    """None if the host does not vote: it has just booted, or the token was old, or it does not know the asker."""
    outdated: frozenset[str] = frozenset()
    """Wanted leases that its newer plan has changed or deleted."""
    agreed: int | None = None
    """The digest of the voters in its plan, once none of its leases and promises is older than they are."""
    groups: tuple[frozenset[str], ...] = ()
    """See `Voters.groups`. Only an asker that is not settled gets them."""
    is_informed: bool = False
    """Whether a new host may rely on these groups."""
    is_removed: bool = False
    """Whether the asker is no voter in this host's plan. If that plan is newer, all of the asker's leases are outdated."""


def digest(data: bytes) -> int:
    """Return a digest of 56 bits, which is short enough to send many."""
    return int.from_bytes(hashlib.blake2b(data, digest_size=7).digest())


def seal(message: Ask | Vote, key: bytes, signer: Signer | None = None) -> bytes:
    """Return the datagram for a message."""
    body = zlib.compress((b"A" if isinstance(message, Ask) else b"V") + pack(message), 1)
    if signer is not None and (signature := signer.sign(_signed_data(body, key))):
        body += signature + bytes([len(signature)]) + _SIGNED_MARK
    return _head(body, key) + body


def unseal(datagram: bytes, key: bytes, signer: Signer | None = None) -> Ask | Vote | None:
    """Return the message in a datagram, or None unless a host with this key made it and this version understands it.

    The cheap HMAC is checked first, and then the host's signature. Nothing is parsed before both.
    """
    body = datagram[_HEAD_BYTES:]
    if not key or not hmac.compare_digest(datagram[:_HEAD_BYTES], _head(body, key)):
        return None
    body, signature = _split_signature(body)
    if signer is not None and not signer.admits(_signed_data(body, key), signature):
        return None
    try:
        plain = zlib.decompress(body)
        message: Ask | Vote = unpack(plain[1:], {b"A": Ask, b"V": Vote}[plain[:1]])
    except (zlib.error, KeyError, ValueError, BaseValidationError):
        return None
    return message


def _split_signature(body: bytes) -> tuple[bytes, bytes]:
    """Return the compressed message and the host's signature, which is empty if there is none."""
    end = len(body) - len(_SIGNED_MARK) - 1
    if end < 0 or not body.endswith(_SIGNED_MARK):
        return body, b""
    start = max(end - body[end], 0)
    return body[:start], body[start:end]


def _signed_data(body: bytes, key: bytes) -> bytes:
    """Return what a host signs. With the key in it, a message about routers is none about the cluster's address."""
    return _SIGNED_PURPOSE + key + body


def _head(body: bytes, key: bytes) -> bytes:
    return _MAGIC + hmac.digest(key, _MAGIC + body, hashlib.sha256)
