"""Access control lists in S3's words: read from headers and documents, and shown.

What a bucket grants by a Swift ACL (`proxy.s3.grants`) is shown as well. Whoever sets the list that is shown changes
nothing; a list without those grants takes the Swift ACL away.

The owner's full control is always there. A list that leaves it out is accepted, and shown with it.

Source: "Access control list (ACL) overview" in the Amazon S3 User Guide; API_PutObjectAcl in the API Reference.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple
from xml.etree.ElementTree import Element

from proxy.access.operations import X_ACL
from proxy.identity.user_store import UserStore
from proxy.identity.users import User
from proxy.s3.errors import S3Error, invalid_argument
from proxy.s3.grants import GROUPS, LOG_DELIVERY, ShownGrant, owner_of
from proxy.s3.xml import child_text, children, local_name
from proxy.store.bucket_settings.grants import (
    ACL,
    EVERYBODY,
    FULL_CONTROL,
    GRANTS_MAX,
    OBJECT_OWNER,
    PERMISSIONS,
    READ,
    READ_ACP,
    USERS,
    WITHOUT_OWNER,
    WRITE,
    WRITE_ACP,
    Grant,
    Grants,
    pack_grants,
)
from proxy.store.bucket_settings.settings import OWNER_ENFORCED, OWNER_PREFERRED, ContainerSettings
from proxy.store.store import ObjectStore

GRANT_HEADERS: Final = {
    b"x-amz-grant-read": READ,
    b"x-amz-grant-write": WRITE,
    b"x-amz-grant-read-acp": READ_ACP,
    b"x-amz-grant-write-acp": WRITE_ACP,
    b"x-amz-grant-full-control": FULL_CONTROL,
}
ACL_HEADERS: Final = frozenset((X_ACL, *GRANT_HEADERS))
_TO_OWNER: Final = "bucket-owner-full-control"
_CANNED: Final[Mapping[str, Grants]] = {
    "private": (),
    "public-read": (Grant(EVERYBODY, READ),),
    "public-read-write": (Grant(EVERYBODY, READ), Grant(EVERYBODY, WRITE)),
    "authenticated-read": (Grant(USERS, READ),),
    "aws-exec-read": (),
    "log-delivery-write": (Grant(LOG_DELIVERY, WRITE), Grant(LOG_DELIVERY, READ_ACP)),
    "bucket-owner-read": (),
    _TO_OWNER: (),
}
"""The bucket's project may do everything with its objects anyway."""
_FOR_BUCKET_OWNER: Final = {b"bucket-owner-read": READ, _TO_OWNER.encode(): FULL_CONTROL}
"""What these show in the list of an object that is somebody else's."""
_GROUP_NAMES: Final = {f"{GROUPS}AllUsers": EVERYBODY, f"{GROUPS}AuthenticatedUsers": USERS, LOG_DELIVERY: LOG_DELIVERY}
_XSI_TYPE: Final = "{http://www.w3.org/2001/XMLSchema-instance}type"


class _WrittenGrant(NamedTuple):
    """A grant as the request spells it. `kind` says what `value` is: id, uri or emailaddress."""

    kind: str
    value: str
    permission: str


def canned_grants(value: bytes) -> Grants:
    """The grants beside the owner's that a canned ACL stands for. Raises InvalidArgument."""
    name = value.decode("latin-1")
    if name not in _CANNED:
        raise invalid_argument("x-amz-acl", name)
    return _CANNED[name]


