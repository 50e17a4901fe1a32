"""The ACLs of single objects. MinIO has none; other servers are asked once for each copy, and again with `--tags`.

Problem: a grant to a group means the same everywhere, but the old server's users have no ids here.

Idea: grants to groups are copied, and the others reported. As with settings, a note tells who changed an ACL since.

Invariant: a copy is never open to more callers than its source. So ACLs that the source ignores are not copied.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final

from ringstead.commands.imports.endpoints import Endpoint, S3Failure
from ringstead.commands.imports.settings import Value, foreign_grants, with_owner

OBJECT_ACLS: Final = "object-acls"
"""The name for --skip-setting."""
_PRIVATE: Final = "[]"


def are_in_force(settings: Mapping[str, Value]) -> bool:
    """Whether the ACLs of objects count in a bucket with these settings."""
    rules = settings.get("ownership", {}).get("OwnershipControls", {}).get("Rules", ())
    return all(rule["ObjectOwnership"] != "BucketOwnerEnforced" for rule in rules)


def ignores_groups(settings: Mapping[str, Value]) -> bool:
    """Whether grants to groups have no effect in a bucket with these settings, or that could not be read."""
    block = settings.get("public-access-block")
    return block is None or bool(block.get("PublicAccessBlockConfiguration", {}).get("IgnorePublicAcls"))


def read_grants(source: Endpoint, place: Mapping[str, Any]) -> tuple[list[Value] | None, str]:
    """An object's grants to groups (None: not known), and what cannot be copied. Raises S3Failure."""
    skip = f"--skip-setting {OBJECT_ACLS}"
    try:
        grants = foreign_grants(source.ask("get_object_acl", **place))
    except S3Failure as error:
        if error.ends_all or error.status not in (400, 403, 405, 501):
            raise
        return (
            (None, f"these keys may not read the ACL, so it is not copied ({skip})")
            if error.status == 403
            else ([], "")
        )
    groups = [grant for grant in grants if grant["Grantee"].get("URI")]
    lost = f"grants to users of the old server are not copied; a bucket policy can replace them ({skip})"
    return groups, lost if len(groups) < len(grants) else ""


def follow_grants(target: Endpoint, copy: Mapping[str, Any], etag: str, grants: list[Value], noted: str | None) -> str:
    """Give a copy these grants, unless a client has changed its ACL; returns the new note.

    Raises S3Failure, with status 412 if the object no longer has this ETag.
    """
    before = noted or _PRIVATE
    if _text(grants) != before:
        here = target.ask("get_object_acl", **copy)
        if _text(foreign_grants(here)) == before:
            condition = {"If-Match": f'"{etag}"'}
            target.ask("head_object", condition, **copy)  # proxies of version 0.2 ignore it in the next request
            target.ask("put_object_acl", condition, **copy, AccessControlPolicy=with_owner(here["Owner"], grants))
        elif _text(foreign_grants(here)) != _text(grants):
            raise S3Failure(target.name, "", "its ACL was changed on both servers; make them equal")
    return _text(grants)


def has_noted_grants(target: Endpoint, copy: Mapping[str, Any], noted: str | None) -> bool:
    """Whether a copy's ACL is as the import left it. Raises S3Failure."""
    return _text(foreign_grants(target.ask("get_object_acl", **copy))) == (noted or _PRIVATE)


def _text(grants: list[Value]) -> str:
    return json.dumps(sorted((grant["Grantee"].get("URI", "user"), grant["Permission"]) for grant in grants))
