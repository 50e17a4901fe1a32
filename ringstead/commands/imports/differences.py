"""Warnings about a bucket as a whole: where applications will see a difference that no translation removes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from typing import Final

from ringstead.commands.imports.endpoints import Endpoint
from ringstead.commands.imports.remarks import Remark, Topic, warning
from ringstead.commands.imports.settings import Value

USERS: Final = warning(
    "applications need keys that Ringstead knows; `ringstead import iam` imports MinIO's", Topic.USERS
)
VERSION_IDS: Final = warning(
    "versions get new ids; applications that have stored the old ones will not find them", Topic.VERSION_IDS
)
CORS: Final = warning(
    "MinIO allows web pages of all origins by default, Ringstead none; for browsers, set CORS rules or the cluster's"
    " default (docs/reference/s3.md#cors)",
    Topic.CORS,
)
NO_RECEIPTS: Final = warning(
    "a later run cannot undo what lifecycle rules delete; that needs `ringstead upgrade finish`, and keys that may"
    " create the bucket and set its rules"
)


def hidden_keys(doubt: str) -> Remark:
    """The search for hidden keys was not complete."""
    return warning(
        f"keys may be hidden: MinIO does not list a/b while an object a exists, and {doubt};"
        " find them with --from-drive, or name them with --key-list",
        Topic.HIDDEN_KEYS,
    )


def allows_any_origin(target: Endpoint, bucket: str) -> bool:
    """Whether a browser's preflight from an arbitrary page succeeds. Raises S3Failure."""
    headers = {"Origin": "https://import.invalid", "Access-Control-Request-Method": "PUT"}
    with closing(target.send("OPTIONS", f"/{bucket}/key", headers=headers, signed=False)) as answer:
        return "access-control-allow-origin" in answer.headers


def of_rules(lifecycle: Value, *, versioned: bool, old_tags: bool) -> Iterator[Remark]:
    """How lifecycle rules will judge copies differently. `old_tags`: some copies' tags may be outdated."""
    rules = [rule for rule in lifecycle.get("Rules", ()) if rule["Status"] == "Enabled"]
    filters = [rule.get("Filter", {}) for rule in rules]
    if old_tags and any(one.get("Tag") or one.get("And", {}).get("Tags") for one in filters):
        yield warning("lifecycle rules filter by tags, which may have changed; run with --tags before you switch")
    actions = [action for rule in rules for action in (rule.get("Expiration", {}), *rule.get("Transitions", ()))]
    if not versioned and any(action.get("Days") for action in actions):
        yield warning("lifecycle rules count an object's age from when it was copied, so it stays longer", Topic.TIMES)
