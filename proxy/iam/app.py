"""The IAM and STS dialect: a request in, its signature verified, its caller's rights decided, an answer out.

Both APIs are a form that is posted to `/`, which means nothing in S3, so they share its port and clients need one endpoint.

Invariants:
- No IAM operation runs before the caller's right to it was checked here, and it sees only the caller's project.
- Credentials that are restricted or end by themselves can't call IAM, where they could create better ones. The exception
  is a role's session without session policies, which may do what the role was given.
- The signature always covers the body.
"""

from __future__ import annotations

import hashlib
import os
import time
from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final
from urllib.parse import urlencode

import trio

from proxy.access.conditions import Context, RequestFacts
from proxy.audit.requests import RequestAudit
from proxy.http.message import BodyTimeout, BodyTooLarge, MalformedBody, Refusal, Request, Response
from proxy.iam import credentials, entities, policies, providers, tags
from proxy.iam.audit import record_change
from proxy.iam.call import Call, Operation, parameter_of
from proxy.iam.issuers import Issuers
from proxy.iam.protocol import VERSIONS, IamError, Parameters, Result, invalid, render
from proxy.iam.sts import Signer, Sts
from proxy.identity.directory import Holder
from proxy.identity.directory_store import DirectoryChanged, DirectoryFull, read_directory
from proxy.identity.identity import Identity, origin_of
from proxy.identity.principals import with_current_policies
from proxy.identity.users import BadCredentials, ExpiredSession, IdentityError, UnknownAccessKey, User
from proxy.s3.errors import S3Error
from proxy.s3.signature import sigv4
from proxy.s3.xml import DocumentTooLong, read_body
from proxy.store.data_format import has_format_3
from proxy.store.model import StoreError
from proxy.store.store import ObjectStore

BODY_BYTES_MAX: Final = 128 * 1024
"""Room for the longest policy, percent-encoded, and a token."""
_ATTEMPTS: Final = 20
_WEB_IDENTITY: Final = "AssumeRoleWithWebIdentity"
_FORM: Final = b"application/x-www-form-urlencoded"
_VERSION_PARAMETERS: Final = frozenset(f"Version={version}".encode() for version in VERSIONS.values())


def is_iam_request(request: Request) -> bool:
    """Whether a request for the path `/` is one of IAM or STS."""
    if request.query:
        return request.method in ("GET", "POST") and not _VERSION_PARAMETERS.isdisjoint(request.query.split(b"&"))
    return request.method == "POST" and request.headers.get(b"content-type", b"").lower().startswith(_FORM)


