"""The console's presigned S3 URLs. Pure.

Only the host is a signed header: what else a request needs goes into its query (`proxy.s3.request.query_headers`), so the
bearer of a URL can change none of it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final
from urllib.parse import quote, urlsplit

from proxy.identity.sessions import TemporaryCredentials
from proxy.s3.signature.signer import Signer

LIFE_S_MAX: Final = 7 * 86_400
_REGION: Final = "us-east-1"
"""The endpoint accepts any."""
_DEFAULT_PORTS: Final = {"http": ":80", "https": ":443"}


def path_of(bucket: str, key: str = "") -> str:
    """Return the URL path of a bucket or an object.

    A browser removes `.` and `..` from a path, even if they are encoded. In such a key the slashes are encoded.
    """
    bucket_path = f"/{quote(bucket, safe='')}"
    if not key:
        return bucket_path
    has_dot_segment = not {".", ".."}.isdisjoint(key.split("/"))
    return f"{bucket_path}/{quote(key, safe='' if has_dot_segment else '/')}"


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
    """Return the path and query of a URL that is signed with a session's credentials, and valid for `life_s`."""
    signer = Signer(host, _REGION, credentials.access_key, credentials.secret_key, credentials.token)
    return signer.presign(method, path, parameters, now_s=now_s, life_s=life_s)
