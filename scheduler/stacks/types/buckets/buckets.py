"""A bucket with its settings, and their translation into S3's documents."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Set
from functools import partial
from typing import Any, Final

from scheduler.answers.buckets import BucketDetails
from scheduler.stacks.hot.schema import BadProperty, Property, Values
from scheduler.stacks.types.buckets.base import BucketType

_setting: Final = partial(Property, on_change="update")
_days: Final = partial(Property, "integer", minimum=1)
_texts: Final = partial(Property, "list", items=Property())
_ACTIONS: Final = {
    "expire_days": ("Expiration", "Days", "Delete objects of this age."),
    "noncurrent_days": (
        "NoncurrentVersionExpiration",
        "NoncurrentDays",
        "Delete versions this long after their replacement.",
    ),
    "abort_upload_days": (
        "AbortIncompleteMultipartUpload",
        "DaysAfterInitiation",
        "Abort unfinished uploads of this age.",
    ),
}
_LIFECYCLE_RULE: Final = {
    "prefix": Property("string", "Only objects whose names begin with this.", default=""),
    **{name: _days(description) for name, (_, _, description) in _ACTIONS.items()},
}
_CORS_RULE: Final = {
    "origins": _texts("Such as `https://example.org`, or `*`.", required=True, minimum=1),
    "methods": _texts(
        "The allowed methods.", default=["GET", "HEAD"], allowed=("GET", "HEAD", "PUT", "POST", "DELETE")
    ),
    "headers": _texts("The headers that pages may send."),
    "expose_headers": _texts("The headers that pages may read."),
    "max_age": Property("integer", "The seconds for which browsers keep the answer.", minimum=0),
}
_CORS_ELEMENTS: Final = ("AllowedOrigin", "AllowedMethod", "AllowedHeader", "ExposeHeader", "MaxAgeSeconds")


class Bucket(BucketType):
    """A bucket for S3 and Swift. `get_resource` gives its name."""

    name = "Ringstead::Bucket"
    for_s3 = True
    purge_property = "purge_on_delete"
    # They are set in this order: a lock needs versions, and a policy may deny what follows it.
    properties = {
        "name": Property("string", "Its name, which no project must have yet."),
        "versioning": _setting("boolean", "Keep older versions. Turning it off keeps those that exist."),
        "object_lock": _setting(
            "map",
            "Let versions be locked. It turns versioning on, and can't be removed.",
            fields={
                "mode": Property(
                    "string",
                    "The mode of the default retention.",
                    default="GOVERNANCE",
                    allowed=("GOVERNANCE", "COMPLIANCE"),
                ),
                "days": _days("Lock each new version for this long."),
            },
        ),
        "encryption": _setting("boolean", "Encrypt new objects with the cluster's key."),
        "lifecycle": _setting("list", "Rules that delete old data.", items=Property("map", fields=_LIFECYCLE_RULE)),
        "cors": _setting("list", "The web pages that may use it.", items=Property("map", fields=_CORS_RULE)),
        "website": _setting(
            "map",
            "Serve it as a website. Visitors also need `public_read`.",
            fields={
                "index": Property("string", "The page of a folder.", default="index.html"),
                "error": Property("string", "The page for errors."),
            },
        ),
        "quota_gib": _setting("number", "The most that it may hold.", minimum=0, maximum=1 << 32),
        "quota_objects": _setting("integer", "The most objects that it may hold.", minimum=0),
        "tags": _setting("map", "Its tags."),
        "policy": _setting("map", "A bucket policy. `%bucket%` in it stands for the bucket's name."),
        "public_read": _setting("boolean", "Let everybody read objects, but not list them."),
        "purge_on_delete": _setting("boolean", "Delete its objects and versions with it.", default=False),
    }
    attributes = {
        "name": "Its name.",
        "arn": "Its name in policies.",
        "endpoint": "The URL of the S3 API.",
        "region": "The region that clients sign for.",
        "url": "Its URL.",
        "object_count": "The number of objects and versions.",
        "size_bytes": "Their size.",
    }
    changes_attributes = dict.fromkeys(properties, ("object_count", "size_bytes"))

    def validate(self, properties: Values) -> None:
        """Check the name, that a lock has versions, and that each lifecycle rule has an action. Raises BadProperty."""
        name = properties["name"]
        rules = properties["lifecycle"]
        if name and isinstance(name, str) and not re.fullmatch(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]", name):
            raise BadProperty("use 3 to 63 lower-case letters and digits, with hyphens or dots between them", "name")
        if isinstance(properties["object_lock"], dict) and properties["versioning"] is False:
            raise BadProperty("object_lock needs versions; remove `versioning: false`", "versioning")
        if not isinstance(rules, list):
            return
        for index, rule in enumerate(rules):
            if isinstance(rule, dict) and not any(rule[each] for each in _ACTIONS):
                raise BadProperty(f"a rule needs {' or '.join(_ACTIONS)}", "lifecycle", index)

    def replacing(self, old: Values, new: Values, changed: Set[str]) -> Set[str]:
        """Return the properties that force a replacement. Raises BadProperty if an update would remove `object_lock`."""
        if "name" not in changed and old.get("object_lock") and not new["object_lock"]:
            raise BadProperty("object_lock can't be removed; write `object_lock: {}` to stop locking new versions")
        return super().replacing(old, new, changed)

    def settings(self, key: str, properties: Values, name: str) -> Values:
        """Return the S3 documents or quota headers that the property `key` decides. None removes a setting."""
        value = properties[key]
        match key:
            case "versioning":
                has_versions = value or properties["object_lock"]
                return {key: {"Status": "Enabled"} if has_versions else None}
            case "object_lock" if value:
                lock: dict[str, Any] = {"ObjectLockEnabled": "Enabled"}
                if value["days"]:
                    lock["Rule"] = {"DefaultRetention": {"Mode": value["mode"], "Days": str(value["days"])}}
                return {"versioning": {"Status": "Enabled"}, key: lock}
            case "policy" | "public_read":
                return {"policy": _policy(properties, name)}
            case "quota_gib":
                return {"x-container-meta-quota-bytes": None if value is None else str(round(value * (1 << 30)))}
            case "quota_objects":
                return {"x-container-meta-quota-count": None if value is None else str(value)}
        if key not in _DOCUMENTS:
            return {}
        return {key: _DOCUMENTS[key](value) if value else None}

    def describe(self, name: str, project: str, details: BucketDetails) -> Values:
        """Return the bucket's attributes: its name, ARN, URL, endpoint, region and totals."""
        own = {"name": name, "arn": f"arn:aws:s3:::{name}", "url": f"{details.endpoint}/{name}"}
        return {key: own[key] if key in own else getattr(details, key) for key in self.attributes}


