"""Buckets: list, create, describe, delete, and their listings.

A bucket is a container of the caller's account; what S3 adds is the one name space (`BucketNames`), the rules for new
names, and the location, which is kept as metadata and has no effect.

Creating a bucket that the caller has already succeeds and changes nothing, as in us-east-1. Deleting one drops its
multipart uploads in progress, as AWS does. Creating one deletes nothing: an upload belongs to one creation of
its bucket. See `proxy.s3.objects.upload_store`.

Source: API_CreateBucket, API_DeleteBucket, API_HeadBucket, API_ListBuckets, API_GetBucketLocation.
"""

from __future__ import annotations

from contextlib import suppress

import trio

from proxy.audit.requests import Unchanged
from proxy.http.message import HeaderList, Response
from proxy.s3.acls import ACL_HEADERS, Acls
from proxy.s3.buckets.listed_metadata import listed_metadata
from proxy.s3.buckets.versioning import check_devices
from proxy.s3.call import Call
from proxy.s3.dates import iso_date
from proxy.s3.errors import S3Error, invalid_argument
from proxy.s3.grants import owner_of
from proxy.s3.listing import (
    count_parameter,
    decode_token,
    encode_token,
    listing_headers,
    owner_element,
    parse_list_v1,
    parse_list_v2,
    render_list_v1,
    render_list_v2,
    text_parameter,
)
from proxy.s3.objects.upload_store import UploadStore
from proxy.s3.request.headers import TAGGING
from proxy.s3.request.imports import IMPORT, import_state
from proxy.s3.request.names import check_new_bucket
from proxy.s3.request.tags import pack_bucket_tags, tags_in
from proxy.s3.settings import BUCKET_TAG_COUNT_MAX, LIST_BUCKETS_MAX, XML_BODY_BYTES_MAX, S3Settings
from proxy.s3.xml import CONTENT_TYPE, MalformedDocument, document, element, escape, local_name
from proxy.store.bucket_names import BucketNames
from proxy.store.bucket_settings.grants import ACL, CREATOR, pack_grants
from proxy.store.bucket_settings.object_lock import OBJECT_LOCK, BucketLock, pack_bucket_lock
from proxy.store.bucket_settings.settings import (
    ENABLED,
    OBJECT_WRITER,
    OWNER_ENFORCED,
    OWNER_PREFERRED,
    OWNERSHIP,
    VERSIONING,
    ContainerSettings,
)
from proxy.store.model import (
    ListedContainer,
    ListQuery,
    NoSuchAccount,
    NoSuchContainer,
    ObjectListing,
    StoreError,
    Unavailable,
)
from proxy.store.names import CONTAINER, container_key
from proxy.store.store import ObjectStore
from storage_node.timestamp import microseconds

LOCATION = "sys:location"
DROP_UPLOADS_S_MAX = 5.0
"""How long a deletion drops uploads before it answers. A client that times out repeats it, and gets NoSuchBucket."""
_LOCATION_CHARS_MAX = 64
_LOCATION_CHARS = frozenset("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_")


