"""PostObject: an upload by a browser's form, allowed by a policy that a user signed beforehand.

The form says bucket-relative key, headers, what to answer with, the policy and its signature; then comes the file. What
the form may say is decided in `proxy.s3.objects.post_policy`; the file streams through `proxy.s3.body.form`. The
signature is an HMAC over the policy as it was sent: version 4 (x-amz-signature) or, as old pages have it, version 2
(signature).

Source: API "POST Object" of the Amazon S3 API Reference; "Authenticating HTTP POST requests".

Invariants: without a valid signature over a policy that allows this very form nothing is read of the file; a file outside
the policy's length leaves nothing behind.
"""

from __future__ import annotations

import base64
import hmac
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from urllib.parse import quote, urlencode, urlsplit, urlunsplit

from proxy.access.authorization import Who
from proxy.access.facts import IN_FORM, UNSIGNED_PAYLOAD, VERSION_2, VERSION_4, Signature, tags_as_headers
from proxy.access.operations import X_TAGGING
from proxy.http.message import HeaderList, Request, Response
from proxy.identity.identity import Identity
from proxy.identity.users import User
from proxy.networks import Network
from proxy.s3.access import BucketAccess
from proxy.s3.acls import Acls
from proxy.s3.authentication import signer_of
from proxy.s3.body.checksums import S3_ALGORITHMS
from proxy.s3.body.digests import DigestingBody
from proxy.s3.body.form import FormReader, boundary_of
from proxy.s3.call import ANONYMOUS
from proxy.s3.errors import S3Error, invalid_argument
from proxy.s3.facts import facts_of
from proxy.s3.objects.objects import DEGRADED, checksum_headers
from proxy.s3.objects.post_policy import ANY_FORM, PostPolicy, check_policy, parse_policy
from proxy.s3.request.encryption import (
    check_encryption,
    encryption_headers,
    wanted_encryption,
)
from proxy.s3.request.headers import TAGGING, object_metadata
from proxy.s3.request.known_headers import check_known
from proxy.s3.request.locks import lock_metadata
from proxy.s3.request.names import check_key
from proxy.s3.request.storage_class import requested_storage
from proxy.s3.request.tags import pack_tags, parse_tag_document
from proxy.s3.signature.sigv4 import signing_key
from proxy.s3.signature.sigv4_claim import parse_amz_date
from proxy.s3.xml import CONTENT_TYPE, DECLARATION, MalformedDocument, element
from proxy.store.bucket_names import BucketNames
from proxy.store.model import ObjectInfo, PutObjectRequest
from proxy.store.store import ObjectStore
from ringstead_common.control_characters import ASCII_CONTROLS, has_control
from storage_node.wire.shares import PROJECT

_STATUSES = {"200": 200, "201": 201}
_FILE_NAME = "${filename}"
_CREDENTIALS = ("policy", "awsaccesskeyid", "x-amz-credential")
_NO_HEADERS = frozenset(("tagging", "x-amz-algorithm", "x-amz-credential", "x-amz-signature"))
"""Fields that only forms have: tags as a document, and the signature."""


