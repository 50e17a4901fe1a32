"""One request on its way through the dialect, and what all its operations share.

`Service` is what lives as long as the process: the store, the users, the settings, the clock. `Call` is one request: what
it is about, who asks, and its query's parameters. Operations are functions of the two; they hold nothing between requests.

What the caller may do is decided by `proxy.access.authorization`, before the operation for what the request names, and by
operations that touch a second container for that one.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from types import MappingProxyType

from proxy.access.authorization import Action, Refused, RequestFacts, SignedUrl, Who, authorize
from proxy.access.facts import IN_FORM, IN_HEADER, IN_QUERY, NO_HEADERS, Signature, unsigned_payload
from proxy.http.message import BodyReader, Request, Response, parse_query
from proxy.identity.identity import Identity, User
from proxy.sites.service import Sites
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.model import Conditions, Metadata, NoSuchContainer, ObjectInfo
from proxy.store.names import ObjectName
from proxy.store.store import ObjectStore
from proxy.swift.errors import SwiftError
from proxy.swift.facts import acls_as_headers, conditions_as_headers
from proxy.swift.paths import Target
from proxy.swift.settings import SwiftSettings
from ringstead_common.text import plain_utf8

NO_PARAMETERS: Mapping[str, str] = MappingProxyType({})


class Service:
    """What the operations of all requests share."""

    __slots__ = ("clock", "identity", "perform", "settings", "sites", "store")

    def __init__(
        self, store: ObjectStore, identity: Identity, settings: SwiftSettings, clock: Callable[[], float]
    ) -> None:
        self.store = store
        self.identity = identity
        self.settings = settings
        self.clock = clock
        """Seconds since 1970."""
        self.perform: Callable[[Service, Call], Awaitable[Response]]
        """Routes, authorizes and runs a call (see subrequests). The app sets it."""
        self.sites: Sites
        """The sites for container sync. The app sets it."""

    def expiry_time_s(self) -> float:
        """The time by which X-Delete-At is judged. In a copy of a cluster it never comes."""
        return 0.0 if self.store.cluster.is_copy else self.clock()


class Call:
    """One request to an account, a container or an object."""

    __slots__ = (
        "account",
        "by_form",
        "container",
        "found",
        "headers",
        "implied",
        "imported",
        "inherited",
        "linked",
        "location",
        "name",
        "owner",
        "parameters",
        "request",
        "settings",
        "signed",
        "user",
        "version",
    )

    def __init__(
        self, request: Request, target: Target, user: User | None, owner: bool, *, signed: SignedUrl | None = None
    ) -> None:
        self.request = request
        self.headers = request.headers
        self.account, self.container, self.name = target
        self.user = user
        """None: nobody in particular."""
        self.signed = signed
        self.by_form = False
        """`signed` comes from a form, not from a temporary URL."""
        self.implied = NO_HEADERS
        """What policies see: what the PUT of a copy takes from its source, as S3's headers."""
        self.owner = owner
        """Whether the account is the caller's own."""
        self.settings: ContainerSettings
        """The container's, from before the operation starts; the defaults where there is none yet."""
        self.parameters: Mapping[str, str] = parse_query(request.query) if request.query else NO_PARAMETERS
        self.location = b""
        """The path that a symbolic link has led this request to."""
        self.linked: ObjectName | None = None
        """The object that it has reached there."""
        self.found: ObjectInfo | None = None
        """The object that a GET or HEAD has answered with, for whoever made the subrequest."""
        self.imported: Conditions | None = None
        """The conditions of a write that was admitted as an import (see imports)."""
        self.inherited: Metadata | None = None
        """The source's metadata in the PUT of a copy. The headers add to it."""
        self.version: str | None = None
        """The store's id of the version that `?version-id=` names; None: the current one."""

    def version_of(self, name: tuple[str, bytes, bytes]) -> str | None:
        """`version` for the object of the request's path. Segments and targets of links are read as they are now."""
        return self.version if self.version and name == (self.account, self.container, self.name) else None

    @property
    def sees_secrets(self) -> bool:
        """Whether answers show ACLs and the keys of temporary URLs. With such a key a reader could write."""
        return self.owner and not (self.user is not None and self.user.reader)

    @property
    def who(self) -> Who:
        """Who asks, for `proxy.access`."""
        return Who(self.user, self.headers.get(b"referer"), self.signed, self.facts, True)

    @property
    def facts(self) -> RequestFacts:
        """What a policy's conditions look at."""
        headers, request = self.headers, self.request
        kept: dict[bytes, bytes] = {name: headers[name] for name in (b"referer", b"user-agent") if name in headers}
        kept.update(conditions_as_headers(request.method, headers) if self.name else acls_as_headers(headers))
        kept.update(self.implied)
        parameters = _as_in_s3(self.parameters) if self.version is None else {"versionId": self.version}
        payload = unsigned_payload(request.method)
        if self.signed is None:
            signature = Signature(None if self.user is None else IN_HEADER, payload=payload)
        else:  # it does not say when it was signed, so it is older than any limit
            signature = Signature(IN_FORM if self.by_form else IN_QUERY, signed_s=0, payload=payload)
        return RequestFacts(request.client, request.scheme == "https", kept, parameters, request.tls_version, signature)

    def parameter(self, name: str) -> bytes:
        """A parameter as a name's bytes; b"" if it is not given. Raises SwiftError 400 for what is no UTF-8."""
        value = self.parameters.get(name)
        if not value:
            return b""
        try:
            return value.encode()
        except UnicodeEncodeError:
            raise SwiftError(400, f'"{name}" parameter not valid UTF-8') from None


