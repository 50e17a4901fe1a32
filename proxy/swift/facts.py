"""A Swift request in S3's terms, so that the conditions of a policy hold for both dialects.

Invariant: pure. S3's own headers mean nothing to Swift, so none of them satisfies a condition.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from proxy.access.container_acl import clean_read_acl
from proxy.access.facts import grants_as_headers
from proxy.access.operations import Headers
from proxy.s3.grants import GROUPS, grants
from proxy.store.bucket_settings.settings import READ_ACL, WRITE_ACL

IMPORT: Final = b"x-ringstead-import"
_CONDITIONS: Final = {"PUT": (b"if-match", b"if-none-match"), "DELETE": (b"if-match",)}
_ACLS: Final = {b"x-container-read": READ_ACL, b"x-container-write": WRITE_ACL}


def conditions_as_headers(method: str, headers: Headers) -> Headers:
    """The conditions that a write of an object obeys."""
    found = {name: headers[name] for name in _CONDITIONS.get(method, ()) if headers.get(name)}
    if IMPORT in headers or headers.get(b"x-copy-from"):  # ignored, or about the source
        found.pop(b"if-match", None)
    return found


def acls_as_headers(headers: Headers) -> Headers:
    """The grants in X-Container-Read and X-Container-Write, as GetBucketAcl would show them."""
    acls = {}
    for header in _ACLS.keys() & headers.keys():
        with suppress(ValueError):  # the operation refuses it
            acls[_ACLS[header]] = clean_read_acl(headers[header].decode("utf-8", "replace").replace("\ufffd", "?"))
    return grants_as_headers(
        (f"{'uri' if one.grantee.startswith(GROUPS) else 'id'}={one.grantee}", one.permission) for one in grants(acls)
    )
