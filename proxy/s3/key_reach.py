"""Warnings for an access key that is limited to buckets which its user can't reach.

A limit only takes rights away, so such a key is refused everywhere. S3's own check is asked whether the key could list, read
or write. The result is only a warning: the bucket or the grant may come later, and a policy may allow other requests than
those that are tried.

Invariant: only administrators are told whether another project has the bucket.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import product
from typing import Final

from proxy.access.authorization import Action, RequestFacts, Who
from proxy.identity.identity import Identity
from proxy.identity.project_buckets import projects_with_bucket
from proxy.identity.users import IdentityError, User
from proxy.s3.access import BucketAccess
from proxy.s3.errors import S3Error
from proxy.store.bucket_names import BucketNames
from proxy.store.model import StoreError
from proxy.store.store import ObjectStore

_TRIED: Final = (Action.LIST_BUCKET, Action.GET_OBJECT, Action.PUT_OBJECT)
_PREFIXES_TRIED_MAX: Final = 3


async def key_warnings(identity: Identity, access_key: str, *, for_admin: bool) -> list[str]:
    """One for each bucket that the key can't use. Failures are ignored: the caller still has to show the secret."""
    store, warnings = identity.store, []
    with suppress(IdentityError, StoreError):
        user, _ = await identity.by_access_key(access_key)
        for bucket in dict.fromkeys(user.limits.buckets if user.limits else ()):
            if not await _reaches(store, user, bucket):
                owners = await projects_with_bucket(store, bucket) if for_admin else None
                warnings.append(f"This key can't use the bucket {bucket.decode()!r}. {_advice(user, owners)}")
    return warnings


async def _reaches(store: ObjectStore, user: User, bucket: bytes) -> bool:
    assert user.limits is not None
    access = BucketAccess(store, BucketNames(store, store.now_us))
    for prefix, action in product(user.limits.prefixes[:_PREFIXES_TRIED_MAX] or (b"",), _TRIED):
        who = Who(user, facts=RequestFacts("", True, {}, {"prefix": prefix.decode()}))
        with suppress(S3Error):
            await access.admit(who, action, bucket, b"" if action is Action.LIST_BUCKET else prefix or b"a", prefix)
            return True
    return False


def _advice(user: User, owners: list[str] | None) -> str:
    """`owners` are the projects that have the bucket; None if the caller may not know them."""
    partly = "Grants for single folders or addresses were not checked."
    if owners is None:
        return f"Create it in project {user.project}, or ask its owner for access. {partly}"
    if not owners:
        return f"It does not exist yet. Check the name, or create it in project {user.project}."
    if user.project in owners:
        return f"The role or policies of {user.full_name} don't allow it. {partly}"
    return (
        f"The bucket is in project {owners[0]}, and the key is for project {user.project}. "
        f"Use a user of project {owners[0]}, or grant access in the bucket's policy. {partly}"
    )
