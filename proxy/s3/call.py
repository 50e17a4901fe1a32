"""One S3 request, authenticated and taken apart: what every operation is given."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Final, TypeAlias

from proxy.access.authorization import RequestFacts, Who
from proxy.access.facts import NO_HEADERS
from proxy.http.message import Request, Response
from proxy.identity.users import User
from proxy.s3.body.payload import Payload
from proxy.s3.errors import S3Error
from proxy.s3.facts import Claim, facts_of, signature_of
from proxy.s3.replica_extras import NO_EXTRAS
from proxy.s3.xml import DocumentTooLong, MalformedDocument, parse_async, read_body
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.model import Metadata
from proxy.store.streams import BytesBody, EmptyBody

if TYPE_CHECKING:
    from xml.etree.ElementTree import Element

ANONYMOUS: Final = User("", "anonymous")
"""Whoever sends a request without a signature. No project can be called that."""


class Call:
    """An operation to do: who asks, of what, with which parameters and body.

    `account` is where the bucket is: the caller's own, or another one that lets the caller in.
    """

    __slots__ = (
        "account",
        "body",
        "bucket",
        "claim",
        "headers",
        "implied",
        "key",
        "operation",
        "parameters",
        "replica",
        "request",
        "settings",
        "user",
    )

    def __init__(
        self,
        request: Request,
        user: User,
        operation: str,
        bucket: bytes,
        key: bytes,
        parameters: Mapping[str, str],
        body: Payload | EmptyBody | BytesBody,
        headers: Mapping[bytes, bytes] | None = None,
        claim: Claim = None,
    ) -> None:
        self.request = request
        self.headers: Mapping[bytes, bytes] = request.headers if headers is None else headers
        """Those of the request, and those that its URL carries in the query (see `query_headers`)."""
        self.implied = NO_HEADERS
        """The headers that stand for what its body, its upload or its source brings, for policies."""
        self.claim = claim
        """Its verified signature."""
        self.user = user
        self.account = user.account
        self.settings: ContainerSettings
        """The bucket's, from before the operation starts; the defaults where it is about no bucket, or makes one."""
        self.operation = operation
        self.bucket = bucket
        self.key = key
        self.parameters = parameters
        self.replica = NO_EXTRAS
        """What another site has sent along, once `Replicas` has admitted it."""
        self.body = body
        """The payload: framing removed, and checked against all that the client announced of it when read to its end."""

    @property
    def who(self) -> Who:
        """Who asks, for `proxy.access`."""
        return Who(None if self.user is ANONYMOUS else self.user, self.headers.get(b"referer"), None, self.facts)

    @property
    def facts(self) -> RequestFacts:
        """What a policy's conditions look at."""
        signature = signature_of(self.request, self.claim)
        return facts_of(self.request, self.operation, self.headers, self.parameters, signature, self.implied)

    @property
    def content_md5(self) -> bytes | None:
        """What Content-MD5 says, 16 bytes."""
        return self.body.content_md5 if isinstance(self.body, Payload) else None

    @property
    def late_metadata(self) -> Callable[[], Metadata] | None:
        """Gives the checksums of the body, once it is read; None where it has none."""
        return self.body.late_metadata if isinstance(self.body, Payload) and self.body.announced.algorithm else None

    @property
    def version(self) -> str | None:
        """The id of the version that is meant; None for the newest."""
        return self.parameters.get("versionId")

    @property
    def bucket_text(self) -> str:
        """The bucket's name, for documents."""
        return self.bucket.decode()

    @property
    def key_text(self) -> str:
        """The key, for documents."""
        return self.key.decode()

    async def document(self, root: str, bytes_max: int) -> Element:
        """The request's body as an XML document. Raises MalformedXML and its like."""
        text = await self.whole_body(bytes_max)
        if not text:
            raise S3Error("MissingRequestBodyError")
        try:
            return await parse_async(text, root)
        except MalformedDocument as error:
            raise S3Error("MalformedXML") from error

    async def whole_body(self, bytes_max: int) -> bytes:
        """A short body. Raises MaxMessageLengthExceeded."""
        try:
            return await read_body(self.body, bytes_max)
        except DocumentTooLong:
            raise S3Error(
                "MaxMessageLengthExceeded", fields=(("MaxMessageLengthBytes", str(bytes_max)),), close=True
            ) from None


Operation: TypeAlias = Callable[[Call], Awaitable[Response]]
