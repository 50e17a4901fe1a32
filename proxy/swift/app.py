"""The Swift dialect: a request in, the operation that it means, a response out.

    /info                          what this cluster can do
    /auth/v1.0                     a token for a name and a password
    /v1/ACCOUNT[/CONTAINER[/OBJECT]]

Each method of each kind of thing is one function of (service, call); the tables below are the whole routing. Who asks is
settled here, before any operation runs: a user (one dictionary look-up for a token seen lately), the bearer of a signed URL,
or anybody; then whether they may (`proxy.access.authorization`). Errors of every kind become responses here too.

Invariant: an operation runs only if its caller may do what it does; the operations that touch a second container (copies,
large objects, bulk) ask for themselves about that one.
"""

from __future__ import annotations

import re
import time
from collections.abc import Awaitable, Callable
from functools import partial

from proxy.access.authorization import Action, Refused, SignedUrl, owned
from proxy.access.container_acl import owns
from proxy.access.operations import NEEDS
from proxy.access.side_permissions import authorize_side, authorize_sides, has_policies
from proxy.audit.requests import RequestAudit
from proxy.http import stages
from proxy.http.message import Request, Response
from proxy.identity.identity import Identity, User
from proxy.sites.registry import SEALING_PURPOSE
from proxy.sites.service import Sites
from proxy.store.bucket_settings.cors import CACHEABLE
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.exemptions import BEYOND_PROJECT_QUOTA, OPEN_EXPIRED, exempt
from proxy.store.names import ObjectName
from proxy.store.store import ObjectStore
from proxy.swift import auth, callers, cors
from proxy.swift.audit import audited
from proxy.swift.call import Call, Service, authorized
from proxy.swift.containers import (
    delete_account,
    delete_container,
    get_account,
    get_container,
    head_account,
    head_container,
    post_account,
    post_container,
    put_account,
    put_container,
)
from proxy.swift.errors import SwiftError, response_to
from proxy.swift.expiry import may_open_expired
from proxy.swift.imports import IMPORT, as_import
from proxy.swift.info import answer_info
from proxy.swift.metadata import truthy
from proxy.swift.objects import tempurl
from proxy.swift.objects.archives import extract_archive, is_extraction
from proxy.swift.objects.bulk import bulk_delete
from proxy.swift.objects.copying import copy_object, put_copy
from proxy.swift.objects.reading import get_object, head_object
from proxy.swift.objects.segments import delete_manifest, put_manifest
from proxy.swift.objects.writing import delete_object, post_object, put_object
from proxy.swift.paths import Target, parse_path, quote_name
from proxy.swift.settings import SwiftSettings
from proxy.swift.unsupported import refuse_unsupported
from proxy.swift.versions.objects import choose_version, with_versions
from proxy.swift.web import etags, forms, static
from proxy.version import installed_version
from storage_node.wire.shares import PROJECT

Operation = Callable[[Service, Call], Awaitable[Response]]

_ID_EXTRA_BYTES_MAX = 32
"""The length of what a client adds to the transaction id, so that it finds its requests in the log."""
_OTHER_VERSION = re.compile(rb"/v[\d.]+/.")

_ACCOUNT: dict[str, Operation] = {
    "GET": get_account,
    "HEAD": head_account,
    "PUT": put_account,
    "POST": post_account,
    "DELETE": delete_account,
}
_CONTAINER: dict[str, Operation] = {
    "GET": get_container,
    "HEAD": head_container,
    "PUT": put_container,
    "POST": post_container,
    "DELETE": delete_container,
}
_OBJECT: dict[str, Operation] = {
    "GET": get_object,
    "HEAD": head_object,
    "PUT": put_object,
    "POST": post_object,
    "DELETE": delete_object,
    "COPY": copy_object,
}
_ACTIONS: dict[Operation, Action] = {
    get_account: Action.LIST_ALL_MY_BUCKETS,
    head_account: Action.LIST_ALL_MY_BUCKETS,
    put_account: Action.ADMINISTER_ACCOUNT,
    post_account: Action.MANAGE_ACCOUNT,
    delete_account: Action.ADMINISTER_ACCOUNT,
    get_container: Action.LIST_BUCKET,
    head_container: Action.LIST_BUCKET,
    put_container: Action.CREATE_BUCKET,
    post_container: Action.MANAGE_BUCKET,
    delete_container: Action.DELETE_BUCKET,
    get_object: Action.GET_OBJECT,
    head_object: Action.GET_OBJECT,
    put_object: Action.PUT_OBJECT,
    post_object: Action.PUT_OBJECT,
    delete_object: Action.DELETE_OBJECT,
    copy_object: Action.GET_OBJECT,
    put_copy: Action.PUT_OBJECT,
    put_manifest: Action.PUT_OBJECT,
    delete_manifest: Action.DELETE_OBJECT,
}
"""What an operation does with the thing that its path names."""
_AS_IN_S3: dict[Operation, str] = {
    put_container: "CreateBucket",
    put_object: "PutObject",
    put_manifest: "PutObject",
    post_object: "PutObject",
    delete_object: "DeleteObject",
    delete_manifest: "DeleteObject",
}
"""The rows of `NEEDS` for operations that can need side permissions."""
_OF_SUBREQUESTS: frozenset[Operation] = frozenset((bulk_delete, copy_object, put_copy, delete_manifest))
"""Operations whose every step is authorized by itself. A user who is refused the path can still try them."""


