"""A bucket's settings: read at the source, translated, set in Ringstead and read back.

Problem: settings change on both servers between runs, and each server spells them in its own way.

Idea: as with objects (`compare`), a note says what both sides showed after the last copy. A setting is copied again only
if it changed at the source and not in Ringstead.

Source: the Get and Put operations in botocore's service model (data/s3/2006-03-01).

Invariant: a setting is copied whole or reported; none is weakened to make it fit.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from proxy.migration.sources import key_name
from ringstead.commands.imports.endpoints import DOCUMENT, Endpoint, S3Failure
from ringstead.commands.imports.memory import Memory
from ringstead.commands.imports.minio.admin import quota_bytes
from ringstead.commands.imports.minio.meaning import translate_policy, translate_rules
from ringstead.commands.imports.queries import query
from ringstead.commands.imports.remarks import Level, Remark, warning

Value = dict[str, Any]
"""A setting as botocore gives it; empty if it is not set."""


@dataclass(frozen=True)
class Setting:
    """How one setting is read and written."""

    subject: str
    """botocore's methods are get_SUBJECT and put_SUBJECT."""
    fields: tuple[str, ...]
    """The parts of the answer that make the setting."""
    parameter: str = ""
    """What they are wrapped in for the put; empty if they are parameters themselves."""
    delete: str = ""
    """The method that removes it; empty if an empty put does."""


SETTINGS: Final = {
    "versioning": Setting("bucket_versioning", ("Status",), "VersioningConfiguration"),
    "object-lock": Setting("object_lock_configuration", ("ObjectLockConfiguration",)),
    "encryption": Setting("bucket_encryption", ("ServerSideEncryptionConfiguration",), "", "delete_bucket_encryption"),
    "tags": Setting("bucket_tagging", ("TagSet",), "Tagging", "delete_bucket_tagging"),
    "cors": Setting("bucket_cors", ("CORSRules",), "CORSConfiguration", "delete_bucket_cors"),
    "public-access-block": Setting(
        "public_access_block", ("PublicAccessBlockConfiguration",), "", "delete_public_access_block"
    ),
    "acl": Setting("bucket_acl", ("Grants",), "AccessControlPolicy"),
    "ownership": Setting("bucket_ownership_controls", ("OwnershipControls",), "", "delete_bucket_ownership_controls"),
    "website": Setting(
        "bucket_website",
        ("IndexDocument", "ErrorDocument", "RedirectAllRequestsTo", "RoutingRules"),
        "WebsiteConfiguration",
        "delete_bucket_website",
    ),
    "lifecycle": Setting(
        "bucket_lifecycle_configuration", ("Rules",), "LifecycleConfiguration", "delete_bucket_lifecycle"
    ),
    "policy": Setting("bucket_policy", ("Policy",), "", "delete_bucket_policy"),
    "logging": Setting("bucket_logging", ("LoggingEnabled",), "BucketLoggingStatus"),
    "inventory": Setting("bucket_inventory_configuration", ("InventoryConfigurationList",)),
    "notifications": Setting(
        "bucket_notification_configuration",
        ("TopicConfigurations", "QueueConfigurations", "LambdaFunctionConfigurations", "EventBridgeConfiguration"),
    ),
    "replication": Setting("bucket_replication", ("ReplicationConfiguration",)),
}
"""In the order in which they are set: a public access block comes before what it blocks."""
QUOTA: Final = "quota"
"""One more setting, which S3 has no operations for. Its value is {"Bytes": TEXT}."""
CONFLICT: Final = "it has a different value in Ringstead; --overwrite takes the source's"
_NEVER: Final = {
    "notifications": "their targets are the old server's",
    "replication": "its targets are the old server's",
}
_UNSUPPORTED: Final = re.compile(
    rb"<(DelMarkerExpiration|ExcludedPrefixes)>(?!</)"
    rb"|<(ExpiredObjectAllVersions|ExcludeFolders)>true|<(MfaDelete)>Enabled"
)
"""Parts of lifecycle and versioning that Ringstead lacks. botocore would drop MinIO's extensions silently."""
_MINIMUM_SIZE: Final = "TransitionDefaultMinimumObjectSize"
_VARIES: Final = "varies_by_storage_class"
_ARN: Final = "arn:aws:s3:::"


@dataclass
class SourceSettings:
    """What a bucket at the source has."""

    values: dict[str, Value] = field(default_factory=dict)
    """What Ringstead should have, by name; empty values too."""
    obstacles: dict[str, str] = field(default_factory=dict)
    """Why a setting cannot be copied, by name."""
    versioned: bool = False
    remarks: dict[str, list[Remark]] = field(default_factory=dict)
    """By the setting's name."""