class Buckets:
    def __init__(self, store: ObjectStore, registry: BucketNames, uploads: UploadStore, settings: S3Settings) -> None:
        self._store = store
        self._registry = registry
        self._uploads = uploads
        self._settings = settings
        self._acls = Acls(store)

    async def list_buckets(self, call: Call) -> Response:
        """ListBuckets: the containers of the caller's account that the access key may use, paged if asked for."""
        parameters = call.parameters
        limit = count_parameter(parameters, "max-buckets", LIST_BUCKETS_MAX)
        token = parameters.get("continuation-token")
        prefix = text_parameter(parameters, "prefix")
        query = ListQuery(prefix=prefix, marker=decode_token(token) if token else b"", limit=limit)
        region = parameters.get("bucket-region")
        try:
            if call.user.limits is not None and call.user.limits.buckets:
                items, truncated = await self._list_some(call.account, call.user.limits.buckets, query)
            else:
                listing = await self._store.list_containers(call.account, query)
                items = [item for item in listing.items if isinstance(item, ListedContainer)]
                truncated = listing.truncated
        except NoSuchAccount:
            items, truncated = [], False
        if region and region != self._settings.region:
            items, truncated = [], False
        rows = "".join(
            f"<Bucket><Name>{escape(item.name.decode())}</Name>"
            f"<CreationDate>{iso_date(microseconds(item.timestamp))}</CreationDate>"
            f"<BucketRegion>{self._settings.region}</BucketRegion></Bucket>"
            for item in items
        )
        content = f"{owner_element(call.user.id, call.user.display_name)}<Buckets>{rows}</Buckets>"
        if truncated:
            content += element("ContinuationToken", encode_token(items[-1].name))
        if prefix:
            content += element("Prefix", prefix.decode())
        headers = [CONTENT_TYPE]
        if IMPORT in call.headers:
            headers.append((IMPORT, ",".join((await self._store.policies.stored()).classes).encode()))
        return Response(200, headers, document("ListAllMyBucketsResult", content))

    async def _list_some(
        self, account: str, names: tuple[bytes, ...], query: ListQuery
    ) -> tuple[list[ListedContainer], bool]:
        """A page of those of these containers that there are, and whether more follow."""
        found: list[ListedContainer] = []
        for name in sorted(set(names)):
            if name.startswith(query.prefix) and name > query.marker:
                listing = await self._store.list_containers(account, ListQuery(prefix=name, limit=1))
                found += [item for item in listing.items if isinstance(item, ListedContainer) and item.name == name]
        return found[: query.limit], 0 < query.limit < len(found)

    async def create_bucket(self, call: Call) -> Response:
        check_new_bucket(call.bucket)
        metadata = _metadata_of_headers(call) | await self._metadata_of_document(call)
        if not ACL_HEADERS.isdisjoint(call.headers):
            settings = ContainerSettings(call.account, ownership=metadata.get(OWNERSHIP, ""))
            granted = await self._acls.requested(call.user, settings, call.headers)
            metadata |= {ACL: pack_grants(granted)} if granted else {}
        headers: HeaderList = [(b"location", b"/" + call.bucket)]
        owner = await self._registry.claim(call.bucket, call.account)
        try:
            info = await self._store.head_container(call.account, call.bucket, totals=False)
        except (NoSuchContainer, NoSuchAccount):
            if owner != call.account:
                raise S3Error("BucketAlreadyExists", fields=(("BucketName", call.bucket_text),)) from None
            if VERSIONING in metadata:
                check_devices(self._store)
            known = await self._store.certain_catalog(CONTAINER, container_key(call.account, call.bucket))
            metadata[CREATOR] = f"{call.user.id} {call.user.display_name}"
            await self._store.create_container(call.account, call.bucket, metadata)
            await self._registry.claim(call.bucket, call.account)  # a deletion may have released it meanwhile
            if VERSIONING in metadata and known is not None:
                # Some proxy may still know the bucket that was here before.
                await self._store.catalogs.recall(call.account, call.bucket, self._settings.settle_s)
        else:
            # The caller's own already, by S3 or, whoever has claimed the name, by Swift.
            differs = any(
                metadata[item] != info.metadata.get(item) for item in metadata.keys() & {ACL, OWNERSHIP, TAGGING}
            )
            if differs or (OBJECT_LOCK in metadata and OBJECT_LOCK not in info.metadata):
                raise S3Error("BucketAlreadyOwnedByYou", fields=(("BucketName", call.bucket_text),))
            if VERSIONING in metadata:
                # The first attempt may have ended before its recall did.
                await self._store.catalogs.recall(call.account, call.bucket, self._settings.settle_s)
            return Unchanged(200, headers)
        return Response(200, headers)

    async def _metadata_of_document(self, call: Call) -> dict[str, str]:
        """The location (but for this cluster's region) and the tags in the body."""
        if call.body.length == 0:
            return {}
        try:
            root = await call.document("CreateBucketConfiguration", XML_BODY_BYTES_MAX)
        except S3Error as error:
            if error.code == "MissingRequestBodyError":
                return {}
            raise
        metadata: dict[str, str] = {}
        for child in root:
            name = local_name(child)
            if name == "LocationConstraint":
                location = child.text or ""
                if len(location) > _LOCATION_CHARS_MAX or not _LOCATION_CHARS.issuperset(location):
                    raise S3Error("InvalidLocationConstraint", fields=(("LocationConstraint", location),))
                if location and location != self._settings.region:
                    metadata[LOCATION] = location
            elif name == "Tags":
                try:
                    tags = tags_in(child, BUCKET_TAG_COUNT_MAX)
                except MalformedDocument as error:
                    raise S3Error("MalformedXML") from error
                if tags:
                    metadata[TAGGING] = pack_bucket_tags(tags)
            else:
                raise S3Error("NotImplemented", f"{name} in CreateBucketConfiguration is not implemented.")
        return metadata

    async def head_bucket(self, call: Call) -> Response:
        info = await self._store.head_container(call.account, call.bucket, totals=False)
        region = info.metadata.get(LOCATION) or self._settings.region
        headers: HeaderList = [(b"x-amz-bucket-region", region.encode()), (b"x-amz-access-point-alias", b"false")]
        if IMPORT in call.headers:
            headers.append((IMPORT, import_state(info.metadata).encode()))
        return Response(200, headers)

    async def delete_bucket(self, call: Call) -> Response:
        await self.delete(call.account, call.bucket)
        return Response(204)

    async def delete(self, account: str, bucket: bytes) -> None:
        """Delete an empty bucket with its unfinished uploads, and free its name. Raises StoreError."""
        await self._store.delete_container(account, bucket)
        deadline = trio.current_time() + DROP_UPLOADS_S_MAX

        async def in_time() -> None:
            await trio.lowlevel.checkpoint()
            if trio.current_time() > deadline:
                raise Unavailable("the bucket has too many unfinished uploads for one request")

        with suppress(StoreError):  # the aborter does the rest
            await self._uploads.drop_all(account, bucket, in_time)
        await self._registry.release_deleted(bucket, account)

    async def get_location(self, call: Call) -> Response:
        """GetBucketLocation: empty for us-east-1."""
        info = await self._store.head_container(call.account, call.bucket, totals=False)
        region = info.metadata.get(LOCATION) or self._settings.region
        return Response(
            200, [CONTENT_TYPE], document("LocationConstraint", "" if region == "us-east-1" else escape(region))
        )

    async def list_v1(self, call: Call) -> Response:
        """The S3 operation ListObjects."""
        request = parse_list_v1(call.parameters)
        listing = await self._page(call, request.query)
        return Response(
            200, listing_headers(listing.container), render_list_v1(call.bucket, request, listing, _owner(call))
        )

    async def list_v2(self, call: Call) -> Response:
        """The S3 operation ListObjectsV2."""
        request = parse_list_v2(call.parameters)
        listing = await self._page(call, request.query)
        details = await listed_metadata(self._store, call, listing.items)
        return Response(
            200,
            listing_headers(listing.container),
            render_list_v2(call.bucket, request, listing, _owner(call), details),
        )

    async def _page(self, call: Call, query: ListQuery) -> ObjectListing:
        """An import needs to know what is stored here; everybody else also sees what the bucket's source has."""
        lister = self._store.containers if IMPORT in call.headers else self._store.reads
        return await lister.list_objects(call.account, call.bucket, query)


def _owner(call: Call) -> str:
    return owner_element(*owner_of(call.user, call.account, call.settings.creator))


def _metadata_of_headers(call: Call) -> dict[str, str]:
    """What the headers of CreateBucket say. Raises NotImplemented for all but a private bucket with one owner."""
    metadata = {}
    if call.headers.get(b"x-amz-bucket-object-lock-enabled", b"").lower() == b"true":
        metadata = {VERSIONING: ENABLED, OBJECT_LOCK: pack_bucket_lock(BucketLock())}
    ownership = call.headers.get(b"x-amz-object-ownership")
    if ownership is None:
        return metadata
    name = ownership.decode("latin-1")
    if name not in (OWNER_ENFORCED, OWNER_PREFERRED, OBJECT_WRITER):
        raise invalid_argument("x-amz-object-ownership", name)
    return metadata | {OWNERSHIP: name}
