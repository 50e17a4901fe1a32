"""Get-, Put- and DeleteBucketReplication.

S3 has no element for a server. So a destination is `arn:aws:s3:::REMOTE/BUCKET`; or it is `arn:aws:s3:::BUCKET`, and the
role is named like the remote. Terraform and AWS's clients accept both.

Source: ReplicationConfiguration in botocore's model of S3. DeleteReplication is MinIO's addition.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import orjson

from proxy.http.message import Response
from proxy.identity.identity import Identity
from proxy.s3.buckets.shapes import Document, Shape, read
from proxy.s3.buckets.stored_documents import shown
from proxy.s3.call import Call, Operation
from proxy.s3.errors import S3Error, invalid_argument
from proxy.s3.request.tags import check_tags
from proxy.s3.settings import XML_BODY_BYTES_MAX
from proxy.sites.errors import NotPermitted, RemoteError, SiteError
from proxy.sites.registry import SEALING_PURPOSE
from proxy.sites.rights import check_readable, is_administrator, is_owner
from proxy.sites.service import Sites
from proxy.store.bucket_settings.settings import ENABLED
from proxy.store.bucket_settings.site_rules import REPLICATION, RULES_MAX, Link, Rule, unpack
from proxy.store.names import project_of
from proxy.store.store import ObjectStore
from storage_node.timestamp import from_microseconds

_ROOT: Final = "ReplicationConfiguration"
_ARN: Final = "arn:aws:s3:::"
_ID_CHARS_MAX: Final = 255
_SWITCH: Final[Shape] = {"Status": (ENABLED, "Disabled")}
_TAG: Final[Shape] = {"Key": str, "Value": str}
_SHAPE: Final[Shape] = {
    "Role?": str,
    "Rule*": {
        "ID?": str,
        "Priority?": str,
        "Prefix?": str,
        "Filter?": {"Prefix?": str, "Tag?": _TAG, "And?": {"Prefix?": str, "Tag*": _TAG}},
        **_SWITCH,
        "SourceSelectionCriteria?": {"SseKmsEncryptedObjects?": _SWITCH, "ReplicaModifications?": _SWITCH},
        "ExistingObjectReplication?": _SWITCH,
        "Destination": {
            "Bucket": str,
            "Account?": str,
            "StorageClass?": str,
            "AccessControlTranslation?": {"Owner": ("Destination",)},
            "EncryptionConfiguration?": {"ReplicaKmsKeyID?": str},
            "ReplicationTime?": {**_SWITCH, "Time?": {"Minutes?": str}},
            "Metrics?": {**_SWITCH, "EventThreshold?": {"Minutes?": str}},
        },
        "DeleteMarkerReplication?": _SWITCH,
        "DeleteReplication?": _SWITCH,
    },
}


class ReplicationSettings:
    def __init__(self, sites: Sites) -> None:
        self._sites = sites
        self._store = sites.store

    def operations(self) -> dict[str, Operation]:
        return {
            "DeleteBucketReplication": self.delete,
            "GetBucketReplication": self.get,
            "PutBucketReplication": self.put,
        }

    async def get(self, call: Call) -> Response:
        """The S3 operation GetBucketReplication."""
        stored = unpack((await self._store.head_container(call.account, call.bucket)).metadata.get(REPLICATION, ""))
        if not stored.links:
            raise S3Error("ReplicationConfigurationNotFoundError", fields=(("BucketName", call.bucket_text),))
        return shown(
            _ROOT, orjson.loads(stored.document) if stored.document else document_of(call.account, stored.links)
        )

    async def put(self, call: Call) -> Response:
        """The S3 operation PutBucketReplication."""
        root = await call.document(_ROOT, XML_BODY_BYTES_MAX)
        if len(root) > RULES_MAX + 1:
            raise S3Error("InvalidArgument", f"A bucket may have {RULES_MAX} replication rules at most.")
        configuration = read(root, _SHAPE)
        settings = await self._store.settings(call.account, call.bucket)
        if settings.versioning != ENABLED:
            message = "Versioning must be 'Enabled' on the bucket to apply a replication configuration"
            raise S3Error("InvalidRequest", message)
        admin, owner = is_administrator(call.user), is_owner(call.user, call.account)
        remotes = await self._sites.usable_remotes(call.account, admin=admin)
        links = links_of(configuration, remotes, settings.links, from_microseconds(self._store.now_us()))
        try:
            await check_readable(self._store, call.who, call.account, call.bucket, links)
            written = orjson.dumps(configuration).decode()
            await self._sites.set_links(call.account, call.bucket, links, admin=admin, owner=owner, document=written)
        except SiteError as error:
            passing = isinstance(error, RemoteError) and error.transient
            code = "AccessDenied" if isinstance(error, NotPermitted) else "InvalidRequest"
            raise S3Error("ServiceUnavailable" if passing else code, f"Not replicated: {error}.") from error
        return Response(200)

    async def delete(self, call: Call) -> Response:
        """The S3 operation DeleteBucketReplication."""
        await self._sites.set_links(call.account, call.bucket, (), admin=False)
        return Response(204)


def replication_operations(store: ObjectStore, identity: Identity) -> dict[str, Operation]:
    return ReplicationSettings(Sites(store, identity.sealer(SEALING_PURPOSE))).operations()


def links_of(configuration: Document, remotes: Sequence[str], present: Sequence[Link], now: int) -> list[Link]:
    """The links of a configuration, whose rules get ids. `now` is a timestamp. Raises S3Error.

    A target keeps its bandwidth limit, for which S3 has no element.
    """
    rules: list[Document] = configuration.get("Rule", [])
    if not rules:
        raise S3Error("MalformedXML", "A replication configuration needs a Rule.")
    for index, rule in enumerate(rules):
        rule["ID"] = rule.get("ID") or f"{now:x}-{index}"
    if len({rule["ID"] for rule in rules}) < len(rules) or any(len(rule["ID"]) > _ID_CHARS_MAX for rule in rules):
        raise S3Error("InvalidArgument", f"Rule IDs must be unique, and have {_ID_CHARS_MAX} characters at most.")
    links: dict[tuple[str, str], Link] = {}
    for rule in sorted(rules, key=_priority, reverse=True):
        place = _destination(rule["Destination"]["Bucket"].strip(), configuration.get("Role", "").strip(), remotes)
        old = next((link for link in present if (link.remote, link.bucket) == place), Link(*place, ()))
        since = min(now, next((one.since for one in old.rules if one.id == rule["ID"]), 0) or now)
        link = links.get(place) or Link(*place, (), old.bytes_per_s)
        links[place] = replace(link, rules=(*link.rules, _rule_of(rule, since)))
    return list(links.values())


def _priority(rule: Document) -> int:
    text = rule.get("Priority", "0").strip()
    if not (text.isascii() and text.isdigit() and len(text) <= 10):
        raise invalid_argument("Priority", text[:64], "A Priority is a whole number, 0 or more.")
    return int(text)


def _destination(arn: str, role: str, remotes: Sequence[str]) -> tuple[str, str]:
    if not arn.startswith(_ARN):
        raise invalid_argument("Bucket", arn[:128], f"A destination is {_ARN}REMOTE/BUCKET.")
    remote, _, bucket = arn.removeprefix(_ARN).rpartition("/")
    named = role.rpartition("/")[2]
    if remote or named in remotes or len(remotes) < 2:
        return remote or (named if named in remotes or not remotes else remotes[0]), bucket
    message = f"Name the remote, as in {_ARN}REMOTE/BUCKET. There are: {', '.join(remotes)}."
    raise invalid_argument("Bucket", arn[:128], message)


def _rule_of(rule: Document, since: int) -> Rule:
    def is_on(parent: Document, name: str, *, default: bool) -> bool:
        return bool(parent[name]["Status"] == ENABLED) if name in parent else default

    filter_, destination = rule.get("Filter", {}), rule["Destination"]
    if len(filter_) > 1 or ("Filter" in rule and "Prefix" in rule):
        raise S3Error("MalformedXML", "A rule has a Prefix or a Filter, and a Filter has one of Prefix, Tag and And.")
    if is_on(destination, "ReplicationTime", default=False):
        raise S3Error("NotImplemented", "ReplicationTime is not implemented: no time is guaranteed.")
    conditions = filter_.get("And", filter_)
    tags = [filter_["Tag"]] if "Tag" in filter_ else conditions.get("Tag", [])
    criteria = rule.get("SourceSelectionCriteria", {})
    return Rule(
        rule["ID"],
        rule["Status"] == ENABLED,
        conditions.get("Prefix", rule.get("Prefix", "")),
        check_tags(tuple((tag["Key"], tag["Value"]) for tag in tags)),
        # A rule without a Filter has AWS's first form, under which delete markers follow.
        delete_markers=is_on(rule, "DeleteMarkerReplication", default="Filter" not in rule),
        deletions=is_on(rule, "DeleteReplication", default=False),
        since=0 if is_on(rule, "ExistingObjectReplication", default=True) else since,
        kms_objects=is_on(criteria, "SseKmsEncryptedObjects", default=True),
        replica_changes=is_on(criteria, "ReplicaModifications", default=True),
        storage_class=destination.get("StorageClass", "").strip(),
        kms_key=destination.get("EncryptionConfiguration", {}).get("ReplicaKmsKeyID", "").strip(),
    )


def document_of(account: str, links: Sequence[Link]) -> Document:
    """The reverse of `links_of`, for links that were set in another way."""
    pairs = [(link, rule) for link in links for rule in link.rules]
    rules = [_shown_rule(link, rule, len(pairs) - index) for index, (link, rule) in enumerate(pairs)]
    return {"Role": f"arn:aws:iam::{project_of(account)}:role/{links[0].remote}", "Rule": rules}


def _shown_rule(link: Link, rule: Rule, priority: int) -> Document:
    def switch(on: bool) -> Document:
        return {"Status": ENABLED if on else "Disabled"}

    tags = [{"Key": key, "Value": value} for key, value in rule.tags]
    destination: Document = {"Bucket": _ARN + link.target}
    if rule.storage_class:
        destination["StorageClass"] = rule.storage_class
    if rule.kms_key:
        destination["EncryptionConfiguration"] = {"ReplicaKmsKeyID": rule.kms_key}
    return {
        "ID": rule.id or link.target,
        "Priority": str(priority),
        "Filter": {"And": {"Prefix": rule.prefix, "Tag": tags}} if tags else {"Prefix": rule.prefix},
        **switch(rule.enabled),
        "SourceSelectionCriteria": {
            "SseKmsEncryptedObjects": switch(rule.kms_objects),
            "ReplicaModifications": switch(rule.replica_changes),
        },
        "ExistingObjectReplication": switch(not rule.since),
        "Destination": destination,
        "DeleteMarkerReplication": switch(rule.delete_markers),
        "DeleteReplication": switch(rule.deletions),
    }
