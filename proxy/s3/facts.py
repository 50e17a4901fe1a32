"""The head of an S3 request as policies see it.

Source: "Amazon S3 Signature Version 4 Authentication Specific Policy Keys" in the Amazon S3 API Reference.

Invariant: pure. A header or parameter that the operation ignores gives no condition key a value.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, TypeAlias

from proxy.access.facts import IN_HEADER, IN_QUERY, VERSION_2, VERSION_4, RequestFacts, Signature, unsigned_payload
from proxy.access.operations import NEEDS, OWNERS_ONLY, X_TAGGING, Headers
from proxy.http.message import Request
from proxy.identity.users import User
from proxy.s3.signature import sigv2, sigv4

Claim: TypeAlias = sigv4.Claim | sigv2.Claim | None
RELAYED: Final = Signature(IN_HEADER, VERSION_4)


class RelayedRequest(Request):
    """A request that the console makes for its user. It never leaves the process, so it is no presigned URL to policies."""

    __slots__ = ()


class BatchedRequest(Request):
    """An entry of a batch of replicas. The batch's signature stands for its own."""

    __slots__ = ("signed",)

    signed: tuple[User, sigv4.Claim]


def signature_of(request: Request, claim: Claim) -> Signature:
    """What policies see of a verified signature."""
    if claim is None:
        return Signature(payload=unsigned_payload(request.method))
    if isinstance(claim, sigv2.Claim):
        return Signature(
            IN_HEADER if claim.expires_s is None else IN_QUERY, VERSION_2, None, unsigned_payload(request.method)
        )
    if claim.expires_s is None:
        return Signature(IN_HEADER, VERSION_4, None, claim.payload)
    return (
        RELAYED
        if isinstance(request, RelayedRequest)
        else Signature(IN_QUERY, VERSION_4, claim.signed_s, claim.payload)
    )


def copies_tags(headers: Headers) -> bool:
    """Whether a CopyObject takes over its source's tags, and ignores x-amz-tagging."""
    return headers.get(b"x-amz-tagging-directive") != b"REPLACE"


def facts_of(
    request: Request,
    operation: str,
    headers: Headers,
    parameters: Mapping[str, str],
    signature: Signature,
    implied: Headers,
) -> RequestFacts:
    """The facts of a request. `implied` stands for what it carries outside of its head."""
    needs = NEEDS.get(operation, OWNERS_ONLY)
    seen = {name: headers[name] for name in needs.headers.intersection(headers)}
    if needs.from_source and copies_tags(headers):
        seen.pop(X_TAGGING, None)
    seen.update(implied)
    ignored = "max-keys" if operation == "ListMultipartUploads" else "max-uploads"
    if ignored in parameters:
        parameters = {name: value for name, value in parameters.items() if name != ignored}
    return RequestFacts(
        request.client, request.scheme == "https", seen, parameters, request.tls_version, signature, needs.creates
    )
