"""What a bucket or an object has at AWS and not here: answered as AWS answers where nobody has set it.

Problem: tools ask for a bucket's versioning or encryption before they do anything, and take anything but the
documented "there is none" for a failure. Setting one of them must fail loudly: a client that believes its bucket to be
versioned or encrypted will delete what it should not.

Idea: tables of reads that give an empty list, of reads that give "no such configuration", and of everything that is refused.
Deletes of what cannot exist succeed, as deletes do. All of them check that the bucket is there first. What can be set to the
state that a bucket is in already is in `configurations`.
"""

from __future__ import annotations

from functools import partial

from proxy.http.message import Response
from proxy.s3.buckets.changes import change_settings
from proxy.s3.buckets.configurations import CONFIGURATIONS, Configuration
from proxy.s3.call import Call, Operation
from proxy.s3.errors import S3Error
from proxy.s3.request.headers import TAGGING
from proxy.s3.request.tags import Tags, pack_bucket_tags, pack_tags, parse_tag_document, tag_set, unpack_tags
from proxy.s3.settings import BUCKET_TAG_COUNT_MAX, TAG_COUNT_MAX, XML_BODY_BYTES_MAX
from proxy.s3.xml import (
    CONTENT_TYPE,
    DocumentTooLong,
    MalformedDocument,
    document,
    read_body,
)
from proxy.store.bucket_settings.settings import OWNER_ENFORCED, PUBLIC_ACCESS_BLOCK
from proxy.store.store import ObjectStore

_LISTS: dict[str, str] = {
    "GetBucketAnalyticsConfiguration": "ListBucketAnalyticsConfigurationResult",
    "GetBucketIntelligentTieringConfiguration": "ListBucketIntelligentTieringConfigurationsOutput",
    "GetBucketMetricsConfiguration": "ListMetricsConfigurationsResult",
}
"""With an id, one configuration (there is none); without, a list (it is empty)."""

_ABSENT: dict[str, str] = {
    "GetBucketReplication": "ReplicationConfigurationNotFoundError",
}
"""The error that says that nobody has set it."""

_GONE_ANYWAY = (
    "DeleteBucketAnalyticsConfiguration",
    "DeleteBucketIntelligentTieringConfiguration",
    "DeleteBucketMetricsConfiguration",
    "DeleteBucketReplication",
)

_REFUSED = (
    "CreateBucketMetadataConfiguration",
    "CreateBucketMetadataTableConfiguration",
    "CreateSession",
    "DeleteBucketMetadataConfiguration",
    "DeleteBucketMetadataTableConfiguration",
    "DeleteObjectAnnotation",
    "GetBucketAbac",
    "GetBucketDefaultStorageClass",
    "GetBucketMetadataConfiguration",
    "GetBucketMetadataTableConfiguration",
    "GetObjectAnnotation",
    "GetPart",
    "PutBucketAbac",
    "PutBucketAnalyticsConfiguration",
    "PutBucketDefaultStorageClass",
    "PutBucketIntelligentTieringConfiguration",
    "PutBucketMetricsConfiguration",
    "PutBucketReplication",
    "PutObjectAnnotation",
    "RenameObject",
    "RestoreObject",
    "SelectObjectContent",
    "UpdateBucketMetadataAnnotationTableConfiguration",
    "UpdateBucketMetadataInventoryTableConfiguration",
    "UpdateBucketMetadataJournalTableConfiguration",
    "UpdateObjectEncryption",
)


