"""What a request's headers say about its caller's rights: a service token, an account's ACL, privileged headers.

Problem: Swift lets some callers change a container but not who may use it. It does not refuse their privileged headers
(ACLs, keys of signed URLs): it drops them from requests and answers, and clients that copy a container rely on that.

Idea: `proxy.access.authorization` decides; this file only asks it who counts as the account's owner, before the operation.

Invariants:
- A service token adds nothing but the project's service account. Its own user's rights are never lent to the caller.
- An owner's request reads nothing here.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from proxy.access.account_acl import ACCOUNT_ACL_BYTES_MAX, Level, clean_account_acl, level_of
from proxy.access.authorization import Action, Refused, Resource, may
from proxy.identity.identity import BadCredentials, User
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.data_format import has_format_3
from proxy.store.listings.accounts import ACCOUNT_ACL
from proxy.swift.call import Call, Service, authorized
from proxy.swift.errors import SwiftError
from proxy.swift.metadata import catalog_changes

ACCOUNT_ACL_HEADER: Final = b"x-account-access-control"
SERVICE_TOKEN: Final = b"x-service-token"
_OUR_TOKENS: Final = b"AUTH_"
_PRIVILEGED: Final = frozenset(
    prefix + name
    for prefix in (b"x-container-", b"x-remove-container-")
    for name in (b"read", b"write", b"sync-key", b"sync-to", b"meta-temp-url-key", b"meta-temp-url-key-2")
)


async def user_of(service: Service, token: bytes) -> User | None:
    """The user of a token. Another service's token is ignored, as in Swift. Raises BadCredentials, Unavailable."""
    return await service.identity.by_token(token) if token.startswith(_OUR_TOKENS) else None


async def caller_of(service: Service, headers: Mapping[bytes, bytes]) -> User | None:
    """The user of a request's tokens, if it has any. Raises BadCredentials, Unavailable."""
    user = await user_of(service, headers.get(b"x-auth-token") or headers.get(b"x-storage-token", b""))
    if user is not None and SERVICE_TOKEN in headers:
        return await with_service_token(service, user, headers[SERVICE_TOKEN])
    return user


async def with_service_token(service: Service, user: User, token: bytes) -> User:
    """The user, vouched for if this is a token of a service. Any other is ignored. Raises Unavailable."""
    try:
        sender = await service.identity.by_token(token)
    except BadCredentials:
        return user
    return replace(user, vouched=True) if sender.service or sender.is_reseller else user


def requested_account_acl(headers: Mapping[bytes, bytes]) -> str:
    """The ACL in a request's header, as it is stored. Raises SwiftError 400."""
    text = headers[ACCOUNT_ACL_HEADER].decode("utf-8", "surrogateescape")
    try:
        return clean_account_acl(text)
    except ValueError as error:
        message = f"X-Account-Access-Control invalid: {error}\n\nInput: {text[:ACCOUNT_ACL_BYTES_MAX]}\n"
        raise SwiftError(400, message) from None


def account_acl_changes(service: Service, call: Call) -> dict[str, str]:
    """What a PUT or POST changes of an account's ACL. Raises SwiftError 400.

    Release 0.2 answers a request to clear the ACL with success and leaves it in place, so none is set while that runs.
    """
    if ACCOUNT_ACL_HEADER not in call.headers:
        return {}
    acl = requested_account_acl(call.headers)
    if acl and not has_format_3(service.store.cluster):
        raise SwiftError(400, "X-Account-Access-Control works once all nodes are upgraded (ringstead upgrade finish)")
    return {ACCOUNT_ACL: acl}


async def settle_privileges(service: Service, call: Call) -> None:
    """Apply the account's ACL to an authorized request for an account or container by a user who is no owner.

    Its `admin` counts as an owner; the privileged headers of `read-write` are dropped. Raises SwiftError 400, Unavailable.
    """
    store, changes = service.store, call.request.method in ("PUT", "POST")
    if not (changes or store.had_account_acl(call.account)):
        return
    acl = await store.account_acl(call.account)
    resource = Resource(ContainerSettings(call.account), account_acl=acl)
    call.owner = may(call.who, Action.MANAGE_ACCOUNT, resource, service.clock()).allowed
    privileged = _PRIVILEGED.intersection(call.headers)
    if not (changes and privileged and level_of(acl, call.user, call.account) is Level.READ_WRITE):
        return
    try:  # an IAM policy may allow it
        await authorized(service, call, Action.PUT_BUCKET_ACL, call.account, call.container)
    except Refused:
        catalog_changes(call.headers, b"container", service.settings)  # Swift checks them first
        call.headers = {name: value for name, value in call.headers.items() if name not in privileged}
