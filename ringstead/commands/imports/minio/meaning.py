"""Rewrites MinIO's bucket policies and lifecycle rules so that they mean the same in Ringstead, which follows AWS.

Source: authorizeRequest in MinIO's cmd/auth-handler.go, and its internal/bucket/lifecycle.

Invariants: pure; a translated policy allows nothing that MinIO refuses to anonymous callers; no rule deletes earlier.
"""

from __future__ import annotations

import copy
import json
from fnmatch import fnmatchcase
from typing import Any, Final

_ALSO_COVERS: Final = {
    "s3:GetObject": "s3:GetObjectVersion",
    "s3:GetObjectTagging": "s3:GetObjectVersionTagging",
    "s3:PutObjectTagging": "s3:PutObjectVersionTagging",
    "s3:DeleteObjectTagging": "s3:DeleteObjectVersionTagging",
    "s3:DeleteObject": "s3:DeleteObjectVersion",
    "s3:ListBucket": "s3:ListBucketVersions",
}
"""MinIO asks for the first action where AWS asks for the second."""
_READS: Final = ("s3:GetObject", "s3:GetObjectTagging", "s3:ListBucket")


def translate_policy(text: str, versioned: bool) -> tuple[str, list[str]]:
    """The policy for Ringstead (empty: none), and what was changed."""
    policy, notes = json.loads(text), []
    if name := policy.pop("ID", ""):
        policy["Id"] = name
    policy["Version"] = policy.get("Version") or "2012-10-17"
    statements = [one for one in policy["Statement"] if _binds_anonymous(one.get("Principal"))]
    if len(statements) < len(policy["Statement"]):
        notes.append("statements that name users are left out: MinIO ignores them")
    if any(one["Effect"] == "Deny" for one in statements):
        notes.append("MinIO applies its Deny only to anonymous callers; a condition is added to preserve that")
        for one in statements:  # an Allow too, or any user would get it without the Deny's exceptions
            one.setdefault("Condition", {}).setdefault("StringEquals", {})["aws:PrincipalType"] = ["Anonymous"]
    sids = [one.get("Sid") for one in statements]
    for one in statements:
        if sids.count(one.get("Sid")) > 1:
            one.pop("Sid", None)
        if added := _version_actions(one, versioned):
            one["Action" if "Action" in one else "NotAction"] += added
            notes.append("actions on versions are added where MinIO implies them")
    return json.dumps({**policy, "Statement": statements}) if statements else "", list(dict.fromkeys(notes))


def translate_rules(rules: list[dict[str, Any]]) -> tuple[list[dict[str, Any]], list[str]]:
    """The lifecycle rules for Ringstead, and what was changed."""
    rules, notes = copy.deepcopy(rules), []
    for rule in rules:
        if rule.get("Prefix"):
            rule.pop("Filter", None)
        else:
            rule.pop("Prefix", None)
            rule.setdefault("Filter", {})
        if not any(rule.get("Expiration", {}).values()):
            rule.pop("Expiration", None)
        noncurrent = rule.get("NoncurrentVersionExpiration", {})
        if noncurrent.get("NewerNoncurrentVersions") and not noncurrent.get("NoncurrentDays"):
            noncurrent["NoncurrentDays"] = 1
            notes.append(f"the rule {rule.get('ID', '')!r} names no days; here surplus versions go after one day")
    return rules, notes


def _binds_anonymous(principal: Any) -> bool:
    names = principal.get("AWS", ()) if isinstance(principal, dict) else principal
    return "*" in ([names] if isinstance(names, str) else names or ())


def _version_actions(statement: dict[str, Any], versioned: bool) -> list[str]:
    """What a statement's actions imply at MinIO. A grant grows only by reads, and only if there are versions."""
    patterns = statement.get("Action") or statement.get("NotAction", ())
    grants = (statement["Effect"] == "Allow") == ("Action" in statement)

    def named(action: str) -> bool:
        return any(fnmatchcase(action, pattern) for pattern in patterns)

    return [
        implied
        for action, implied in _ALSO_COVERS.items()
        if named(action) and not named(implied) and (not grants or (versioned and action in _READS))
    ]
