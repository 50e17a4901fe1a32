"""What a policy's conditions can know about a request, in one form for every route.

Each dialect translates a request into S3's headers and parameters, and leaves out what has no effect (see `operations`).

Invariant: pure.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple
from urllib.parse import quote

from proxy.access.operations import X_ACL, X_TAGGING, Headers
from proxy.store.bucket_settings.grants import ACL, EVERYBODY, USERS, WITHOUT_OWNER, unpack_grants
from proxy.store.model import Metadata
from proxy.store.names import ObjectName

NO_HEADERS: Final[Headers] = {}
NO_PARAMETERS: Final[Mapping[str, str]] = {}
IN_HEADER: Final = "REST-HEADER"
IN_QUERY: Final = "REST-QUERY-STRING"
IN_FORM: Final = "POST"
VERSION_2: Final = "AWS"
VERSION_4: Final = "AWS4-HMAC-SHA256"
UNSIGNED_PAYLOAD: Final = "UNSIGNED-PAYLOAD"
_GROUPS: Final = {
    EVERYBODY: "uri=http://acs.amazonaws.com/groups/global/AllUsers",
    USERS: "uri=http://acs.amazonaws.com/groups/global/AuthenticatedUsers",
}


class Signature(NamedTuple):
    """How a request was authenticated. None stands for a key that it lacks."""

    auth_type: str | None = None
    version: str | None = None
    signed_s: int | None = None
    """When a URL or form was signed, in seconds since 1970."""
    payload: str | None = None
    """s3:x-amz-content-sha256."""


class RequestFacts(NamedTuple):
    """What conditions read of a request."""

    client: str = ""
    """Its address, as `Request.client` has it."""
    secure: bool = False
    headers: Headers = NO_HEADERS
    parameters: Mapping[str, str] = NO_PARAMETERS
    """Of its query, by S3's names."""
    tls_version: str = ""
    signature: Signature = Signature()
    creates: bool = True
    """False for the steps of a multipart upload before its completion."""


NO_FACTS: Final = RequestFacts()


def unsigned_payload(method: str) -> str | None:
    """s3:x-amz-content-sha256 of a request whose kind of authentication covers no body."""
    return UNSIGNED_PAYLOAD if method in ("PUT", "POST") else None


def tags_as_headers(metadata: Metadata) -> dict[bytes, bytes]:
    """The header that would set an object's tags."""
    stored = metadata.get("sys:tagging")
    return {X_TAGGING: quote(stored, safe="%&=+").encode()} if stored else {}


def copy_as_headers(source: ObjectName, metadata: Metadata, *, replaces: bool = False) -> Headers:
    """The headers of a CopyObject whose result has the tags and the ACL in `metadata`."""
    stored = (grant for grant in unpack_grants(metadata.get(ACL, "")) if grant != WITHOUT_OWNER)
    grants = ((_GROUPS.get(grantee) or f"id={grantee}", permission) for grantee, permission in stored)
    return {
        b"x-amz-copy-source": quote(source.container + b"/" + source.name).encode(),
        b"x-amz-metadata-directive": b"REPLACE" if replaces else b"COPY",
        **tags_as_headers(metadata),
        **grants_as_headers(grants),
    }


def grants_as_headers(grants: Iterable[tuple[str, str]]) -> dict[bytes, bytes]:
    """The headers for pairs such as ("id=photos", "READ_ACP")."""
    found: dict[str, list[str]] = {}
    for grantee, permission in grants:
        found.setdefault(permission.lower().replace("_", "-"), []).append(grantee)
    return {f"x-amz-grant-{name}".encode(): ",".join(grantees).encode() for name, grantees in found.items()}


def plain_grantees(text: str) -> str:
    """The value of a grant header in one spelling: no quotes, no white space, and `id`, `uri` and so on in lower case."""
    items = (item.partition("=") for item in "".join(text.replace('"', "").split()).split(","))
    return ",".join(f"{kind.lower()}={value}" if equals else kind for kind, equals, value in items)


def public_canned_acls(headers: Headers) -> list[Headers]:
    """The canned ACLs whose public access these grant headers give."""

    def gives(group: str, permission: bytes) -> bool:
        values = (headers.get(b"x-amz-grant-" + name) for name in (permission, b"full-control"))
        return any(_GROUPS[group] in plain_grantees(value.decode("latin-1")) for value in values if value)

    canned = (
        (b"public-read", EVERYBODY, b"read"),
        (b"public-read-write", EVERYBODY, b"write"),
        (b"authenticated-read", USERS, b"read"),
    )
    return [{X_ACL: name} for name, group, permission in canned if gives(group, permission)]