class Posting:
    def __init__(
        self,
        store: ObjectStore,
        identity: Identity,
        registry: BucketNames,
        now_us: Callable[[], int],
        customer_key_networks: Sequence[Network] = (),
    ) -> None:
        self._customer_key_networks = customer_key_networks
        self._store = store
        self._identity = identity
        self._access = BucketAccess(store, registry)
        self._now_us = now_us
        self._acls = Acls(store)

    async def post_object(self, request: Request, bucket: bytes) -> Response:
        if wanted_encryption(request.headers) is not None:  # a bucket policy would see it, and the store would not
            raise S3Error("InvalidRequest", "A form asks for encryption in its fields, not in headers.")
        reader = FormReader(request.body, boundary_of(request.headers.get(b"content-type", b"")))
        fields = await reader.read_fields()
        if "key" in fields:
            fields["key"] = fields["key"].replace(_FILE_NAME, reader.file_name)
        user, policy = ANONYMOUS, ANY_FORM
        if any(name in fields for name in _CREDENTIALS):
            user = request.caller = await self._signer(fields)
            policy = parse_policy(fields["policy"])
            check_policy(policy, fields, bucket.decode(), self._now_us() / 1_000_000)
        key = request.form_key = check_key(_required(fields, "key").encode())
        headers = _headers(fields)
        check_known(headers)
        check_encryption(request, "PostObject", headers, self._customer_key_networks)
        content_type, metadata = object_metadata(headers)
        metadata |= _tags(fields)
        algorithm, announced = _announced_checksum(fields)
        body = FileBody(reader, policy)
        digesting = DigestingBody(body, algorithm) if algorithm else None
        if digesting is not None:
            body.at_end = lambda: _check_checksum(digesting, algorithm, announced)
        put = PutObjectRequest(
            content_type, metadata, late_metadata=digesting.checksum_metadata if digesting is not None else None
        )
        # Only fields have an effect on the object, so only they may meet a condition on its class or its ACL.
        others = {name: value for name, value in request.headers.items() if not name.startswith(b"x-amz-")}
        tags = {X_TAGGING: b""} | tags_as_headers(metadata)  # the field `tagging` wins, even if it has no tags
        facts = facts_of(request, "PostObject", others | headers, {}, _signature(user, fields), tags)
        who = Who(None if user is ANONYMOUS else user, facts=facts)
        settings = await self._access.admit_operation(who, "PostObject", bucket, key)
        request.account = settings.account
        PROJECT.set(settings.account)
        locks = lock_metadata(settings, headers, self._store.now_us)
        acl = await self._acls.of_object(user, settings, headers)
        storage = await requested_storage(self._store, settings, headers)
        put = replace(
            put, metadata={**put.metadata, **locks, **acl}, encryption=wanted_encryption(headers), storage=storage
        )
        info = await self._store.put_object(settings.account, bucket, key, digesting or body, put)
        return _answer(request, fields, bucket, key, info)

    async def _signer(self, fields: Mapping[str, str]) -> User:
        """Who signed the policy. Raises AccessDenied, InvalidAccessKeyId, SignatureDoesNotMatch, InvalidArgument."""
        version_4 = _is_version_4(fields)
        encoded = _required(fields, "policy")
        access_key = (
            _required(fields, "x-amz-credential").split("/")[0] if version_4 else _required(fields, "awsaccesskeyid")
        )
        signature = _required(fields, "x-amz-signature" if version_4 else "signature")
        user, secret = await signer_of(self._identity, access_key, fields.get("x-amz-security-token", "").encode())
        if version_4:
            expected = hmac.digest(_key_of_credential(fields, secret), encoded.encode(), "sha256").hex()
        else:
            expected = base64.b64encode(hmac.digest(secret.encode(), encoded.encode(), "sha1")).decode()
        if not hmac.compare_digest(expected.encode(), signature.encode()):
            raise S3Error("SignatureDoesNotMatch", fields=(("AWSAccessKeyId", access_key),))
        return user


class FileBody:
    """The file of a form as the body of a write (a `BodySource`), of a length within the policy's bounds."""

    def __init__(self, reader: FormReader, policy: PostPolicy) -> None:
        self._reader = reader
        self._policy = policy
        self._size_bytes = 0
        self.at_end: Callable[[], None] = _nothing
        """Called at the end of the file, to check what is known only then."""

    @property
    def length(self) -> int | None:
        return None

    async def read(self) -> bytes:
        """The next piece; b"" at the end. Raises EntityTooLarge, EntityTooSmall."""
        piece = await self._reader.read()
        self._size_bytes += len(piece)
        proposed = ("ProposedSize", str(self._size_bytes))
        if self._size_bytes > self._policy.length_max:
            fields = (proposed, ("MaxSizeAllowed", str(self._policy.length_max)))
            raise S3Error("EntityTooLarge", fields=fields, close=True)
        if not piece:
            if self._size_bytes < self._policy.length_min:
                raise S3Error("EntityTooSmall", fields=(proposed, ("MinSizeAllowed", str(self._policy.length_min))))
            self.at_end()
        return piece


def _is_version_4(fields: Mapping[str, str]) -> bool:
    return "x-amz-algorithm" in fields or "x-amz-signature" in fields


def _signature(user: User, fields: Mapping[str, str]) -> Signature:
    """What policies see of a verified form. One without a valid date is older than any limit."""
    if user is ANONYMOUS:
        return Signature(payload=UNSIGNED_PAYLOAD)
    signed_s = 0
    with suppress(ValueError):
        date = fields.get("x-amz-date", "")
        if f"/{date[:8]}/" in fields.get("x-amz-credential", ""):
            signed_s = parse_amz_date(date.encode())
    return Signature(IN_FORM, VERSION_4 if _is_version_4(fields) else VERSION_2, signed_s, UNSIGNED_PAYLOAD)