def _policy(properties: Values, name: str) -> Values | None:
    """Return the bucket's policy: the property `policy`, with a statement for `public_read`. None if it has neither."""
    text = json.dumps(properties["policy"] or {})
    policy: dict[str, Any] = json.loads(text.replace("%bucket%", name))
    if properties["public_read"]:
        given = policy.get("Statement", [])
        read = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{name}/*"}
        statements = given if isinstance(given, list) else [given]
        policy["Statement"] = [*statements, read]
    return {"Version": "2012-10-17", **policy} if policy else None


def _lifecycle_rule(rule: Values) -> Values:
    """Translate an item of `lifecycle` into a rule of S3's lifecycle document."""
    actions = {action: {unit: str(rule[name])} for name, (action, unit, _) in _ACTIONS.items() if rule[name]}
    return {"Status": "Enabled", "Filter": {"Prefix": rule["prefix"]}, **actions}


def _cors_rule(rule: Values) -> Values:
    """Translate an item of `cors` into a rule of S3's CORS document."""
    found = {}
    for element, name in zip(_CORS_ELEMENTS, _CORS_RULE, strict=True):
        value = rule[name]
        if value is not None:
            found[element] = value if isinstance(value, list) else str(value)
    return found


def _website(pages: Values) -> Values:
    """Translate the property `website` into S3's website document."""
    document = {"IndexDocument": {"Suffix": pages["index"]}}
    if pages["error"]:
        document["ErrorDocument"] = {"Key": pages["error"]}
    return document


def _tags(tags: Values) -> Values:
    """Translate the property `tags` into S3's tagging document."""
    listed = [{"Key": key, "Value": "" if each is None else str(each)} for key, each in tags.items()]
    return {"TagSet": {"Tag": listed}}


_DOCUMENTS: Final[dict[str, Callable[[Any], Values]]] = {
    "encryption": lambda _: {"Rule": {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}},
    "lifecycle": lambda rules: {"Rule": list(map(_lifecycle_rule, rules))},
    "cors": lambda rules: {"CORSRule": list(map(_cors_rule, rules))},
    "website": _website,
    "tags": _tags,
}
TYPES: Final = (Bucket(),)