def read_settings(
    source: Endpoint, bucket: str, renamed: Mapping[str, str], classes: Callable[[], Collection[str]]
) -> SourceSettings:
    """All settings of a bucket. Raises S3Failure.

    `renamed`: the buckets' names in Ringstead. `classes` gives the storage classes that have a policy there.
    """
    found = SourceSettings()
    for name in SETTINGS:
        try:
            answer = _get(source, bucket, name)
        except S3Failure as error:
            if error.status != 403 or error.ends_all:
                raise
            found.obstacles[name] = "these keys may not read it"
            continue
        value = _value(name, answer)
        found.versioned |= name == "versioning" and bool(value)
        if value and (obstacle := _obstacle(name, value, answer.get(DOCUMENT, b""))):
            found.obstacles[name] = obstacle
        elif (named := _transition_classes(value)) and (lacking := named.difference(classes())):
            found.obstacles[name] = f"no storage policy in Ringstead has the class {' or '.join(sorted(lacking))}"
        else:
            found.values[name] = value and _translated(name, value, renamed)
    return found


def adapt_minio(found: SourceSettings, source: Endpoint, bucket: str) -> None:
    """Translate settings that were read from MinIO, and add the quota. Raises S3Failure."""
    notes: dict[str, list[str]] = {}
    if policy := found.values.get("policy"):
        text, notes["policy"] = translate_policy(policy["Policy"], found.versioned)
        found.values["policy"] = _translated("policy", {"Policy": text}, {}) if text else {}
    if lifecycle := found.values.get("lifecycle"):
        lifecycle["Rules"], notes["lifecycle"] = translate_rules(lifecycle["Rules"])
    found.remarks = {name: [Remark(Level.NOTE, f"{name}: {text}") for text in notes[name]] for name in notes}
    limit = quota_bytes(source, bucket)
    if limit is None:
        found.remarks[QUOTA] = [
            warning("a quota is not copied: that needs admin:GetBucketQuota (--skip-setting quota)")
        ]
    else:
        found.values[QUOTA] = {"Bytes": str(limit)} if limit else {}


def is_new(memory: Memory, bucket: str, name: str, wanted: Value) -> bool:
    """Whether the source's setting has changed since it was last copied."""
    return _text(wanted) != _last(memory, bucket, name)[0]


def conflicts(memory: Memory, bucket: str, name: str, wanted: Value, here: Value) -> bool:
    """Whether copying a setting would replace one that somebody made in Ringstead."""
    return not _fulfils(here, wanted) and _text(here) != _last(memory, bucket, name)[1]


def foreign_grants(acl: Value) -> list[Value]:
    """An ACL's grants without the owner's, and without the grant to nobody that MinIO shows."""
    own: tuple[Value, ...] = ({}, {"ID": acl.get("Owner", {}).get("ID")})
    return [grant for grant in acl.get("Grants", ()) if _grantee(grant) not in own]


def with_owner(owner: Value, grants: list[Value]) -> Value:
    """An ACL of these grants and the owner's."""
    own = {"Grantee": {"Type": "CanonicalUser", "ID": owner["ID"]}, "Permission": "FULL_CONTROL"}
    return {"Owner": owner, "Grants": [own, *grants]}


def current(endpoint: Endpoint, bucket: str, name: str) -> Value:
    """One setting as it is now. Raises S3Failure."""
    if name == QUOTA:
        limit = query(endpoint, bucket, "quota")
        return {"Bytes": limit} if limit else {}
    return _value(name, _get(endpoint, bucket, name))


def copy_setting(target: Endpoint, memory: Memory, bucket: str, name: str, wanted: Value, overwrite: bool) -> None:
    """Give a bucket the source's setting, unless only Ringstead's has changed. Raises S3Failure."""
    if not is_new(memory, bucket, name, wanted) and not (overwrite and wanted):
        return
    here = current(target, bucket, name)
    if not _fulfils(here, wanted):
        if conflicts(memory, bucket, name, wanted, here) and not overwrite:
            raise S3Failure(target.name, "", CONFLICT)
        _put(target, bucket, name, wanted, here)
        here = current(target, bucket, name)
        if not _fulfils(here, wanted):
            raise S3Failure(target.name, "", f"it reads back as {_text(here)}")
    memory.note_setting(bucket, name, _text(wanted), _text(here))


def _last(memory: Memory, bucket: str, name: str) -> tuple[str, str]:
    return memory.setting(bucket, name) or (_text({}), _text({}))


def _get(endpoint: Endpoint, bucket: str, name: str) -> Value:
    subject = SETTINGS[name].subject
    try:
        answer: Value = endpoint.ask(f"list_{subject}s" if name == "inventory" else f"get_{subject}", Bucket=bucket)
    except S3Failure as error:
        if error.status not in (400, 404, 405, 501) or error.ends_all:
            raise
        return {}  # not set, or not known there
    return answer


