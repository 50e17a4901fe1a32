"""Presigned S3 URLs (Signature Version 4). Pure.

The canonical form is the verifier's own. Only the host is a signed header: what else a request needs goes into its query
(`proxy.s3.request.query_headers`), so the bearer of a URL can change none of it.
"""

from __future__ import annotations

import hmac
from collections.abc import Mapping
from time import gmtime, strftime
from typing import Final
from urllib.parse import quote, urlencode, urlsplit

from proxy.identity.sessions import TemporaryCredentials
from proxy.s3.signature import sigv4

LIFE_S_MAX: Final = 7 * 86_400
_REGION: Final = "us-east-1"
"""The endpoint accepts any."""
_DEFAULT_PORTS: Final = {"http": ":80", "https": ":443"}


def path_of(bucket: str, key: str = "") -> str:
    """A browser removes `.` and `..` from a path, even if they are encoded. In such a key the slashes are encoded."""
    safe = "/" if {".", ".."}.isdisjoint(key.split("/")) else ""
    return f"/{quote(bucket, safe='')}" + (f"/{quote(key, safe=safe)}" if key else "")


def host_of(endpoint: str) -> str:
    """The Host header that a browser sends to this URL."""
    parts = urlsplit(endpoint)
    return parts.netloc.lower().removesuffix(_DEFAULT_PORTS[parts.scheme])


def presign(
    credentials: TemporaryCredentials,
    method: str,
    host: str,
    path: str,
    parameters: Mapping[str, str],
    *,
    now_s: int,
    life_s: int,
) -> str:
    stamp = strftime("%Y%m%dT%H%M%SZ", gmtime(now_s))
    claim = sigv4.Claim(
        credentials.access_key, stamp[:8], _REGION, (b"host",), b"", stamp, now_s, sigv4.UNSIGNED, life_s
    )
    signed = {
        **parameters,
        "X-Amz-Algorithm": "AWS4-HMAC-SHA256",
        "X-Amz-Credential": f"{claim.access_key}/{claim.scope}",
        "X-Amz-Date": stamp,
        "X-Amz-Expires": str(life_s),
        "X-Amz-Security-Token": credentials.token,
        "X-Amz-SignedHeaders": "host",
    }
    query = urlencode(signed, quote_via=quote, errors="surrogateescape")
    canonical = sigv4.canonical_request(claim, method, path.encode(), query.encode(), {b"host": host.encode()})
    key = sigv4.signing_key(credentials.secret_key, claim.date, _REGION)
    return f"{path}?{query}&X-Amz-Signature={hmac.digest(key, sigv4.string_to_sign(claim, canonical), 'sha256').hex()}"
