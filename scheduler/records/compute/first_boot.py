"""Key pairs, and what each server is told at its first boot.

User data often holds secrets, so it is not in the server's record, which every listing returns.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from old_imports import renamed_in


@dataclass(frozen=True, slots=True)
class KeyPairRecord:
    """SSH public keys with a name, as text for `keys.public_keys`. The fingerprint is the first key's."""

    id: str
    name: str
    project: str
    public_key: str
    fingerprint: str
    created_s: float
    certificate: str = ""
    """In PEM form, for a key pair of the type x509; `public_key` is its key."""
    creator: str = ""
    metadata: Mapping[str, str] = field(default_factory=dict, hash=False)


@dataclass(frozen=True, slots=True)
class FirstBootRecord:
    """What a server's config drive is made from; `id` is the server's. Keys are copies, so a key pair can be deleted."""

    id: str
    instance_id: str
    hostname: str
    key_pairs: tuple[str, ...] = ()
    public_keys: tuple[str, ...] = ()
    user_data: bytes = field(default=b"", repr=False)
    certificates: tuple[str, ...] = ()
    sealed_password: str = field(default="", repr=False)
    sent_user_data: bytes | None = field(default=None, repr=False)
    """As the client sent it, if that was corrected for the guest. Clients compare it with what they read back."""


__getattr__ = renamed_in(__name__)