class Subresources:
    """The operations on what buckets and objects do not have, and on tags.

    `settle_s`: after so long every proxy knows new settings.
    """

    def __init__(self, store: ObjectStore, settle_s: float = 0.0) -> None:
        self._store = store
        self._settle_s = settle_s

    def operations(self) -> dict[str, Operation]:
        table: dict[str, Operation] = {
            "DeleteBucketTagging": self.delete_bucket_tagging,
            "DeleteObjectTagging": self.delete_object_tagging,
            "GetBucketTagging": self.get_bucket_tagging,
            "GetObjectTagging": self.get_object_tagging,
            "GetObjectTorrent": self.get_torrent,
            "PutBucketTagging": self.put_bucket_tagging,
            "PutObjectTagging": self.put_object_tagging,
        }
        for subject, configuration in CONFIGURATIONS.items():
            table[f"Get{subject}"] = partial(self.get_configuration, configuration)
            table[f"Put{subject}"] = partial(self.put_configuration, configuration)
            if configuration.absent:
                table[f"Delete{subject}"] = partial(self.delete_configuration, configuration)
        table |= dict.fromkeys(_LISTS, self.get_list)
        table |= dict.fromkeys(_ABSENT, self.get_absent)
        table |= dict.fromkeys(_GONE_ANYWAY, self.delete_absent)
        table |= dict.fromkeys(_REFUSED, self.refuse)
        return table

    async def _bucket(self, call: Call) -> None:
        await self._store.head_container(call.account, call.bucket)

    async def get_configuration(self, configuration: Configuration, call: Call) -> Response:
        """What was set, or what a bucket is without that."""
        info = await self._store.head_container(call.account, call.bucket)
        stored = info.metadata.get(configuration.item, "")
        if configuration.absent and not stored:
            raise S3Error(configuration.absent, fields=(("BucketName", call.bucket_text),))
        return _document(configuration.root, configuration.render(stored))

    async def put_configuration(self, configuration: Configuration, call: Call) -> Response:
        """Accepts what the bucket is, and remembers that it was asked for."""
        await self._bucket(call)
        stored = configuration.read(await call.document(configuration.root, XML_BODY_BYTES_MAX))
        if stored == OWNER_ENFORCED and call.settings.grants:
            raise S3Error("InvalidBucketAclWithObjectOwnership")
        if configuration.item:
            blocks = configuration.item == PUBLIC_ACCESS_BLOCK and "1" in stored
            await change_settings(self._store, call, {configuration.item: stored}, self._settle_s if blocks else 0.0)
        return Response(200)

    async def delete_configuration(self, configuration: Configuration, call: Call) -> Response:
        await self._store.update_container(call.account, call.bucket, {configuration.item: ""})
        return Response(204)

    async def get_list(self, call: Call) -> Response:
        """A configuration of which there may be several, and are none."""
        await self._bucket(call)
        if "id" in call.parameters:
            raise S3Error("NoSuchConfiguration")
        return _document(_LISTS[call.operation], "<IsTruncated>false</IsTruncated>")

    async def get_absent(self, call: Call) -> Response:
        """A configuration that nobody has set."""
        await self._bucket(call)
        raise S3Error(_ABSENT[call.operation], fields=(("BucketName", call.bucket_text),))

    async def delete_absent(self, call: Call) -> Response:
        """Removes what is not there."""
        await self._bucket(call)
        return Response(204)

    async def refuse(self, call: Call) -> Response:
        """What this store does not do."""
        await self._bucket(call)
        raise S3Error("NotImplemented", f"{call.operation} is not implemented.")

    async def get_torrent(self, call: Call) -> Response:
        """No object has a torrent."""
        await self._store.head_object(call.account, call.bucket, call.key, version=call.version)
        raise S3Error("NoSuchKey", "The object has no torrent.", (("Key", call.key_text),))

    # ----------------------------------------------------------------------------------------------------------- tags

    async def get_bucket_tagging(self, call: Call) -> Response:
        info = await self._store.head_container(call.account, call.bucket)
        stored = info.metadata.get(TAGGING)
        if not stored:
            raise S3Error("NoSuchTagSet", fields=(("BucketName", call.bucket_text),))
        return _document("Tagging", tag_set(unpack_tags(stored)))

    async def put_bucket_tagging(self, call: Call) -> Response:
        tags = await _tags_of_request(call, BUCKET_TAG_COUNT_MAX)
        await change_settings(self._store, call, {TAGGING: pack_bucket_tags(tags)})
        return Response(204)

    async def delete_bucket_tagging(self, call: Call) -> Response:
        await self._store.update_container(call.account, call.bucket, {TAGGING: ""})
        return Response(204)

    async def get_object_tagging(self, call: Call) -> Response:
        info = await self._store.head_object(call.account, call.bucket, call.key, version=call.version)
        return _document("Tagging", tag_set(unpack_tags(info.metadata.get(TAGGING, ""))))

    async def put_object_tagging(self, call: Call) -> Response:
        await self._set_object_tags(call, await _tags_of_request(call, TAG_COUNT_MAX))
        return Response(200)

    async def delete_object_tagging(self, call: Call) -> Response:
        await self._set_object_tags(call, ())
        return Response(204)

    async def _set_object_tags(self, call: Call, tags: Tags) -> None:
        info = await self._store.head_object(call.account, call.bucket, call.key, version=call.version)
        metadata = {TAGGING: pack_tags(tags)} if tags else {}
        await self._store.update_object(
            call.account, call.bucket, call.key, metadata, None, info.version or None, only=TAGGING
        )


def _document(root: str, content: str) -> Response:
    return Response(200, [CONTENT_TYPE], document(root, content))


async def _tags_of_request(call: Call, count_max: int) -> Tags:
    try:
        return parse_tag_document(await read_body(call.body, XML_BODY_BYTES_MAX), count_max)
    except DocumentTooLong:
        raise S3Error("MaxMessageLengthExceeded", close=True) from None
    except MalformedDocument as error:
        raise S3Error("MalformedXML") from error
