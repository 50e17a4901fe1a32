"""Which bucket a name means to whoever asks, and whether they may do there what they ask for.

Problem: bucket names are one name space for all users, while containers are in accounts, and two accounts may have one of
the same name (Swift makes them). An operation must know the account, and its caller's rights there, before it begins: a body
can be read only once.

Idea: the caller's own account first, where the container's settings are in the cache of the store; only for a bucket that is
not there the registry of names is read, and its owner's container asked. What may be done is `proxy.access`'s decision;
`proxy.access.operations` says what each operation needs.

Invariants:
- The account that `admit` finds is the one that the operation runs in.
- Strangers learn of a name that it is taken, and nothing else: 403, and 404 where nobody has it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from proxy.access.authorization import Action, Refused, Who, authorize
from proxy.access.manifests import TooDeep, check_parts
from proxy.access.operations import NEEDS, OWNERS_ONLY
from proxy.access.operations import shares_by_acl as shares_by_acl
from proxy.access.side_permissions import SideRefused, authorize_sides
from proxy.identity.user_store import UserStore
from proxy.identity.users import User
from proxy.s3.call import Call
from proxy.s3.errors import S3Error
from proxy.s3.grants import owner_of
from proxy.s3.listing import text_parameter
from proxy.store.bucket_names import BucketNames
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.model import NoSuchAccount, NoSuchContainer, ObjectInfo
from proxy.store.store import ObjectStore

ACTIONS: Final[Mapping[str, Action]] = {name: needs.action for name, needs in NEEDS.items() if needs is not OWNERS_ONLY}
"""What an operation does. Those that are not here are MANAGE_BUCKET."""
BYPASS: Final = b"x-amz-bypass-governance-retention"
_SHOWS_NO_NAMES: Final = frozenset(("DeleteObjects", "GetBucketLocation", "GetBucketVersioning", "HeadBucket"))
"""Operations on a bucket that tell nothing of the keys in it, or ask about each key (DeleteObjects)."""


def action_of(operation: str, parameters: Mapping[str, str]) -> Action:
    """What a request does."""
    return NEEDS.get(operation, OWNERS_ONLY).action_for(parameters.get("versionId"))


def prefix_of(call: Call) -> bytes | None:
    """What all keys begin with that an operation on a bucket shows; None where it shows none. Raises InvalidArgument."""
    return None if call.key or call.operation in _SHOWS_NO_NAMES else text_parameter(call.parameters, "prefix")


def also_does(call: Call) -> tuple[Action, ...]:
    """What a request does on the side. Kept for programs that import it."""
    return tuple(side.action_for(call.version) for side in NEEDS[call.operation].sides(call.facts.headers))


def access_denied(refused: Refused) -> S3Error:
    """The error for a refusal. It names a missing side permission, in AWS's words."""
    if isinstance(refused, SideRefused):
        return S3Error(
            "AccessDenied",
            f"The caller is not authorized to perform: s3:{refused.action.value}, which this request needs.",
        )
    return S3Error("AccessDenied", refused.told) if refused.told else S3Error("AccessDenied")


async def check_initial_settings(store: ObjectStore, call: Call) -> None:
    """An IAM user or role needs the rights to the settings that CreateBucket asks for. Raises Refused."""
    await authorize_sides(store, call.who, NEEDS["CreateBucket"], ContainerSettings(call.account, call.bucket))


async def may_bypass(store: ObjectStore, call: Call, key: bytes) -> bool:
    """Whether a request gets around the mode GOVERNANCE: it must ask for that, and its caller have the right."""
    if call.headers.get(BYPASS, b"").lower() != b"true":
        return False
    try:
        await authorize(store, call.who, Action.BYPASS_GOVERNANCE_RETENTION, call.account, call.bucket, key)
    except Refused:
        return False
    return True


class BucketAccess:
    """Finds buckets for those who may use them."""

    def __init__(self, store: ObjectStore, registry: BucketNames) -> None:
        self._store = store
        self._registry = registry

    async def admit(
        self,
        who: Who,
        action: Action,
        bucket: bytes,
        key: bytes = b"",
        prefix: bytes | None = b"",
        version: str | None = None,
    ) -> ContainerSettings:
        """The settings of the bucket, which say whose it is, for somebody who may do this there (to `key` or `prefix`).

        Raises S3's NoSuchBucket and AccessDenied; AccountDeleted; Unavailable.
        """
        user = who.user
        try:
            if user is not None:
                try:
                    return await authorize(self._store, who, action, user.account, bucket, key, prefix, version)
                except (NoSuchContainer, NoSuchAccount):
                    pass
                except Refused as refused:
                    if (user.iam is None and not user.guest) or not refused.missing:  # another project may allow more
                        raise
            owner = await self._registry.owner(bucket)
            if owner is None or (user is not None and owner == user.account):
                raise _no_such_bucket(bucket)
            return await authorize(self._store, who, action, owner, bucket, key, prefix, version)
        except NoSuchContainer:
            raise _no_such_bucket(bucket) from None
        except Refused as refused:
            raise access_denied(refused) from refused

    async def admit_operation(
        self,
        who: Who,
        operation: str,
        bucket: bytes,
        key: bytes,
        prefix: bytes | None = b"",
        version: str | None = None,
    ) -> ContainerSettings:
        """Authorize an operation's action and its side permissions, like `admit`."""
        needs = NEEDS[operation]
        settings = await self.admit(who, needs.action_for(version), bucket, key, prefix, version)
        if needs.also or needs.from_body:
            try:
                await authorize_sides(self._store, who, needs, settings, key, version)
            except Refused as refused:
                raise access_denied(refused) from refused
        return settings

    async def check_owner(self, expected: bytes | None, user: User, account: str) -> None:
        """Check that a bucket of this account has the owner that a header expects (None: any). Raises AccessDenied.

        The owner is a project. Each of its users sees his own id as the owner's, so any of these ids is right, whoever asks.
        """
        if expected is None:
            return
        name = expected.decode("latin-1")
        project = account.removeprefix("AUTH_")
        if name in (owner_of(user, account)[0], account, project) or name in await UserStore(self._store).ids(project):
            return
        raise S3Error("AccessDenied", "The bucket's owner is not the one that the request expects.")


def _no_such_bucket(bucket: bytes) -> S3Error:
    return S3Error("NoSuchBucket", fields=(("BucketName", bucket.decode()),))


async def check_segments(store: ObjectStore, call: Call, account: str, info: ObjectInfo) -> None:
    """Check that the caller may read all that an object of `account` is made of. Raises AccessDenied."""
    try:
        await check_parts(store, call.who, account, info)
    except (Refused, TooDeep) as error:
        raise S3Error("AccessDenied") from error
