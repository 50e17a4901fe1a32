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
_NEVER: Final = {
    "notifications": "their targets are the old server's",
    "replication": "Ringstead has no bucket replication",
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


def current(endpoint: Endpoint, bucket: str, name: str) -> Value:
    """One setting as it is now. Raises S3Failure."""
    return _value(name, _get(endpoint, bucket, name))


def copy_setting(target: Endpoint, memory: Memory, bucket: str, name: str, wanted: Value, overwrite: bool) -> None:
    """Give a bucket the source's setting, unless only Ringstead's has changed. Raises S3Failure."""
    last_wanted, last_here = memory.setting(bucket, name) or (_text({}), _text({}))
    if _text(wanted) == last_wanted and not (overwrite and wanted):
        return
    here = current(target, bucket, name)
    if not _fulfils(here, wanted):
        if _text(here) != last_here and not overwrite:
            raise S3Failure(target.name, "", "somebody has set it otherwise; --overwrite takes the source's")
        _put(target, bucket, name, wanted, here)
        here = current(target, bucket, name)
        if not _fulfils(here, wanted):
            raise S3Failure(target.name, "", f"it reads back as {_text(here)}")
    memory.note_setting(bucket, name, _text(wanted), _text(here))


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
        owner = target.ask("get_bucket_acl", Bucket=bucket)["Owner"]
        own = {"Grantee": {"Type": "CanonicalUser", "ID": owner["ID"]}, "Permission": "FULL_CONTROL"}
        value = {"Owner": owner, "Grants": [own, *value.get("Grants", ())]}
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
    if name == "acl":  # without the owner's grant, and the grant to nobody that MinIO shows
        own: tuple[Value, ...] = ({}, {"ID": answer.get("Owner", {}).get("ID")})
        answer = {"Grants": [grant for grant in answer.get("Grants", ()) if _grantee(grant) not in own]}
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
    """With the names that buckets and keys have in Ringstead."""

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
    """With every list in order: MinIO gives a policy's actions and a bucket's tags in another order each time."""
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
