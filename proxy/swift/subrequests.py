"""Requests that an operation makes in its caller's name.

Problem: a copy reads one object and writes another, and a bulk delete deletes thousands. Each of these steps has to obey
what a request of its own would: rights, versioning, symlinks, large objects, limits.

Idea: the step is a request of its own. It has the same caller, and is routed and authorized like any other
(`Service.perform`). It is not authenticated again, and it is neither logged nor metered by itself.

Rejected: calling the store from each such operation. Every feature would have to be added to each of them.

Invariant: a subrequest has no right that its caller lacks. It has none of the outer request's parameters, and of its headers
only those that say who asks.
"""

from __future__ import annotations

from collections.abc import Mapping
from urllib.parse import urlencode

from proxy.access.container_acl import owns
from proxy.http.message import BodyReader, Request, Response
from proxy.store.streams import EMPTY_BODY
from proxy.swift.call import NO_PARAMETERS, Call, Service
from proxy.swift.paths import Target, quote_name

_OF_THE_CALLER = (b"host", b"referer", b"user-agent", b"x-auth-token", b"x-storage-token", b"x-service-token")


def derived_call(
    call: Call,
    method: str,
    target: tuple[str, bytes, bytes],
    headers: Mapping[bytes, bytes] | None = None,
    parameters: Mapping[str, str] = NO_PARAMETERS,
    body: BodyReader = EMPTY_BODY,
) -> Call:
    """Another request of the same caller, for `Service.perform`. The names of `headers` are in lower case."""
    outer = call.request
    account, container, name = target
    path = quote_name(b"/".join(part for part in (b"/v1", account.encode(), container, name) if part))
    if parameters:
        path += "?" + urlencode(parameters, errors="surrogateescape")
    sent = {header: call.headers[header] for header in _OF_THE_CALLER if header in call.headers} | dict(headers or {})
    request = Request(
        method, path.encode(), sent, body, outer.client, outer.transaction_id, outer.scheme, outer.tls_version
    )
    request.caller = outer.caller
    owner = owns(call.user, account) or (call.signed is not None and call.signed.account == account)
    derived = Call(request, Target(*target), call.user, owner, signed=call.signed)
    derived.by_form = call.by_form
    return derived


async def subrequest(
    service: Service,
    call: Call,
    method: str,
    target: tuple[str, bytes, bytes],
    headers: Mapping[bytes, bytes] | None = None,
    parameters: Mapping[str, str] = NO_PARAMETERS,
    body: BodyReader = EMPTY_BODY,
) -> Response:
    """The answer to another request of the same caller. Raises what its operation raises (see `errors.translated`).

    The lengths of the names are for the caller to check. A PUT with an empty body needs a Content-Length header.
    """
    return await service.perform(service, derived_call(call, method, target, headers, parameters, body))