def _as_in_s3(parameters: Mapping[str, str]) -> Mapping[str, str]:
    """What a listing's parameters are called in S3."""
    if not parameters:
        return parameters
    found = {
        name: parameters[own]
        for name, own in (("prefix",) * 2, ("delimiter",) * 2, ("max-keys", "limit"))
        if own in parameters
    }
    path = parameters.get("path")
    if path is not None:
        found |= {"prefix": path.rstrip("/") + "/" if path else "", "delimiter": "/"}
    return found


async def authorized(
    service: Service, call: Call, action: Action, account: str, container: bytes, name: bytes = b""
) -> ContainerSettings:
    """The settings of a container where the caller may do this; the defaults where there is no such container.

    Raises Refused, Unavailable.
    """
    try:
        version = call.version_of((account, container, name))
        return await authorize(service.store, call.who, action, account, container, name, version=version)
    except NoSuchContainer:
        return ContainerSettings(account, container)  # the operation says so, each in its own way


def refusal(call: Call) -> SwiftError:
    """What someone is told who may not: 401 if we do not know who it is, else 403."""
    return SwiftError(401 if call.user is None else 403)


async def check_read(service: Service, call: Call, account: str, container: bytes, *, listing: bool = False) -> None:
    """Whether the caller may read in a container. Raises SwiftError 401 or 403. Kept for programs that import it."""
    try:
        await authorized(service, call, Action.LIST_BUCKET if listing else Action.GET_OBJECT, account, container)
    except Refused as error:
        raise refusal(call) from error


async def check_write(service: Service, call: Call, account: str, container: bytes) -> None:
    """Whether the caller may write in a container. Raises SwiftError 401 or 403. Kept for programs that import it."""
    try:
        await authorized(service, call, Action.PUT_OBJECT, account, container)
    except Refused as error:
        raise refusal(call) from error


async def read_whole(body: BodyReader, bytes_max: int) -> bytes:
    """A short body of text, without an editor's byte-order mark. Raises SwiftError 413 beyond `bytes_max`."""
    if body.length is not None and body.length > bytes_max:
        raise SwiftError(413, f"the body is longer than {bytes_max} bytes")
    pieces: list[bytes] = []
    held = 0
    while piece := await body.read():
        held += len(piece)
        if held > bytes_max:
            raise SwiftError(413, f"the body is longer than {bytes_max} bytes")
        pieces.append(piece)
    return plain_utf8(b"".join(pieces))