class SwiftApp:
    """The Swift dialect of one process."""

    def __init__(
        self,
        store: ObjectStore,
        identity: Identity,
        settings: SwiftSettings | None = None,
        clock: Callable[[], float] = time.time,
        audit: RequestAudit | None = None,
    ) -> None:
        settings = settings or SwiftSettings()
        self._service = Service(store, identity, settings, clock)
        self._service.perform = perform if audit is None else audited(audit, perform)
        self.sites = self._service.sites = Sites(store, identity.sealer(SEALING_PURPOSE))
        self._quoting_accounts = store.accounts.quoted_etags
        self._with_cors = store.containers.with_cors
        self._default_cors = store.default_cors
        self._version = installed_version()

    async def handle(self, request: Request) -> Response:
        """Answer a request. Raises only for what is a defect of ours."""
        if b"x-trans-id-extra" in request.headers:
            request.transaction_id += "-" + quote_name(request.headers[b"x-trans-id-extra"][:_ID_EXTRA_BYTES_MAX])
        try:
            response = await self._answer(request)
        except Exception as error:
            response = response_to(error, request.path)
        if b"origin" in request.headers and request.method != "OPTIONS":
            await cors.answer_page(self._service, request, response.headers)
        if (self._with_cors or self._default_cors.rules) and request.method in CACHEABLE:
            cors.vary(self._service, request, response.headers)
        response.headers.append((b"X-Openstack-Request-Id", request.transaction_id.encode("ascii")))
        return response

    async def run_for(self, user: User, request: Request, target: Target) -> Response:
        """Run a request for a user whom the caller has authenticated. Raises what `errors.translated` knows."""
        return await perform(self._service, Call(request, target, user, owns(user, target.account)))

    async def _answer(self, request: Request) -> Response:
        path = request.path
        if not path.startswith(b"/v1/"):
            return await self._answer_elsewhere(request)
        service = self._service
        target = parse_path(path, service.settings, request.method)
        headers = request.headers
        method = request.method
        token = headers.get(b"x-auth-token") or headers.get(b"x-storage-token")
        signed = service.settings.tempurl and bool(request.query) and tempurl.is_signed(request.query)
        user: User | None = None
        scope: SignedUrl | None = None
        if method == "OPTIONS":
            return await cors.preflight(service, target, headers, allow_header(target))
        if method == "POST" and (boundary := forms.boundary_of(request)):
            return await forms.post_form(service, request, target, boundary)
        if request.query and method == "PUT" and is_extraction(request):
            return await extract_archive(service, request, target, self._answer)
        if signed:
            scope = SignedUrl(*target, container_only=await tempurl.check_signature(service, request, target))
        elif token:
            user = service.identity.known_token(token)
            if user is None or callers.SERVICE_TOKEN in headers:
                user = await callers.caller_of(service, headers)
        if callers.ACCOUNT_ACL_HEADER in headers and not signed:
            callers.requested_account_acl(headers)  # as in Swift, whatever the request is about
        request.caller = user
        call = Call(request, target, user, signed or owns(user, target.account), signed=scope)
        if signed:
            tempurl.restrict(call)
        if request.in_cohort:
            await stages.enter(stages.OPERATE)
        try:
            if (user is None or b"x-web-mode" in headers) and static.is_visit(call):
                response = await static.serve(service, call)
            elif call.name:  # objects are not audited
                response = await perform(service, call)
            else:
                response = await service.perform(service, call)
        except SwiftError as error:
            if error.headers and etags.wants_quotes(service, service.store.cached_settings(*target[:2])):
                error.headers = etags.quoted(list(error.headers))
            if signed:
                error.headers = shown = list(error.headers)
                tempurl.hide_metadata(shown)
            raise
        if call.name and (call.settings.quoted_etags or self._quoting_accounts or service.settings.quoted_etags):
            etags.quote_if_wanted(service, call.settings, response)
        if signed:
            tempurl.finish(call, response)
        return response

    async def _answer_elsewhere(self, request: Request) -> Response:
        if auth.is_login(request.path):
            return await auth.authenticate(self._service, request)
        path = request.path
        if path == b"/info":
            return await answer_info(self._service, request, self._version)
        if path.startswith(b"/v1.0/"):
            request.path = b"/v1" + path.removeprefix(b"/v1.0")
            return await self._answer(request)
        if _OTHER_VERSION.match(path):
            raise SwiftError(400, "the path must begin with /v1/")
        raise SwiftError(404) if path.startswith(b"//") else SwiftError(412, "Bad URL")


