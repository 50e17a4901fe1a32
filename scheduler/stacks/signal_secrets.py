"""The secret at the end of a signal URL.

Problem: a URL must outlive rotations of the cluster key, so no key may derive it. But anybody can send a signal, and a
wrong one must not cost the database anything.

Idea: the secret is random, and only the resource's sealed attributes have it. It ends in a tag by the key that was present
when it was made. The tag is checked first, without the database, and also tells how old the URL is. It admits nobody.

Before data format 5 the secret is derived from the resource's id and the first key, because release 0.4 expects that.
"""

from __future__ import annotations

import hmac
from collections.abc import Callable
from typing import Final

from scheduler.records.key_marks import present_mark
from scheduler.records.secrets import PoolSecrets

_RANDOM_BYTES: Final = 16
_TAG_CHARS: Final = 8


def derived_secret(secrets: PoolSecrets, resource_id: str) -> str:
    """Return the secret that a resource gets before data format 5."""
    return secrets.first_digest(f"signal {resource_id}")


def random_secret(secrets: PoolSecrets, resource_id: str, random_bytes: Callable[[int], bytes]) -> str:
    """Return a new secret for a resource's URL."""
    random = random_bytes(_RANDOM_BYTES).hex()
    return random + secrets.digest(_tagged_text(resource_id, random))[:_TAG_CHARS]


def is_plausible(secrets: PoolSecrets, resource_id: str, secret: str) -> bool:
    """Tell whether one of the cluster's keys has made this secret for the resource. It may not be the resource's own."""
    if not secret.isascii():
        return False
    digests = secrets.known_digests(_tagged_text(resource_id, secret[:-_TAG_CHARS]))
    if any(hmac.compare_digest(secret[-_TAG_CHARS:], each[:_TAG_CHARS]) for each in digests):
        return True
    return hmac.compare_digest(secret, derived_secret(secrets, resource_id))


def is_earlier(secrets: PoolSecrets, resource_id: str, secret: str) -> bool:
    """Tell whether a resource's secret was made before the present key."""
    if not present_mark(secrets.keys()):
        return False
    digest = secrets.digest(_tagged_text(resource_id, secret[:-_TAG_CHARS]))
    return secret[-_TAG_CHARS:] != digest[:_TAG_CHARS]


def _tagged_text(resource_id: str, random: str) -> str:
    return f"tag of signal {resource_id} {random}"
