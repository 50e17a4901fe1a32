"""What Ringstead would refuse, found out without writing anything.

Problem: a dry run that sees no obstacle must not be followed by an import that fails.

Idea: settings and headers go through the very parsers that the proxies use. For what depends on the cluster, such as keys
and users, Ringstead is asked. A forecast stops nothing: the real request decides.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from functools import cache, partial
from typing import Any, Final

from proxy.access import bucket_policy
from proxy.access.conditions import MalformedPolicy
from proxy.migration.sources import key_name
from proxy.s3.buckets import cors, lifecycle, website
from proxy.s3.errors import S3Error
from proxy.s3.request.headers import object_metadata
from proxy.s3.request.names import check_key
from proxy.s3.request.tags import check_tags, pack_bucket_tags
from proxy.s3.settings import BUCKET_TAG_COUNT_MAX, LIFECYCLE_BYTES_MAX, TAG_COUNT_MAX
from proxy.s3.xml import MalformedDocument, parse
from proxy.store.bucket_settings.lifecycle import pack
from ringstead.commands.imports.endpoints import Endpoint, S3Failure
from ringstead.commands.imports.queries import query
from ringstead.commands.imports.remarks import Level, Remark, Topic, warning
from ringstead.commands.imports.settings import SETTINGS, Value
from ringstead.commands.imports.transfer import Job, keeps_etag, kept_headers
from ringstead.commands.output import count_text

NEW_ETAG: Final = warning("the copy has another ETag", Topic.ETAGS)
_PARSERS: Final[Mapping[str, Callable[[Any], Any]]] = {
    "lifecycle": lifecycle.read_rules,
    "cors": cors.read_rules,
    "website": website.read_website,
}


class Tally:
    """Remarks about single objects, counted, each with an example. Threads may share it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._counts: Counter[Remark] = Counter()
        self._examples: dict[Remark, str] = {}

    def add(self, remark: Remark, key: str) -> None:
        """The remark holds for an object or version of this key."""
        with self._lock:
            self._counts[remark] += 1
            self._examples[remark] = min(key, self._examples.get(remark, key))

    def remarks(self) -> list[Remark]:
        """One for each kind."""
        return [
            Remark(one.level, f"{count_text(count, 'object')}, such as {self._examples[one]!r}: {one.text}", one.topic)
            for one, count in sorted(self._counts.items(), key=lambda pair: pair[0].text)
        ]


class Forecast:
    """Judges for one Ringstead. `classes` gives its storage classes. Methods raise S3Failure."""

    def __init__(self, target: Endpoint, classes: Callable[[], Collection[str]]) -> None:
        self._target = target
        self._classes = cache(classes)
        self._ask = cache(partial(query, target, ""))

    def setting(self, bucket: str, name: str, settings: Mapping[str, Value], planned: Collection[str]) -> str:
        """Why one of a bucket's settings would be refused; empty if not. `planned`: the buckets of this import."""
        value = settings[name]
        block = settings.get("public-access-block", {}).get("PublicAccessBlockConfiguration", {})
        try:
            if name in _PARSERS:
                return self._document(name, value)
            if name == "policy":
                return self._policy(bucket, value["Policy"], bool(block.get("BlockPublicPolicy")))
            if name == "tags":
                tags = tuple((tag["Key"], tag["Value"]) for tag in value["TagSet"])
                pack_bucket_tags(check_tags(tags, BUCKET_TAG_COUNT_MAX))
        except (S3Error, MalformedPolicy, MalformedDocument) as error:
            return str(error).rstrip(".")
        if name == "acl" and block.get("BlockPublicAcls"):
            return "the bucket's public access block forbids it"
        if name == "encryption":
            rules = value["ServerSideEncryptionConfiguration"]["Rules"]
            return self._key(rules[0].get("ApplyServerSideEncryptionByDefault", {}).get("KMSMasterKeyID", ""))
        missing = [other for other in _destinations(value) if other not in planned and not self._exists(other)]
        return f"Ringstead has no bucket {missing[0]} to write to" if missing else ""

    def copy(self, job: Job, answer: Mapping[str, Any]) -> list[Remark]:
        """What would fail or change, by an object's HEAD."""
        raw = answer["ResponseMetadata"]["HTTPHeaders"]
        reasons = [self._key(key_name(answer.get("SSEKMSKeyId", ""))) if job.encryption else ""]
        try:
            check_key(job.listed.key.encode())
            object_metadata({name.encode(): value.encode() for name, value in kept_headers(raw).items()})
        except S3Error as error:
            reasons.append(str(error).rstrip("."))
        if int(raw.get("x-amz-tagging-count", "0")) > TAG_COUNT_MAX:
            reasons.append(f"more than {TAG_COUNT_MAX} tags")
        remarks = [Remark(Level.FAILS, reason) for reason in reasons if reason]
        if not keeps_etag(answer):
            remarks.append(NEW_ETAG)
        if (name := answer.get("StorageClass", "STANDARD")) != "STANDARD" and name not in self._classes():
            remarks.append(Remark(Level.NOTE, f"no storage policy has the class {name}; the bucket's policy is used"))
        return remarks

    def _document(self, name: str, value: Value) -> str:
        setting = SETTINGS[name]
        content = {part: value[part] for part in setting.fields if part in value}
        body = self._target.body_of(f"put_{setting.subject}", Bucket="bucket", **{setting.parameter: content})
        parsed = _PARSERS[name](parse(body, setting.parameter))
        return "the rules are too long" if name == "lifecycle" and len(pack(parsed)) > LIFECYCLE_BYTES_MAX else ""

    def _policy(self, bucket: str, text: str, blocks_public: bool) -> str:
        if len(text.encode()) > bucket_policy.POLICY_BYTES_MAX:
            return f"it is longer than {bucket_policy.POLICY_BYTES_MAX} bytes"
        policy = bucket_policy.parse(text, bucket)
        if policy.is_public and blocks_public:
            return "the bucket's public access block forbids it"
        unknown = [name for name in sorted(policy.principals) if self._ask("principal", name=name) == ""]
        return f"Ringstead has no principal {unknown[0]}" if unknown else ""

    def _key(self, name: str) -> str:
        lacks = name and self._ask("kms-key", name=name) == ""
        return f"the KMS key is missing; run `ringstead key create {name}`" if lacks else ""

    def _exists(self, bucket: str) -> bool:
        try:
            self._target.ask("head_bucket", Bucket=bucket)
        except S3Failure as error:
            if error.status not in (403, 404):
                raise
            return False
        return True


def _destinations(value: Value) -> list[str]:
    """The buckets that access logs or inventories go to."""
    if "LoggingEnabled" in value:
        return [value["LoggingEnabled"]["TargetBucket"]]
    reports = value.get("InventoryConfigurationList", ())
    return [report["Destination"]["S3BucketDestination"]["Bucket"].rpartition(":")[2] for report in reports]
