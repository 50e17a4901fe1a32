"""Headers that a URL carries in its query.

Problem: whoever makes a presigned URL cannot send headers with it, so SDKs (JavaScript, Go, PHP, Ruby) write the x-amz-…
headers of the request into the query and sign them there. A server that overlooks them stores an object without the
metadata, lock or encryption that the signer asked for, and answers 200.

Idea: before anything looks at a request, those parameters leave the query and join the headers. Routing, checks and
operations then know one form only. The signature covers them either way: version 4 signs the whole query, and for version 2
they are among the headers that are signed.

The older SDK for JavaScript also writes Content-Type and its like there. They count as headers too, unless the uploader
sends the header itself.

Two parameters of the SDK for JavaScript say nothing, because it signs before there is a body: the checksum of an empty body
(`x-amz-checksum-crc32=AAAAAA==`), and x-amz-sdk-checksum-algorithm, which announces it. AWS accepts any body with these.

Source: "Authenticating Requests: Using Query Parameters" of the Amazon S3 API Reference; lib/signers/v4.js of aws-sdk-js;
HmacV1QueryAuth in botocore/auth.py.

Invariants:
- No value that is not fit for a header gets out of here: what is stored as metadata comes back as headers.
- A header and a parameter that contradict each other are refused.
"""

from __future__ import annotations

from collections.abc import Mapping

from proxy.s3.body.checksums import S3_ALGORITHMS, encode, new_checksum
from proxy.s3.errors import S3Error, invalid_argument

_SIGNATURE = frozenset(
    (
        "x-amz-algorithm", "x-amz-content-sha256", "x-amz-credential", "x-amz-date", "x-amz-expires", "x-amz-signature",
        "x-amz-signedheaders",
    )
)  # fmt: skip
"""The signature itself, which `sigv4_claim` reads from the query."""
_OLD_SIGNATURE = frozenset(("AWSAccessKeyId", "Expires", "Signature"))
"""The signature of version 2."""
_DESCRIPTIVE = frozenset(
    ("cache-control", "content-disposition", "content-encoding", "content-language", "content-type")
)
_BINDING = frozenset(("content-md5", "if-match", "if-modified-since", "if-none-match", "if-unmodified-since"))
_OF_NO_BODY = {f"x-amz-checksum-{name}": encode(new_checksum(name).digest()) for name in S3_ALGORITHMS}
_NAME = frozenset("!#$%&'*+-.^_`|~0123456789abcdefghijklmnopqrstuvwxyz")
"""What a header's name consists of (RFC 9110, 5.6.2), in lower case."""
_UNFIT = frozenset(map(chr, (*range(9), *range(10, 32), 127)))
"""Control characters, which no header's value holds."""


def split_query(
    parameters: Mapping[str, str], headers: Mapping[bytes, bytes]
) -> tuple[Mapping[str, str], Mapping[bytes, bytes]]:
    """The parameters that are none of the signature's and no headers, and the headers with those of the query.

    Raises InvalidArgument for what is no header, or contradicts one.
    """
    version_4 = "X-Amz-Signature" in parameters
    version_2 = "AWSAccessKeyId" in parameters
    left: dict[str, str] = {}
    carried: dict[str, str] = {}
    for name, value in parameters.items():
        lower = name.lower()
        if lower[:6] == "x-amz-":
            if lower not in _SIGNATURE:
                _carry(carried, lower, value)
        elif version_2 and name in _OLD_SIGNATURE:
            continue
        elif (version_4 or version_2) and (lower in _DESCRIPTIVE or lower in _BINDING):
            _carry(carried, lower, value)
        else:
            left[name] = value
    if not carried:
        return left, headers
    merged = dict(headers)
    for name, value in carried.items():
        if name == "x-amz-sdk-checksum-algorithm" or _OF_NO_BODY.get(name) == value:
            continue
        encoded = value.encode("utf-8", "surrogateescape")
        given = merged.setdefault(name.encode(), encoded)
        if given != encoded and name not in _DESCRIPTIVE:
            raise _contradiction(name, value)
    return left, merged


def _carry(carried: dict[str, str], name: str, value: str) -> None:
    text = value.strip(" \t")
    if not _NAME.issuperset(name) or not _UNFIT.isdisjoint(text):
        shown = name.encode("utf-8", "replace").decode()
        raise invalid_argument(
            shown, "", f"The query parameter {shown!a} is not a valid header: control characters are not allowed."
        )
    if carried.setdefault(name, text) != text:
        raise _contradiction(name, text)


def _contradiction(name: str, value: str) -> S3Error:
    message = f"{name} is given more than once, with different values."
    return invalid_argument(name, value.encode("utf-8", "replace").decode(), message)
