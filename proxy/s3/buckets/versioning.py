"""GetBucketVersioning, PutBucketVersioning and ListObjectVersions.

Versions can be kept once every device of the cluster can find them: a proxy of an earlier release would overwrite what it
does not know. PutBucketVersioning returns when every proxy follows the new state, also if it is repeated.

Source: API_PutBucketVersioning and API_ListObjectVersions of the Amazon S3 API Reference.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final
from xml.etree.ElementTree import Element

from proxy.http.message import Response
from proxy.s3.buckets.changes import change_settings
from proxy.s3.buckets.listed_metadata import listed_metadata
from proxy.s3.buckets.shapes import Shape, read
from proxy.s3.call import Call, Operation
from proxy.s3.dates import iso_date
from proxy.s3.errors import S3Error
from proxy.s3.grants import owner_of
from proxy.s3.listing import (
    ListRequest,
    document_head,
    listing_headers,
    owner_element,
    parse_list_versions,
    render_list_versions,
    with_details,
)
from proxy.s3.request.imports import IMPORT
from proxy.s3.request.minio_extensions import refusal
from proxy.s3.settings import XML_BODY_BYTES_MAX
from proxy.s3.xml import CONTENT_TYPE, document, element, long_document
from proxy.store.bucket_settings.object_lock import OBJECT_LOCK
from proxy.store.bucket_settings.settings import ARCHIVE, ENABLED, SOURCE, SUSPENDED, VERSIONING, versioning_of
from proxy.store.listings.version_listing import ListedVersion, VersionListing, list_versions
from proxy.store.model import ListedPrefix
from proxy.store.policies.policy import STANDARD
from proxy.store.store import ObjectStore
from storage_node.timestamp import microseconds
from storage_node.wire.codec import ROUTES
from storage_node.wire.operations import GetNewest

_ROOT: Final = "VersioningConfiguration"
_MFA_DELETE: Final = "sys:mfa-delete"
"""`Disabled` if the last configuration said so. It is only shown again."""
_SHAPE: Final[Shape] = {
    "Status?": str,
    "MfaDelete?": str,
    "MFADelete?": str,  # as MinIO's library for Python spells it
    "ExcludedPrefixes*": {"Prefix*": str},
    "ExcludeFolders?": str,
}


class Versioning:
    """Operations on a bucket's versions."""

    def __init__(self, store: ObjectStore, settle_s: float) -> None:
        self._store = store
        self._settle_s = settle_s

    def operations(self) -> dict[str, Operation]:
        return {
            "GetBucketVersioning": self.get,
            "PutBucketVersioning": self.put,
            "ListObjectVersions": self.list_versions,
        }

    async def get(self, call: Call) -> Response:
        """GetBucketVersioning: an empty document where versioning was never set."""
        info = await self._store.head_container(call.account, call.bucket)
        status = versioning_of(info.metadata)
        shown = {"Status": status, "MfaDelete": info.metadata.get(_MFA_DELETE)}
        content = "".join(element(name, text) for name, text in shown.items() if text)
        return Response(200, [CONTENT_TYPE], document(_ROOT, content))

    async def put(self, call: Call) -> Response:
        """The S3 operation PutBucketVersioning."""
        changes = read_versioning(await call.document(_ROOT, XML_BODY_BYTES_MAX))
        status = changes[VERSIONING]
        metadata = (await self._store.containers.confirmed_container(call.account, call.bucket)).metadata
        if ARCHIVE in metadata and not versioning_of(metadata):
            message = "The bucket has Swift's X-Versions-Location or X-History-Location. Remove that first."
            raise S3Error("InvalidBucketState", message)
        if status == ENABLED:
            check_devices(self._store)
        elif OBJECT_LOCK in metadata:
            # Terraform's AWS provider recognizes this case by AWS's words.
            message = (
                "An Object Lock configuration is present on this bucket, so the versioning state cannot be changed."
            )
            raise S3Error("InvalidBucketState", message)
        if status != metadata.get(VERSIONING) and SOURCE in metadata:
            raise S3Error("InvalidBucketState", "Versioning can be changed when the bucket's migration is finished.")
        await change_settings(self._store, call, changes, self._settle_s)
        return Response(200)

    async def list_versions(self, call: Call) -> Response:
        """The S3 operation ListObjectVersions."""
        request = parse_list_versions(call.parameters)
        owner = owner_element(*owner_of(call.user, call.account, call.settings.creator))
        if not call.settings.versioning:
            plain = await self._store.list_objects(call.account, call.bucket, request.query)
            details = await listed_metadata(self._store, call, plain.items)
            return Response(
                200, listing_headers(plain.container), render_list_versions(call.bucket, request, plain, owner, details)
            )
        source = self._store.reads.source if call.settings.source and IMPORT not in call.headers else None
        page = partial(list_versions, self._store.containers) if source is None else source.list_versions
        listing = await page(call.account, call.bucket, request.query, request.version_id_marker)
        details = await listed_metadata(self._store, call, listing.items)
        return Response(
            200, listing_headers(listing.container), render_versions(call.bucket, request, listing, owner, details)
        )


