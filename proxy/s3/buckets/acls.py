"""GetBucketAcl, PutBucketAcl, GetObjectAcl and PutObjectAcl.

Source: these operations in the Amazon S3 API Reference.
"""

from __future__ import annotations

from proxy.http.conditions import entity_tags
from proxy.http.message import Response
from proxy.s3.acls import ACL_HEADERS, Acls
from proxy.s3.buckets.changes import change_settings
from proxy.s3.call import Call, Operation
from proxy.s3.grants import GROUPS, ShownGrant, grants, owner_of
from proxy.s3.listing import owner_element
from proxy.s3.settings import XML_BODY_BYTES_MAX
from proxy.s3.xml import CONTENT_TYPE, document
from proxy.store.bucket_settings.grants import (
    ACL,
    EVERYBODY,
    OBJECT_OWNER,
    USERS,
    WITHOUT_OWNER,
    Grant,
    Grants,
    pack_grants,
    unpack_grants,
)
from proxy.store.bucket_settings.settings import READ_ACL, WRITE_ACL
from proxy.store.model import Metadata, PreconditionFailed
from proxy.store.store import ObjectStore

_GROUPS = {f"{GROUPS}AllUsers": EVERYBODY, f"{GROUPS}AuthenticatedUsers": USERS}


class AclOperations:
    def __init__(self, store: ObjectStore) -> None:
        self._store = store
        self._acls = Acls(store)

    def operations(self) -> dict[str, Operation]:
        return {
            "GetBucketAcl": self.get_bucket_acl,
            "GetObjectAcl": self.get_object_acl,
            "PutBucketAcl": self.put_bucket_acl,
            "PutObjectAcl": self.put_object_acl,
        }

    async def get_bucket_acl(self, call: Call) -> Response:
        """The owner's full control, and what is granted to others, by Swift's ACL too."""
        info = await self._store.head_container(call.account, call.bucket)
        return await self._answer(call, info.metadata, grants(info.metadata))

    async def get_object_acl(self, call: Call) -> Response:
        """The S3 operation GetObjectAcl."""
        info = await self._store.head_object(call.account, call.bucket, call.key, version=call.version)
        return await self._answer(call, info.metadata, await self._readers(call))

    async def put_bucket_acl(self, call: Call) -> Response:
        """Replaces the list. Swift's ACL stays if the new list has all that it grants."""
        info = await self._store.containers.confirmed_container(call.account, call.bucket)
        wanted, swift = await self._requested(call), _as_grants(grants(info.metadata))
        kept = swift <= set(wanted)
        changes = {ACL: pack_grants(_to_store(call, wanted, swift, info.metadata) if kept else wanted)}
        if not kept:
            changes |= {READ_ACL: "", WRITE_ACL: ""}
        await change_settings(self._store, call, changes)
        return Response(200)

    async def put_object_acl(self, call: Call) -> Response:
        """Replaces the list. What the container's Swift ACL grants, it grants beside that.

        If-Match is an extension: with it, an import opens its own copy and no later write of a client.
        """
        info = await self._store.head_object(call.account, call.bucket, call.key, version=call.version)
        match = call.headers.get(b"if-match")
        if match is not None and {"*", info.etag}.isdisjoint(entity_tags(match) or ()):
            raise PreconditionFailed("the object has another ETag", "If-Match")
        owner = info.metadata.get(OBJECT_OWNER, "").partition(" ")[0]
        wanted, swift = await self._requested(call, owner), _as_grants(await self._readers(call))
        if swift <= set(wanted):
            wanted = _to_store(call, wanted, swift, info.metadata)
        metadata = {name: value for name, value in info.metadata.items() if name != ACL}
        if wanted:
            metadata[ACL] = pack_grants(wanted)
        # Also if nothing seems to change: the read may have seen a failed attempt that one replica has.
        await self._store.update_object(
            call.account,
            call.bucket,
            call.key,
            metadata,
            None,
            info.version or None,
            only=ACL,
            if_timestamp=info.timestamp if match else 0,
        )
        return Response(200)

    async def _requested(self, call: Call, owner: str = "") -> Grants:
        body = None
        if ACL_HEADERS.isdisjoint(call.headers):
            body = await call.document("AccessControlPolicy", XML_BODY_BYTES_MAX)
        return await self._acls.requested(call.user, call.settings, call.headers, body, owner)

    async def _readers(self, call: Call) -> list[ShownGrant]:
        info = await self._store.head_container(call.account, call.bucket)
        return [grant for grant in grants(info.metadata) if grant.permission == "READ"]

    async def _answer(self, call: Call, metadata: Metadata, swift: list[ShownGrant]) -> Response:
        owner = owner_of(call.user, call.account, call.settings.creator)
        if stored := metadata.get(OBJECT_OWNER):
            id_, _, name = stored.partition(" ")
            owner = id_, name
        stored_grants = unpack_grants(metadata.get(ACL, ""))
        own = await self._acls.shown([grant for grant in stored_grants if grant != WITHOUT_OWNER])
        seen = {(grant.grantee, grant.permission) for grant in own}
        others = [grant for grant in swift if (grant.grantee, grant.permission) not in seen]
        if WITHOUT_OWNER not in stored_grants:
            own.append(ShownGrant(*owner[:1], "FULL_CONTROL", owner[1]))
        own.sort(key=lambda grant: not grant.grantee.startswith(GROUPS))  # s3-tests want groups first
        rows = "".join(grant.render() for grant in (*own, *others))
        content = f"{owner_element(*owner)}<AccessControlList>{rows}</AccessControlList>"
        return Response(200, [CONTENT_TYPE], document("AccessControlPolicy", content))


def _as_grants(shown: list[ShownGrant]) -> set[Grant]:
    return {Grant(_GROUPS.get(grant.grantee, grant.grantee), grant.permission) for grant in shown}


def _to_store(call: Call, wanted: Grants, swift: set[Grant], metadata: Metadata) -> Grants:
    """The wanted grants, without those that only repeat how the Swift ACL is shown.

    Clients read a list, change it and send it back as the body. Storing what it shows of the Swift ACL would turn
    `.r:example.com` into a grant to everybody. Headers are never such a copy, so all that they name is stored.
    """
    if not ACL_HEADERS.isdisjoint(call.headers):
        return wanted
    only_shown = swift.difference(unpack_grants(metadata.get(ACL, "")))
    return tuple(grant for grant in wanted if grant not in only_shown)