async def perform(service: Service, call: Call) -> Response:
    """Run what a request means, if its caller may. Subrequests begin here."""
    user, account, container, name = call.user, call.account, call.container, call.name
    operation = operation_of(call)
    refuse_unsupported(call)
    action = _action_of(operation, call, user)
    names_version = "version-id" in call.parameters and bool(name)
    if names_version:
        action = await choose_version(service, call, action)
    settings = None
    if user is not None:
        settings = owned(service.store, user, account, container, action, name, call)
    try:
        call.settings = settings or await authorized(service, call, action, account, container, name)
    except Refused:
        if user is None or operation not in _OF_SUBREQUESTS or IMPORT in call.headers:
            raise
        call.settings = ContainerSettings(account, container)
        return await operation(service, call)
    if not (name or call.owner) and user is not None:
        await callers.settle_privileges(service, call)
    if operation in _AS_IN_S3 and has_policies(user, call.settings):
        await _check_sides(service, call, _AS_IN_S3[operation])
    call.request.account = account
    PROJECT.set(account)
    if names_version or (name and (call.settings.versioning or call.settings.archive is not None)):
        operation = partial(with_versions, operation)
    if b"x-open-expired" in call.headers or (user is not None and user.is_reseller and user.account != account):
        operation = _with_exemptions(service, call, operation)
    if IMPORT in call.headers:
        return await as_import(operation, service, call)
    return await operation(service, call)


async def _check_sides(service: Service, call: Call, operation: str) -> None:
    """Check a write's side permissions. Setting an expiry deletes the object, only later. Raises Refused."""
    who = call.who
    await authorize_sides(service.store, who, NEEDS[operation], call.settings, call.name, call.version)
    if operation == "PutObject" and (call.headers.get(b"x-delete-at") or call.headers.get(b"x-delete-after")):
        name = ObjectName(call.account, call.container, call.name)
        await authorize_side(service.store, who._replace(part_of=Action.PUT_OBJECT), Action.DELETE_OBJECT, name)


def operation_of(call: Call) -> Operation:
    """What a request means. Raises SwiftError 405."""
    method = call.request.method
    operation = table_of(call).get(method)
    if operation is None:
        raise SwiftError(405, headers=((b"Allow", allow_header(Target(call.account, call.container, call.name))),))
    if "bulk-delete" in call.parameters and method in ("POST", "DELETE"):
        return bulk_delete  # whatever the path: the names are in the body
    if operation is put_object:
        if call.headers.get(b"x-copy-from"):
            return put_copy
        if call.parameters.get("multipart-manifest") == "put":
            return put_manifest
    elif operation is delete_object and call.parameters.get("multipart-manifest") == "delete":
        return delete_manifest
    return operation


def _with_exemptions(service: Service, call: Call, operation: Operation) -> Operation:
    """Administrators pass the quotas of other projects. Expired objects open if allowed, but not to a signed URL."""
    if call.user is not None and call.user.is_reseller and call.user.account != call.account:
        operation = exempt(BEYOND_PROJECT_QUOTA, operation)
    asked = truthy(call.headers.get(b"x-open-expired")) and may_open_expired(call.request.method, call.headers)
    if asked and service.settings.allow_open_expired and call.signed is None:
        operation = exempt(OPEN_EXPIRED, operation)
    return operation


def _action_of(operation: Operation, target: Call, user: User | None) -> Action:
    if operation is bulk_delete:  # the names are in its body, and asked about one by one
        if user is not None and user.iam is not None and user.account == target.account:
            return Action.DELETE_OBJECTS
        return Action.DELETE_OBJECT if target.name else Action.MANAGE_BUCKET
    if operation is get_container and "versions" in target.parameters:
        return Action.LIST_BUCKET_VERSIONS
    return _ACTIONS[operation]


def table_of(target: Target | Call) -> dict[str, Operation]:
    """The methods of an account, a container or an object."""
    return _OBJECT if target.name else _CONTAINER if target.container else _ACCOUNT


def allow_header(target: Target) -> bytes:
    """The methods that a 405 and OPTIONS name."""
    return ", ".join(sorted((*table_of(target), "OPTIONS"))).encode()
