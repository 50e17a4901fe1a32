"""Which Swift requests go into the audit log: PUT, POST and DELETE of containers and accounts.

Subrequests count too, so a bulk delete has an entry for each container.

Invariant: an entry has the names of headers, never their values. Some are keys of temporary URLs or of container sync.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from typing import Final, TypeAlias

from proxy.audit.requests import RequestAudit
from proxy.http.message import Response
from proxy.store.names import project_of
from proxy.swift.call import Call, Service
from proxy.swift.errors import translated

Perform: TypeAlias = Callable[[Service, Call], Awaitable[Response]]

_SETTING: Final = re.compile(rb"x-(remove-)?(account|container|versions|history)-")


def audited(audit: RequestAudit, perform: Perform) -> Perform:
    """`perform`, with its changes recorded."""

    async def perform_and_record(service: Service, call: Call) -> Response:
        if not _is_change(call):
            return await perform(service, call)
        try:
            response = await perform(service, call)
        except Exception as error:
            known = translated(error)
            _record(audit, call, 500 if known is None else known.status)
            raise
        _record(audit, call, response.status)
        return response

    return perform_and_record


def _is_change(call: Call) -> bool:
    method = call.request.method
    return not call.name and (
        method == "PUT" or (method in ("POST", "DELETE") and "bulk-delete" not in call.parameters)
    )


def _record(audit: RequestAudit, call: Call, status: int) -> None:
    method = call.request.method
    settings = sorted(name.decode("latin-1") for name in call.headers if _SETTING.match(name))
    if method == "PUT" and call.container and not settings and status != 201:
        return  # clients PUT the container before each upload
    audit.record(
        call.request,
        call.user,
        project=project_of(call.account),
        action=f"Swift {method} {'container' if call.container else 'account'}",
        target=" ".join((call.container.decode(errors="replace") or call.account, *settings)),
        status=status,
    )
