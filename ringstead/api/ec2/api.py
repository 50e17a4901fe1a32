"""The EC2 endpoint at /ec2: the signature, the action's rule, and errors in EC2's form.

Requests are signed with the S3 keys. Every refusal is a 4xx, since SDKs repeat a 5xx.
"""

from __future__ import annotations

import hashlib
import uuid
from dataclasses import replace
from typing import Final

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from proxy.iam.call import caller_arn
from proxy.identity.users import BadCredentials, UnknownUser, User
from proxy.s3.errors import S3Error
from proxy.s3.signature import sigv4
from ringstead.api.core.backend import Backend
from ringstead.api.core.call import Call, Json, read_body
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import audit_entry, refusal_for
from ringstead.api.ec2 import (
    addresses,
    catalog,
    instances,
    interfaces,
    key_pairs,
    launch,
    security_groups,
    tags,
    volumes,
)
from ringstead.api.ec2.protocol import NAMESPACE, Action, parse_parameters, render
from scheduler.errors import ErrorKind, ServiceError
from scheduler.networks.errors import Unenforceable
from scheduler.parsing.parser_pool import run_linear_parser
from scheduler.records.store import NameTaken
from scheduler.transactions.operations import InUse

ACTIONS: Final[dict[str, Action]] = {
    name: action
    for module in (addresses, catalog, instances, interfaces, key_pairs, launch, security_groups, tags, volumes)
    for name, action in module.actions.items()
}
_CODE_OF_STATUS: Final = {403: "UnauthorizedOperation", 409: "IncorrectState", 500: "InternalError", 503: "Unavailable"}
_CODE_OF_KIND: Final = {ErrorKind.QUOTA: "ResourceLimitExceeded", ErrorKind.CAPACITY: "InsufficientCapacity"}
_DUPLICATES: Final = {
    "AuthorizeSecurityGroupEgress": "InvalidPermission.Duplicate",
    "AuthorizeSecurityGroupIngress": "InvalidPermission.Duplicate",
    "CreateImage": "InvalidAMIName.Duplicate",
    "CreateKeyPair": "InvalidKeyPair.Duplicate",
    "CreateSecurityGroup": "InvalidGroup.Duplicate",
    "ImportKeyPair": "InvalidKeyPair.Duplicate",
    "ModifySecurityGroupRules": "InvalidPermission.Duplicate",
}


def ec2_routes(backend: Backend) -> list[Route]:
    """The routes for Starlette's router. SDKs differ in the slash at the end."""
    verifier = sigv4.Verifier()

    async def answer(request: Request) -> Response:
        return await _answer(Call(request, backend, str(uuid.uuid4())), verifier)

    return [Route(path, answer, methods=("GET", "POST")) for path in ("/ec2", "/ec2/")]


async def _answer(call: Call, verifier: sigv4.Verifier) -> Response:
    name, status, given = "", 200, Fields({})
    try:
        service = "sts" if "/sts/aws4_request" in call.request.headers.get("authorization", "") else "ec2"
        call.authenticated, body = await _signed_body(call, verifier, service)
        form = call.request.scope["query_string"] + b"&" + body
        given = await run_linear_parser(
            parse_parameters, form, size_bytes=len(form), project=call.project, what="the body"
        )
        name = given.text("Action")
        if service == "sts":
            document = _caller_identity(call, given)
        else:
            content = {"requestId": call.request_id, **await _run(call, name, given)}
            document = render(f"{name}Response", content, NAMESPACE)
    except Exception as error:
        refusal = refusal_for(call, error, quota_status=400)
        status = 400 if refusal.status in (404, 409) else refusal.status
        code = _own_code(error, name) or refusal.code or _CODE_OF_STATUS.get(refusal.status, "InvalidParameterValue")
        errors = {"Error": {"Code": code, "Message": str(refusal)}}
        document = render("Response", {"Errors": errors, "RequestID": call.request_id})
    if name in ACTIONS and not name.startswith("Describe"):
        target = " ".join(str(value) for key, value in given.values.items() if key.endswith(("Id", "Name")))
        await call.backend.audit.record(replace(audit_entry(call, "", status), action=f"EC2 {name}", target=target))
    return Response(document, status, {"x-amzn-requestid": call.request_id, "cache-control": "no-store"}, "text/xml")


def _caller_identity(call: Call, given: Fields) -> bytes:
    """Ansible has one `endpoint_url` for all services, and its security groups ask STS for the account."""
    given.only("Action", "Version").choice("Action", ("GetCallerIdentity",))
    user = call.user
    result = {"UserId": user.unique_id if user.iam else user.project, "Account": user.project, "Arn": caller_arn(user)}
    return render("GetCallerIdentityResponse", {"GetCallerIdentityResult": result})


async def _run(call: Call, name: str, given: Fields) -> Json:
    action = ACTIONS.get(name)
    if action is None:
        raise ApiError(400, f"the action {name!r} is not supported", "InvalidAction")
    if not action.rule.admits(call.user):
        raise ApiError(403, f"{name} needs a key with the role {action.rule.value} that is not limited to buckets")
    signature = (key for key in given.values if key.startswith("X-Amz-"))
    given.only("Action", "Version", "DryRun", *signature, *action.parameters, **action.harmless)
    if given.flag("DryRun", False):
        raise ApiError(412, "the caller may make this request; DryRun is set, so nothing was done", "DryRunOperation")
    return await action.handler(call, given)


async def _signed_body(call: Call, verifier: sigv4.Verifier, service: str) -> tuple[User, bytes]:
    """Who signed the request, and its body. The signature covers the body, which is read once the key is known."""
    scope = call.request.scope
    query, headers = scope["query_string"], dict(scope["headers"])
    if not sigv4.has_claim(query, headers):
        raise ApiError(401, "the request must be signed with Signature Version 4", "AuthFailure")
    token = headers.get(b"x-amz-security-token") or call.request.query_params.get("X-Amz-Security-Token", "").encode()
    try:
        claim = sigv4.parse_claim(query, headers | {b"x-amz-content-sha256": sigv4.UNSIGNED.encode()}, service)
        user, secret = await call.backend.identity.by_access_key(claim.access_key, token)
        body = await read_body(call.request)
        signed = replace(claim, payload=hashlib.sha256(body).hexdigest())
        verifier.verify(signed, secret, scope["method"], scope["raw_path"], query, headers, call.backend.clock())
    except S3Error as error:
        raise ApiError(401, error.message, "AuthFailure") from None
    except (UnknownUser, BadCredentials):
        raise ApiError(401, "the access key or security token is not valid", "AuthFailure") from None
    return user, body


def _own_code(error: Exception, action: str) -> str | None:
    if isinstance(error.__cause__, NameTaken):
        return _DUPLICATES.get(action)
    if isinstance(error.__cause__, InUse):
        return "DependencyViolation"
    if isinstance(error.__cause__, Unenforceable) and action.startswith(
        ("AuthorizeSecurityGroup", "ModifySecurityGroup")
    ):
        return "InvalidParameterValue"
    return _CODE_OF_KIND.get(error.kind) if isinstance(error, ServiceError) else None