def _nothing() -> None:
    """A check that always passes."""


def _required(fields: Mapping[str, str], name: str) -> str:
    """A field that must be there and not be empty. Raises InvalidArgument."""
    value = fields.get(name)
    if not value:
        message = f"Bucket POST must contain a field named '{name}', before the file."
        raise invalid_argument(name, "", message)
    return value


def _headers(fields: Mapping[str, str]) -> dict[bytes, bytes]:
    """The fields that mean what headers of a PUT mean."""
    headers: dict[bytes, bytes] = {}
    for name, value in fields.items():
        if not (name.isascii() and name.replace("-", "").replace("_", "").replace(".", "").isalnum()):
            continue
        if has_control(value, ASCII_CONTROLS):
            raise invalid_argument(name, value, "A field that becomes a header must not hold control characters.")
        if name not in _NO_HEADERS:
            headers[b"x-amz-acl" if name == "acl" else name.encode()] = value.encode()
    return headers


def _tags(fields: Mapping[str, str]) -> dict[str, str]:
    """The tags in the form, which has them as a document, as metadata."""
    text = fields.get("tagging")
    if not text:
        return {}
    try:
        return {TAGGING: pack_tags(parse_tag_document(text.encode()))}
    except MalformedDocument as error:
        raise S3Error("MalformedXML") from error


def _announced_checksum(fields: Mapping[str, str]) -> tuple[str, str]:
    """Algorithm and value of the checksum among the fields; "" for none."""
    for algorithm in S3_ALGORITHMS:
        value = fields.get(f"x-amz-checksum-{algorithm}")
        if value is not None:
            return algorithm, value
    return "", ""


def _check_checksum(body: DigestingBody, algorithm: str, announced: str) -> None:
    if body.checksum_metadata()[f"checksum:{algorithm}"] != announced:
        raise S3Error("BadDigest", f"The {algorithm} you specified did not match the calculated checksum.")


def _key_of_credential(fields: Mapping[str, str], secret: str) -> bytes:
    """The version 4 signing key that the form's credential names."""
    parts = fields.get("x-amz-credential", "").split("/")
    if fields.get("x-amz-algorithm") != "AWS4-HMAC-SHA256" or len(parts) != 5 or parts[3:] != ["s3", "aws4_request"]:
        raise invalid_argument("X-Amz-Credential", fields.get("x-amz-credential", ""))
    return signing_key(secret, parts[1], parts[2])


def _answer(request: Request, fields: Mapping[str, str], bucket: bytes, key: bytes, info: ObjectInfo) -> Response:
    """A redirect, a document or nothing, as the form asks."""
    etag = f'"{info.etag}"'
    host = request.headers.get(b"host", b"").decode("latin-1")
    location = f"{request.scheme}://{host}{request.path.decode('latin-1').rstrip('/')}/{quote(key)}"
    headers: HeaderList = [(b"etag", etag.encode()), *checksum_headers(info.metadata)]
    headers += encryption_headers(info.envelope, _headers(fields), written=True)
    if info.consistency.degraded:
        headers.append(DEGRADED)
    redirect = fields.get("success_action_redirect") or fields.get("redirect")
    if redirect:
        parts = urlsplit(redirect)
        if parts.scheme in ("http", "https") and redirect.isprintable():
            added = urlencode({"bucket": bucket.decode(), "key": key.decode(), "etag": etag})
            query = f"{parts.query}&{added}" if parts.query else added
            target = urlunsplit((parts.scheme, parts.netloc, parts.path, query, parts.fragment))
            headers.append((b"location", target.encode()))
            return Response(303, headers)
    status = _STATUSES.get(fields.get("success_action_status", ""), 204)
    if status != 201:
        return Response(status, headers)
    content = (
        f"{element('Location', location)}{element('Bucket', bucket.decode())}{element('Key', key.decode())}"
        f"{element('ETag', etag)}"
    )
    headers.append(CONTENT_TYPE)
    return Response(201, headers, f"{DECLARATION}<PostResponse>{content}</PostResponse>".encode())
