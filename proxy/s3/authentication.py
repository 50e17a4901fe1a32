"""Who sent a request, and its body as one that will be verified.

Version 4 signatures (header or presigned query) and version 2 ones (`sigv4`, `sigv2`) prove a user by access key; what was
announced of the body (`payload`) is checked while an operation reads it. A request without a signature is ANONYMOUS's, who
has no account and may do what a bucket's ACL or policy lets everybody do.

Invariant: `authenticate` returns a user only for a request that the user signed.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from proxy.access.authorization import LISTS, READS, WRITES
from proxy.http.message import Request
from proxy.identity.identity import Identity
from proxy.identity.repository_keys import PREFIX
from proxy.identity.users import BadCredentials, ExpiredSession, UnknownAccessKey, User
from proxy.s3.access import ACTIONS
from proxy.s3.body.checksums import HashPool
from proxy.s3.body.payload import Payload, open_payload
from proxy.s3.call import ANONYMOUS, Call
from proxy.s3.errors import S3Error
from proxy.s3.facts import BatchedRequest, Claim
from proxy.s3.request.names import host_bucket
from proxy.s3.settings import S3Settings
from proxy.s3.signature import sigv2, sigv4
from proxy.s3.signature.sigv4_claim import checked_payload
from proxy.store.streams import EMPTY_BODY

TOKEN = b"x-amz-security-token"
_OPEN = frozenset(name for name, action in ACTIONS.items() if action in READS | LISTS | WRITES)
"""What a bucket's ACL or policy can let everybody do."""
_BODILESS = frozenset(("GET", "HEAD", "DELETE"))
_MD5_CHECKED_BY_STORE = frozenset(("PutObject", "UploadPart"))
"""Their bodies' MD5 is computed anyway, as the etag."""
_ABOUT_THE_OBJECT = "CompleteMultipartUpload"
"""Its checksum headers are about the object that comes into being, not about the body."""


def claimed_access_key(request: Request) -> str | None:
    """The access key that a request is said to be signed with, whether or not it is; None: it is not, or malformed."""
    try:
        if sigv4.has_claim(request.query, request.headers):
            return sigv4.parse_claim(request.query, request.headers).access_key
        if sigv2.has_claim(request.query, request.headers):
            return sigv2.parse_claim(request.query, request.headers).access_key
    except S3Error:
        pass
    return None


async def signer_of(identity: Identity, access_key: str, token: bytes | None) -> tuple[User, str]:
    """Who has an access key, and its secret. A temporary key needs its session's token. Raises S3Error, Unavailable."""
    if access_key.startswith(PREFIX) and (found := await identity.repository_keys.find(access_key)):
        return found
    try:
        return await identity.by_access_key(access_key, token)
    except UnknownAccessKey:
        raise S3Error("InvalidAccessKeyId", fields=(("AWSAccessKeyId", access_key),)) from None
    except ExpiredSession:
        raise S3Error("ExpiredToken") from None
    except BadCredentials:
        raise S3Error("InvalidToken") from None


class Authenticator:
    """Finds out whose a request is. `now_us` is the wall clock in microseconds; `pool` hashes large bodies."""

    def __init__(self, identity: Identity, settings: S3Settings, pool: HashPool, now_us: Callable[[], int]) -> None:
        self._identity = identity
        self._suffixes = settings.host_suffixes
        self._pool = pool
        self._now_us = now_us
        self._verifier = sigv4.Verifier()

    async def authenticate(
        self,
        request: Request,
        operation: str,
        bucket: bytes,
        key: bytes,
        parameters: Mapping[str, str],
        headers: Mapping[bytes, bytes],
    ) -> Call:
        """The request as a `Call`. `headers`: its own and those in its query. Raises S3Error for a bad signature."""
        query = request.query
        verified: Claim = None
        if sigv4.has_claim(query, headers):
            verified = claim = sigv4.parse_claim(query, headers)
            user, secret = await signer_of(self._identity, claim.access_key, headers.get(TOKEN))
            sent = request.headers
            if headers is not sent:  # the query is signed as a whole, and some SDKs sign its headers as headers too
                sent = sent | {name: headers[name] for name in claim.signed_headers if name in headers}
            signing = self._verifier.verify(
                claim, secret, request.method, request.path, query, sent, self._now_us() / 1_000_000
            )
            if request.method in _BODILESS:
                return Call(request, user, operation, bucket, key, parameters, EMPTY_BODY, headers, claim)
            if claim.expires_s is not None:
                checked_payload(claim.payload)
            payload = self._payload(request, headers, operation, claim.payload, signing, claim.access_key)
        elif sigv2.has_claim(query, headers):
            verified = old_claim = sigv2.parse_claim(query, headers)
            user, secret = await signer_of(self._identity, old_claim.access_key, headers.get(TOKEN))
            sigv2.verify(
                old_claim,
                secret,
                request.method,
                request.path,
                query,
                headers,
                self._now_us() / 1_000_000,
                host_bucket(headers.get(b"host"), self._suffixes),
            )
            if request.method in _BODILESS:
                return Call(request, user, operation, bucket, key, parameters, EMPTY_BODY, headers, old_claim)
            payload = self._payload(request, headers, operation, sigv4.UNSIGNED, None, old_claim.access_key)
        elif isinstance(request, BatchedRequest) and operation == "PutObject":
            user, verified = request.signed
            payload = self._payload(request, headers, operation, sigv4.UNSIGNED, None, verified.access_key)
        elif operation in _OPEN:
            if any(name.startswith("response-") for name in parameters):
                raise S3Error("InvalidRequest", "Only signed requests may replace headers of the answer (response-…).")
            user = ANONYMOUS
            if request.method in _BODILESS:
                return Call(request, user, operation, bucket, key, parameters, EMPTY_BODY, headers)
            payload = self._payload(request, headers, operation, sigv4.UNSIGNED, None, "")
        else:
            raise S3Error("AccessDenied")
        return Call(request, user, operation, bucket, key, parameters, payload, headers, verified)

    def _payload(
        self,
        request: Request,
        headers: Mapping[bytes, bytes],
        operation: str,
        kind: str,
        signing: sigv4.ChunkSigning | None,
        access_key: str,
    ) -> Payload:
        if operation == _ABOUT_THE_OBJECT:
            headers = {name: value for name, value in headers.items() if not name.startswith(b"x-amz-checksum-")}
        check_md5 = operation not in _MD5_CHECKED_BY_STORE
        return open_payload(request.body, headers, kind, signing, access_key, self._pool, check_md5=check_md5)