class IamApp:
    """IAM and STS of one process. `clock` gives seconds since 1970."""

    def __init__(
        self,
        store: ObjectStore,
        identity: Identity,
        issuers: Issuers,
        *,
        clock: Callable[[], float] = time.time,
        random_bytes: Callable[[int], bytes] = os.urandom,
        audit: RequestAudit | None = None,
    ) -> None:
        self._audit = audit
        self._store = store
        self._identity = identity
        self._clock = clock
        self._random_bytes = random_bytes
        self._verifier = sigv4.Verifier()
        self._sts = Sts(store, identity.session_tokens, issuers)
        self._turns: defaultdict[str, trio.Lock] = defaultdict(trio.Lock)
        """By project: requests of one process don't compete for its directory."""
        self.operations = {
            **entities.operations(),
            **credentials.operations(),
            **policies.operations(),
            **providers.operations(issuers),
            **tags.operations(),
        }

    async def handle(self, request: Request) -> Response:
        """Answer one request. Raises only `ClientDisconnected`, `trio.Cancelled`, and what is our own defect."""
        headers = [(b"content-type", b"text/xml"), (b"x-amzn-requestid", request.transaction_id.encode())]
        service, body = "iam", None
        try:
            body = await _body_of(request)
            parameters = self._parameters(request.query, body)
            name = parameters.name("Action")
            if name in (*self._sts.signed, _WEB_IDENTITY) or parameters.text("Version", "") == VERSIONS["sts"]:
                service = "sts"
            result = await self._answer(request, body, service, name, parameters)
        except (IamError, IdentityError, StoreError) as cause:
            error = _as_iam_error(cause)
            shown = {
                "Type": "Sender" if error.status < 500 else "Receiver",
                "Code": error.code,
                "Message": error.message,
            }
            document = render("ErrorResponse", service, {"Error": shown, "RequestId": request.transaction_id})
            return Refusal(error.status, str(cause), headers, document, close=body is None)
        content: Result = {f"{name}Result": result, "ResponseMetadata": {"RequestId": request.transaction_id}}
        return Response(200, [*headers, (b"cache-control", b"no-store")], render(f"{name}Response", service, content))

    async def run_for(self, user: User, name: str, values: Mapping[str, str], facts: RequestFacts) -> Result | None:
        """Run an operation of IAM for a user whom the caller has authenticated. Raises IamError."""
        context = Context(f"iam:{name}", user, facts, self._clock())._replace(account=user.account)
        return await self._run(self.operations[name], user, self._parameters(b"", urlencode(values).encode()), context)

    async def _answer(
        self, request: Request, body: bytes, service: str, name: str, parameters: Parameters
    ) -> Result | None:
        facts = RequestFacts(request.client, request.scheme == "https", request.headers)
        context = Context(f"{service}:{name}", None, facts, self._clock())
        if name == _WEB_IDENTITY:
            return await self._sts.assume_role_with_web_identity(parameters, context)
        if name not in (self.operations if service == "iam" else self._sts.signed):
            raise IamError("NotImplemented", f"{name} is not implemented.")
        signer = await self._authenticate(request, body, service, parameters)
        context = context._replace(user=signer.user, account=signer.user.account)
        if service == "sts":
            return await self._sts.signed[name](signer, parameters, context)
        status = 500
        try:
            result = await self._run(self.operations[name], signer.user, parameters, context)
            status = 200
        except (IamError, IdentityError, StoreError) as error:
            status = _as_iam_error(error).status
            raise
        finally:
            if self._audit is not None:
                record_change(self._audit, request, signer.user, name, parameters, status)
        return result

    async def _authenticate(self, request: Request, body: bytes, service: str, parameters: Parameters) -> Signer:
        query, headers = request.query, request.headers
        if not sigv4.has_claim(query, headers):
            raise IamError("MissingAuthenticationToken", "The request needs a signature of version 4.")
        token = headers.get(b"x-amz-security-token") or parameters.text("X-Amz-Security-Token", "", 8192).encode()
        digest = hashlib.sha256(body).hexdigest()
        try:
            claim = sigv4.parse_claim(query, headers | {b"x-amz-content-sha256": digest.encode()}, service)
            user, secret = await self._identity.by_access_key(claim.access_key, token)
            claim = replace(claim, payload=digest)
            self._verifier.verify(claim, secret, request.method, request.path, query, headers, self._clock())
        except S3Error as error:
            raise IamError(
                "SignatureDoesNotMatch" if error.status == 403 else "IncompleteSignature", error.message
            ) from None
        return Signer(user, origin_of(user, claim.access_key, secret))

    def _parameters(self, query: bytes, body: bytes) -> Parameters:
        parameters = Parameters(query, body)
        parameters.beside_0_2 = not has_format_3(self._store.cluster)
        return parameters

    async def _run(self, operation: Operation, user: User, parameters: Parameters, context: Context) -> Result | None:
        """Run an operation of IAM; again if another process changed the directory first."""
        if user.is_confined or user.key_expires_us:
            raise IamError(
                "AccessDenied", "An access key that is restricted or expires can't call IAM, nor can its sessions."
            )
        if user.session is not None and (user.session.is_narrowed or not user.session.role_id):
            raise IamError("AccessDenied", "A session without a role or with a session policy can't call IAM.")
        named = [parameter_of(operation.about)] if operation.about and not operation.creates else []
        parameters.check_known([*named, *operation.parameters.split()])
        async with self._turns[user.project]:
            for attempt in range(_ATTEMPTS):
                directory = await read_directory(self._store, user.project)
                user = with_current_policies(directory, user)
                call = Call(
                    user=user,
                    parameters=parameters,
                    context=context._replace(user=user),
                    directory=directory,
                    store=self._store,
                    identity=self._identity,
                    random_bytes=self._random_bytes,
                )
                try:
                    return await operation.run(_authorized(operation, call))
                except DirectoryChanged:
                    await trio.sleep(attempt * self._random_bytes(1)[0] / 10_000)
        raise IamError("ServiceUnavailable", "Too many others are changing this project's IAM entities; try again.")


def _authorized(operation: Operation, call: Call) -> Call:
    """The call with IAM's condition keys, if its caller may make it. Raises AccessDenied."""
    if call.user.iam is None:
        return call
    entity = None
    if operation.about is None:
        path = call.parameters.text("PathPrefix", "/")
        arn = f"arn:aws:iam::{call.user.project}:{operation.lists}{path}"
    elif operation.creates:
        arn = call.directory.arn(call.proposed(operation.about))
    else:
        entity, arn = call.look_up(operation.about)
    boundary = call.parameters.text("PermissionsBoundary", "") or (
        entity.boundary if isinstance(entity, Holder) else ""
    )
    given = {
        "iam:permissionsboundary": boundary or None,
        "iam:policyarn": call.parameters.text("PolicyArn", "") or None,
        **tags.request_keys(tags.requested_tags(call.parameters), call.parameters.members("TagKeys")),
        **tags.resource_keys(entity),
    }
    call = replace(call, context=call.context._replace(given=given))
    call.require(arn)
    return call


async def _body_of(request: Request) -> bytes:
    try:
        return await read_body(request.body, BODY_BYTES_MAX)
    except (DocumentTooLong, BodyTooLarge):
        raise invalid(f"A request must not be longer than {BODY_BYTES_MAX} bytes.") from None
    except (MalformedBody, BodyTimeout):
        raise invalid("The request's body is incomplete.") from None


def _as_iam_error(error: Exception) -> IamError:
    match error:
        case IamError():
            return error
        case ExpiredSession():
            return IamError("ExpiredToken", "The security token included in the request is expired.")
        case UnknownAccessKey() | BadCredentials():
            return IamError("InvalidClientTokenId", "The access key or security token in the request is invalid.")
        case DirectoryFull():
            return IamError("LimitExceeded", f"No room: {error}.")
        case StoreError():
            return IamError("ServiceUnavailable", "The store can't be read or written now; try again.")
        case _:
            return IamError("ServiceFailure", "The project's IAM records can't be used; the proxy's log says why.")