def _put(target: Endpoint, bucket: str, name: str, value: Value, before: Value) -> None:
    if name == QUOTA:
        if not query(target, bucket, "set-quota", bytes=value.get("Bytes", "")):
            raise S3Failure(target.name, "", "this needs upgraded proxies, and keys that may manage the bucket")
        return
    setting = SETTINGS[name]
    if name == "inventory":
        reports = {report["Id"]: report for report in value.get(setting.fields[0], ())}
        for report in before.get(setting.fields[0], ()):
            if report["Id"] not in reports:
                target.ask(f"delete_{setting.subject}", Bucket=bucket, Id=report["Id"])
        for report in reports.values():
            target.ask(f"put_{setting.subject}", Bucket=bucket, Id=report["Id"], InventoryConfiguration=report)
        return
    if name == "acl":
        value = with_owner(target.ask("get_bucket_acl", Bucket=bucket)["Owner"], value.get("Grants", []))
    if not value and setting.delete:
        target.ask(setting.delete, Bucket=bucket)
    elif _MINIMUM_SIZE in value:
        parameters = {setting.parameter: {"Rules": value["Rules"]}, _MINIMUM_SIZE: value[_MINIMUM_SIZE]}
        target.ask(f"put_{setting.subject}", None, Bucket=bucket, **parameters)
    else:
        target.ask(
            f"put_{setting.subject}", Bucket=bucket, **({setting.parameter: value} if setting.parameter else value)
        )


def _value(name: str, answer: Value) -> Value:
    if name == "acl":
        answer = {"Grants": foreign_grants(answer)}
    value = {part: answer[part] for part in SETTINGS[name].fields if answer.get(part)}
    if answer.get(_MINIMUM_SIZE) == _VARIES and _transition_classes(value):
        value[_MINIMUM_SIZE] = _VARIES
    return value


def _transition_classes(value: Value) -> set[str]:
    """The storage classes that lifecycle rules move objects to."""
    return {
        transition["StorageClass"]
        for rule in value.get("Rules", ())
        for transition in (*rule.get("Transitions", ()), *rule.get("NoncurrentVersionTransitions", ()))
        if transition.get("StorageClass")
    }


def _grantee(grant: Value) -> Value:
    return {
        part: text for part, text in grant.get("Grantee", {}).items() if text and part in ("ID", "URI", "EmailAddress")
    }


def _obstacle(name: str, value: Value, document: bytes) -> str:
    if name == "acl" and not all("URI" in _grantee(grant) for grant in value["Grants"]):
        return "it names users of the old server"
    if name in ("lifecycle", "versioning") and (match := _UNSUPPORTED.search(document)):
        return f"Ringstead has no {match[match.lastindex or 0].decode()}"
    return _NEVER.get(name, "")


def _translated(name: str, value: Value, renamed: Mapping[str, str]) -> Value:
    """Return a bucket's setting with the names that buckets and keys have in Ringstead."""

    def arns(text: str) -> str:
        return re.sub(rf"(?<={_ARN})[\w.-]+", lambda match: renamed.get(match[0], match[0]), text)

    if name == "policy":
        value["Policy"] = arns(json.dumps(_sorted(json.loads(value["Policy"])), separators=(",", ":"), sort_keys=True))
    elif name == "logging":
        logging = value["LoggingEnabled"]
        logging["TargetBucket"] = renamed.get(logging["TargetBucket"], logging["TargetBucket"])
    elif name == "inventory":
        for report in value["InventoryConfigurationList"]:
            place = report["Destination"]["S3BucketDestination"]
            place["Bucket"] = arns(place["Bucket"])
    elif name == "encryption":
        for rule in value["ServerSideEncryptionConfiguration"]["Rules"]:
            default = rule.get("ApplyServerSideEncryptionByDefault", {})
            if key_id := default.pop("KMSMasterKeyID", ""):
                default["KMSMasterKeyID"] = key_name(key_id)
    return value


def _sorted(value: Any) -> Any:
    """Sort every list in the value: MinIO gives a policy's actions and a bucket's tags in another order each time."""
    if isinstance(value, dict):
        return {name: _sorted(part) for name, part in value.items()}
    return sorted(map(_sorted, value), key=repr) if isinstance(value, list) else value


def _text(value: Value) -> str:
    return json.dumps(_sorted(value), sort_keys=True, default=str)


def _fulfils(here: Value, wanted: Value) -> bool:
    """Whether both say the same. A server may spell out what is empty, and gives rules without an ID one."""
    return bool(_essence(here) == _essence(wanted))


def _essence(value: Any) -> Any:
    if isinstance(value, list):
        return sorted(map(_essence, value), key=lambda part: json.dumps(part, sort_keys=True, default=str))
    if not isinstance(value, dict):
        return value
    parts = {name: _essence(part) for name, part in value.items() if name != "ID"}
    return {name: part for name, part in parts.items() if part}