def read_versioning(root: Element) -> dict[str, str]:
    """What a VersioningConfiguration changes in a bucket's metadata. Raises S3Error."""
    given = read(root, _SHAPE)
    status, mfa = given.get("Status", "").strip(), (given.get("MfaDelete") or given.get("MFADelete", "")).strip()
    if status not in (ENABLED, SUSPENDED):
        raise S3Error("IllegalVersioningConfigurationException")
    if mfa not in ("", "Disabled"):
        raise S3Error("NotImplemented", "Deleting with multi-factor authentication is not implemented.")
    advice = "Versioning covers the whole bucket; a lifecycle rule can expire the old versions under a prefix."
    if any(given.get("ExcludedPrefixes", ())):
        raise refusal("ExcludedPrefixes", advice)
    if given.get("ExcludeFolders", "").strip().lower() not in ("", "false"):
        raise refusal("ExcludeFolders", advice)
    return {VERSIONING: status, _MFA_DELETE: mfa}


def check_devices(store: ObjectStore, feature: str = "Versions can be kept") -> None:
    """Refuse a feature while a device runs version 0.1.0, whose proxies would ignore it. Raises InvalidRequest."""
    for replica in store.cluster.replicas.values():
        if replica.client.connected and replica.client.version < ROUTES[GetNewest].since:
            raise S3Error(
                "InvalidRequest",
                f"{feature} once all nodes are upgraded; {replica.device.node} is not yet (see `ringstead upgrade finish`).",
            )


def render_versions(
    bucket: bytes, request: ListRequest, listing: VersionListing, owner: str, details: Sequence[str] = ()
) -> bytes:
    parts = document_head(bucket, request, request.name(request.query.prefix))
    parts.append(f"<KeyMarker>{request.name(request.marker)}</KeyMarker>")
    parts.append(element("VersionIdMarker", request.version_id_marker))
    parts.append(f"<IsTruncated>{'true' if listing.truncated else 'false'}</IsTruncated>")
    if listing.truncated:
        name, version = listing.next_marker
        parts.append(f"<NextKeyMarker>{request.name(name)}</NextKeyMarker>")
        if version:
            parts.append(element("NextVersionIdMarker", version))
    rows = [_version(item, request, owner).encode() for item in listing.items if isinstance(item, ListedVersion)]
    prefixes = [
        f"<CommonPrefixes><Prefix>{request.name(item.prefix)}</Prefix></CommonPrefixes>"
        for item in listing.items
        if isinstance(item, ListedPrefix)
    ]
    return long_document("ListVersionsResult", "".join(parts), with_details(rows, details), "".join(prefixes))


def _version(item: ListedVersion, request: ListRequest, owner: str) -> str:
    row = item.row
    head = (
        f"<Key>{request.name(item.name)}</Key><VersionId>{item.version}</VersionId>"
        f"<IsLatest>{'true' if item.latest else 'false'}</IsLatest>"
        f"<LastModified>{iso_date(microseconds(row.timestamp))}</LastModified>"
    )
    if item.delete_marker:
        return f"<DeleteMarker>{head}{owner}</DeleteMarker>"
    checksum = element("ChecksumAlgorithm", row.checksum_algorithm) if row.checksum_algorithm else ""
    return (
        f"<Version>{head}<ETag>&quot;{row.etag}&quot;</ETag>{checksum}<Size>{row.size_bytes}</Size>{owner}"
        f"<StorageClass>{row.storage_class or STANDARD}</StorageClass></Version>"
    )
