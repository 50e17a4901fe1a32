"""Who may do what in a whole account: Swift's account ACL, which holds for S3 requests too.

    X-Account-Access-Control: {"admin": ["art:bob"], "read-write": ["lab"], "read-only": ["AUTH_press"]}

Each of the three levels is a set of actions, so that `proxy.access.authorization` decides for both dialects. Grantees are
written as in a container's ACL.

Rejected: `*:*`, `*:NAME` and referrers as grantees. Swift ignores them here too, and S3's public access block, which is set
for each bucket, could not hold them back.

Invariants: pure; a damaged ACL grants nothing; no level creates or deletes the account, or sets its quota.

Source: Swift's middleware tempauth.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from enum import StrEnum
from functools import lru_cache
from typing import Final

from proxy.access.actions import LISTS, READS, WRITES, Action
from proxy.access.container_acl import own_names, project_names
from proxy.identity.users import User

ACCOUNT_ACL_BYTES_MAX: Final = 8192
"""As much as Swift takes in one header."""


class Level(StrEnum):
    """What an account's ACL can give, the strongest first."""

    ADMIN = "admin"
    READ_WRITE = "read-write"
    READ_ONLY = "read-only"


_READING: Final = (
    READS
    | LISTS
    | {Action.LIST_ALL_MY_BUCKETS, Action.GET_BUCKET_CORS, Action.GET_BUCKET_VERSIONING, Action.GET_BUCKET_WEBSITE}
)
_CHANGING_CONTAINERS: Final = frozenset(
    (
        Action.CREATE_BUCKET,
        Action.DELETE_BUCKET,
        Action.DELETE_BUCKET_WEBSITE,
        Action.MANAGE_BUCKET,
        Action.PUT_BUCKET_CORS,
        Action.PUT_BUCKET_VERSIONING,
        Action.PUT_BUCKET_WEBSITE,
    )
)
ACTIONS_OF: Final[Mapping[Level, frozenset[Action]]] = {
    Level.ADMIN: frozenset(Action) - {Action.ADMINISTER_ACCOUNT},
    Level.READ_WRITE: _READING | WRITES | _CHANGING_CONTAINERS,
    Level.READ_ONLY: _READING,
}
"""The lower two have those of a bucket's settings that Swift shows as a container's unprivileged headers."""


def clean_account_acl(text: str) -> str:
    """An ACL as it is stored and shown; "" for one without keys. Raises ValueError, in Swift's words."""
    if len(text) > ACCOUNT_ACL_BYTES_MAX:
        raise ValueError(f"It has more than {ACCOUNT_ACL_BYTES_MAX} bytes")
    acl = _parsed(text)
    cleaned = json.dumps(acl, separators=(",", ":"), sort_keys=True) if acl else ""
    if len(cleaned) > ACCOUNT_ACL_BYTES_MAX:
        raise ValueError(f"It has more than {ACCOUNT_ACL_BYTES_MAX} bytes")
    return cleaned


def _parsed(text: str) -> dict[str, list[str]]:
    try:
        acl = json.loads(text or "{}")
    except (ValueError, RecursionError):
        acl = None
    if not isinstance(acl, dict):
        raise ValueError(f"Syntax error in input ({text!r})")
    for key in acl:
        if key not in ACTIONS_OF:
            raise ValueError(f"Key {json.dumps(key)} not recognized")
    for level in Level:
        grantees = acl.get(level, [])
        if not isinstance(grantees, list):
            raise ValueError(f'Value for key "{level}" must be a list')
        if not all(isinstance(grantee, str) for grantee in grantees):
            raise ValueError(f'Elements of "{level}" list must be strings')
    return acl


@lru_cache(256)
def grantees_of(text: str) -> Mapping[Level, frozenset[str]]:
    """Whom a stored ACL names at each level."""
    try:
        acl = _parsed(text)
    except ValueError:
        acl = {}
    return {level: frozenset(acl.get(level, ())) for level in Level}


def level_of(text: str, user: User | None, account: str) -> Level | None:
    """The strongest level that an account's ACL gives to a user.

    A grant to the account's own project does not reach its IAM users and roles: their policies must pass it on.
    """
    if not text or user is None:
        return None
    names = own_names(user)
    if user.iam is None or user.account != account:
        names += project_names(user)
    return next((level for level, named in grantees_of(text).items() if not named.isdisjoint(names)), None)