class Acls:
    """Reads and shows lists. Who grantees are is looked up in the store."""

    def __init__(self, store: ObjectStore) -> None:
        self._users = UserStore(store)

    async def of_object(
        self, user: User, settings: ContainerSettings, headers: Mapping[bytes, bytes]
    ) -> dict[str, str]:
        """What a new object's metadata say of its owner and list. Raises as `requested`."""
        given_away = settings.ownership == OWNER_PREFERRED and headers.get(X_ACL, b"").decode("latin-1") == _TO_OWNER
        is_theirs = user.account != settings.account and bool(user.project)
        is_theirs = is_theirs and not (settings.ownership == OWNER_ENFORCED or given_away)
        metadata = {OBJECT_OWNER: f"{user.id} {user.display_name}"} if is_theirs else {}
        if not ACL_HEADERS.isdisjoint(headers):
            granted = await self.requested(user, settings, headers, owner=user.id if is_theirs else "")
            if granted:
                metadata[ACL] = pack_grants(granted)
        return metadata

    async def requested(
        self,
        user: User,
        settings: ContainerSettings,
        headers: Mapping[bytes, bytes],
        document: Element | None = None,
        owner: str = "",
    ) -> Grants:
        """The grants that a request asks for, without the full control of the owner (an id; "": the bucket's).

        Raises InvalidArgument, MalformedACLError, AccessControlListNotSupported, AccessDenied (public access is blocked).
        """
        canned = headers.get(X_ACL)
        given = [(permission, headers[name]) for name, permission in GRANT_HEADERS.items() if name in headers]
        if canned is not None and given:
            raise S3Error("InvalidRequest", "Specifying both Canned ACLs and Header Grants is not allowed")
        if canned is not None:
            found = canned_grants(canned)
            if canned in _FOR_BUCKET_OWNER and owner and settings.creator:
                found = (Grant(settings.creator.partition(" ")[0], _FOR_BUCKET_OWNER[canned]),)
        elif given:
            found = await self._looked_up(
                [grant for permission, value in given for grant in _listed(permission, value)]
            )
        elif document is not None:
            found = await self._looked_up(written_grants(document))
        else:
            raise S3Error("MissingSecurityHeader", "Your request was missing a required header")
        full = Grant(owner or owner_of(user, settings.account, settings.creator)[0], FULL_CONTROL)
        if canned is None and full not in found:
            found = (*found, WITHOUT_OWNER)
        found = tuple(dict.fromkeys(grant for grant in found if grant != full))
        if len(found) > GRANTS_MAX:
            raise _too_many()
        excludes_owner = canned == b"private" and user.account != settings.account
        if settings.ownership == OWNER_ENFORCED and (excludes_owner or any(grant != WITHOUT_OWNER for grant in found)):
            raise S3Error("AccessControlListNotSupported")
        if settings.blocks_public_acls and any(grant.grantee in (EVERYBODY, USERS) for grant in found):
            raise S3Error("AccessDenied", "The bucket's public access block (BlockPublicAcls) forbids a public ACL.")
        return found

    async def shown(self, grants: Sequence[Grant]) -> list[ShownGrant]:
        """Grants with the names of their grantees."""
        names = await self._users.names_by_id() if any(len(grant.grantee) > 1 for grant in grants) else {}
        found = []
        for grantee, permission in grants:
            group = next((uri for uri, name in _GROUP_NAMES.items() if name == grantee), "")
            record = await self._users.find(names[grantee]) if grantee in names else None
            shown = record.user.display_name if record is not None else "" if group else grantee
            found.append(ShownGrant(group or grantee, permission, shown))
        return found

    async def _looked_up(self, written: Sequence[_WrittenGrant]) -> Grants:
        """The grants, each once. They are counted first, because finding a grantee lists all users."""
        distinct = dict.fromkeys(written)
        if len(distinct) > GRANTS_MAX + 1:  # the owner's full control does not count
            raise _too_many()
        grantees = {name: await self._grantee(*name) for name in dict.fromkeys(one[:2] for one in distinct)}
        return tuple(Grant(grantees[one[:2]], one.permission) for one in distinct)

    async def _grantee(self, kind: str, value: str) -> str:
        """Whom a request means. Raises InvalidArgument, UnresolvableGrantByEmailAddress."""
        if kind == "uri":
            if value not in _GROUP_NAMES:
                raise invalid_argument("Group", value, "Invalid group uri")
            return _GROUP_NAMES[value]
        if kind == "id":
            if value in await self._users.names_by_id() or await self._users.has_project(value):
                return value
            raise invalid_argument("CanonicalUser/ID", value, "Invalid id")
        if kind == "emailaddress":
            for record in await self._users.all():
                if value and record.user.email == value:
                    return record.user.id
            raise S3Error("UnresolvableGrantByEmailAddress")
        raise invalid_argument("x-amz-grant", kind, "A grantee is given by id, uri or emailAddress")


def _listed(permission: str, value: bytes) -> list[_WrittenGrant]:
    """The grants of a header: `id="…", uri="…", emailAddress="…"`."""
    found = []
    for item in value.decode("latin-1").split(","):
        kind, _, quoted = item.strip().partition("=")
        found.append(_WrittenGrant(kind.lower(), quoted.strip().strip('"'), permission))
    return found


def written_grants(document: Element) -> list[_WrittenGrant]:
    """The grants of an AccessControlPolicy. Raises MalformedACLError."""
    lists = list(children(document, "AccessControlList"))
    if len(lists) != 1 or local_name(document) != "AccessControlPolicy":
        raise S3Error("MalformedACLError")
    found = []
    for grant in children(lists[0], "Grant"):
        grantee = next(children(grant, "Grantee"), None)
        permission = (child_text(grant, "Permission") or "").strip()
        if grantee is None or permission not in PERMISSIONS:
            raise S3Error("MalformedACLError")
        for element, kind in (("ID", "id"), ("URI", "uri"), ("EmailAddress", "emailaddress")):
            if (value := child_text(grantee, element)) is not None:
                found.append(_WrittenGrant(kind, value.strip(), permission))
                break
        else:
            raise S3Error("MalformedACLError")
    return found


def _too_many() -> S3Error:
    return S3Error("MalformedACLError", f"An ACL has at most {GRANTS_MAX} grants.")
