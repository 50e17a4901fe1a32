"""S3's access control lists as values: who was granted what, as a bucket's or an object's metadata have it.

A grant names a user by id, a project, or one of two groups: everybody, and every user. The owner's full control is not
among them: it can't be taken away.

Invariant: pure; what is not understood grants nothing.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import Final, NamedTuple

from proxy.store.model import Metadata

ACL: Final = "sys:acl"
"""Where metadata have the grants."""
OBJECT_OWNER: Final = "sys:owner"
"""Where an object's metadata have the id and the name of an owner from outside of the bucket's project."""
CREATOR: Final = "sys:creator"
"""Where a container's metadata have the id and the name of the S3 user who made it."""
EVERYBODY: Final = "*"
USERS: Final = "+"
"""The groups: with and without those who did not sign their request."""
READ, WRITE, READ_ACP, WRITE_ACP, FULL_CONTROL = "READ", "WRITE", "READ_ACP", "WRITE_ACP", "FULL_CONTROL"
PERMISSIONS: Final = (READ, WRITE, READ_ACP, WRITE_ACP, FULL_CONTROL)
GRANTS_MAX: Final = 100


class Grant(NamedTuple):
    """One permission for one grantee."""

    grantee: str
    """A user's id, a project, or a group."""
    permission: str


Grants = tuple[Grant, ...]
WITHOUT_OWNER: Final = Grant("", "-")
"""In a list that was set without the owner's full control: it is shown so. What the owner may do does not depend on it."""


def pack_grants(grants: Iterable[Grant]) -> str:
    return ",".join(f"{permission} {grantee}" for grantee, permission in dict.fromkeys(grants))


@lru_cache(maxsize=1_000)
def unpack_grants(text: str) -> Grants:
    found = (item.partition(" ") for item in text.split(",") if item)
    return tuple(Grant(grantee, permission) for permission, _, grantee in found)


def grants_of(metadata: Metadata) -> Grants:
    """All grants of an object: also the full control of its owner, if that is not the bucket's."""
    grants = unpack_grants(metadata.get(ACL, ""))
    owner = metadata.get(OBJECT_OWNER)
    return (Grant(owner.partition(" ")[0], FULL_CONTROL), *grants) if owner else grants


def without_groups(grants: Grants) -> Grants:
    """The grants that are left where public ACLs are ignored."""
    return tuple(grant for grant in grants if grant.grantee not in (EVERYBODY, USERS))


def grants_to(grants: Grants, names: Iterable[str], permission: str) -> bool:
    """Whether somebody who goes by these names has a permission."""
    return any(grant.grantee in names and grant.permission in (permission, FULL_CONTROL) for grant in grants)
