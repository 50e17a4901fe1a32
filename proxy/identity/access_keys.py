"""An access key as a value: its note, state and expiry, and what requests signed with it may do at most.

Problem: a user gives keys to programs. A backup needs one bucket, a web server only reads. In a rolling upgrade proxies of
the previous version serve the same users, and that version believes that every key in a record may do all that its user may.

Idea: a key can be restricted to reading, to buckets, and to names that begin with a prefix. Restrictions only take rights
away; `proxy.access.authorization` applies them. In a user's record the keys that the previous version may believe stand in
`keys`, as ever; those that are restricted, disabled or expire stand in `limited_keys`, where it does not look.

Rejected: an object for each restricted key. Removing a user or disabling a key would then take several writes.

Invariants:
- To a version that cannot enforce a key's restriction the key is unknown. This one, too, ignores a limited key with a field
  that it does not know.
- Nothing secret is in these values.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Any

from ringstead_common.control_characters import C0, has_control

NOTE_BYTES_MAX = 256
BUCKETS_MAX = 100
PREFIXES_MAX = 100
_BUCKET = re.compile(r"[^/\x00-\x1f\x7f]{1,256}")
_PREFIX_BYTES_MAX = 1024
_LIMITED_FIELDS = frozenset(
    (
        "access_key",
        "secret",
        "note",
        "created_us",
        "disabled",
        "expires_us",
        "read_only",
        "buckets",
        "prefixes",
        "project",
        "policy",
    )
)


@dataclass(frozen=True, slots=True)
class KeyLimits:
    """What requests signed with a key may do at most. Raises ValueError for what can't be a bucket or prefix."""

    read_only: bool = False
    buckets: tuple[bytes, ...] = ()
    """Names of the only buckets; none: all that the user may use."""
    prefixes: tuple[bytes, ...] = ()
    """Names of objects begin with one of these; none: all names."""

    def __post_init__(self) -> None:
        if len(self.buckets) > BUCKETS_MAX or len(self.prefixes) > PREFIXES_MAX:
            raise ValueError(f"a key has at most {BUCKETS_MAX} buckets and {PREFIXES_MAX} prefixes")
        for bucket in self.buckets:
            if not _BUCKET.fullmatch(bucket.decode()):
                raise ValueError(f"{bucket.decode()!r} is not a bucket name (use a prefix for part of a bucket)")
        for prefix in self.prefixes:
            if not 0 < len(prefix) <= _PREFIX_BYTES_MAX or b"\x00" in prefix:
                raise ValueError(f"a prefix has 1 to {_PREFIX_BYTES_MAX} bytes, and no NUL")


@dataclass(frozen=True, slots=True)
class AccessKey:
    """What is known of an access key beside its secret. Raises ValueError for a note that can't be."""

    access_key: str
    note: str = ""
    created_us: int = 0
    """Microseconds since 1970; 0 for keys of versions that did not store it."""
    disabled: bool = False
    expires_us: int = 0
    """Microseconds since 1970; 0: never."""
    limits: KeyLimits | None = None
    """None: all that the user may do."""
    project: str = ""
    """The project that it acts in; empty: its user's home project."""
    policy: str = ""
    """A policy document that must allow each request, too. Only for IAM users, and only in data format 3."""

    def __post_init__(self) -> None:
        if len(self.note.encode()) > NOTE_BYTES_MAX or has_control(self.note, C0):
            raise ValueError(f"a note has at most {NOTE_BYTES_MAX} bytes, and no control characters")

    @property
    def plain(self) -> bool:
        """Whether the key may always do all that its user may."""
        return self.limits is None and not (self.disabled or self.expires_us or self.project or self.policy)

    def works(self, now_us: float) -> bool:
        """Whether the key lets anybody in."""
        return not self.disabled and not self.has_expired(now_us)

    def has_expired(self, now_us: float) -> bool:
        return 0 < self.expires_us <= now_us


def encode_key(key: AccessKey, secret: bytes) -> dict[str, Any]:
    """A key as a user's record has it, in `keys` where it is plain, else in `limited_keys`."""
    stored = {"access_key": key.access_key, "secret": secret.hex(), "note": key.note, "created_us": key.created_us}
    if key.plain:
        return stored
    limits = key.limits or KeyLimits()
    if key.project:
        stored["project"] = key.project
    if key.policy:
        stored["policy"] = key.policy
    return stored | {
        "disabled": key.disabled,
        "expires_us": key.expires_us,
        "read_only": limits.read_only,
        "buckets": [bucket.decode() for bucket in limits.buckets],
        "prefixes": [prefix.decode() for prefix in limits.prefixes],
    }


def decode_plain(stored: Any) -> tuple[AccessKey, bytes]:
    """One of `keys` with its encrypted secret. Raises ValueError, KeyError, TypeError."""
    key = AccessKey(str(stored["access_key"]), str(stored.get("note", "")), int(stored.get("created_us", 0)))
    return key, bytes.fromhex(stored["secret"])


def decode_limited(stored: Any) -> tuple[AccessKey, bytes] | None:
    """One of `limited_keys`; None where a later version has restricted it in a way that this one can't enforce.

    Raises ValueError, KeyError, TypeError.
    """
    if not _LIMITED_FIELDS.issuperset(stored):
        return None
    limits = KeyLimits(
        stored["read_only"] is not False,
        tuple(bucket.encode() for bucket in stored["buckets"]),
        tuple(prefix.encode() for prefix in stored["prefixes"]),
    )
    key = AccessKey(
        str(stored["access_key"]),
        str(stored["note"]),
        int(stored["created_us"]),
        stored["disabled"] is not False,
        int(stored["expires_us"]),
        None if limits == KeyLimits() else limits,
        str(stored.get("project", "")),
        str(stored.get("policy", "")),
    )
    return key, bytes.fromhex(stored["secret"])
