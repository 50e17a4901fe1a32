"""Failures as HTTP statuses, and the bodies in which each OpenStack service reports them.

Clients show `message` from any JSON object with one object inside (openstacksdk, `exceptions.raise_from_response`). Some
also go by the outer name or by Neutron's `type`, so each service keeps its own form.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

from proxy.identity.users import (
    BadCredentials,
    Conflict,
    Forbidden,
    IdentityBusy,
    InvalidUser,
    NotFound,
    TooManyFailures,
    UnknownUser,
)
from proxy.store.model import Unavailable
from ringstead_common.messages import short_message
from scheduler.errors import ErrorKind, ServiceError
from scheduler.service.errors import explain
from storage_node.http_phrases import phrase_of

STATUS_OF_KIND: Final = {
    ErrorKind.INVALID: 400,
    ErrorKind.NOT_FOUND: 404,
    ErrorKind.CONFLICT: 409,
    ErrorKind.QUOTA: 403,
    ErrorKind.CAPACITY: 409,
    ErrorKind.FORBIDDEN: 403,
    ErrorKind.BUSY: 409,
    ErrorKind.UNAVAILABLE: 503,
}
_STATUS_OF_TYPE: Final[tuple[tuple[type[Exception], int], ...]] = (
    (BadCredentials, 401),
    (Forbidden, 403),
    (UnknownUser, 404),
    (NotFound, 404),
    (Conflict, 409),
    (InvalidUser, 400),
    (IdentityBusy, 429),
    (Unavailable, 503),
)
_FAULTS: Final = {
    400: "badRequest",
    401: "unauthorized",
    403: "forbidden",
    404: "itemNotFound",
    405: "badMethod",
    409: "conflictingRequest",
    413: "overLimit",
    415: "badMediaType",
    429: "overLimit",
    501: "notImplemented",
    503: "serviceUnavailable",
}


class ApiError(Exception):
    """A request that is refused. `code` is the API's own name for the reason, where clients look for one."""

    def __init__(self, status: int, message: str, code: str = "", headers: Mapping[str, str] | None = None) -> None:
        super().__init__(short_message(message).encode(errors="replace").decode())
        self.status = status
        self.code = code
        self.headers = headers or {}


def api_error(error: Exception, quota_status: int = 403) -> ApiError | None:
    """The failure as clients get it; None for a defect. OpenStack's services differ in their status for quotas."""
    if isinstance(error, ApiError):
        return error
    if isinstance(error, ExceptionGroup) and len(error.exceptions) == 1:
        return api_error(error.exceptions[0], quota_status)
    if isinstance(error, TooManyFailures):
        return ApiError(429, str(error), headers={"retry-after": str(error.retry_after_s)})
    if known := explain(error):
        if known.kind is ErrorKind.QUOTA:
            return ApiError(quota_status, str(known), "OverQuota")
        return ApiError(STATUS_OF_KIND[known.kind], str(known))
    return next((ApiError(status, str(error)) for kind, status in _STATUS_OF_TYPE if isinstance(error, kind)), None)


def fault_body(error: ApiError) -> dict[str, Any]:
    """The error as Nova and Cinder write it."""
    return {_FAULTS.get(error.status, "computeFault"): {"code": error.status, "message": str(error)}}


def error_body(error: ApiError) -> dict[str, Any]:
    """The error as Keystone writes it."""
    return {"error": {"code": error.status, "title": phrase_of(error.status), "message": str(error)}}


def neutron_body(error: ApiError) -> dict[str, Any]:
    """The error as Neutron writes it."""
    kind = error.code or "HTTP" + phrase_of(error.status).replace(" ", "")
    return {"NeutronError": {"type": kind, "message": str(error), "detail": ""}}


@contextmanager
def conflict_is_400() -> Iterator[None]:
    """Act as Cinder and Nova's proxies, which answer 400 to what a resource's state forbids. Passing work stays a 409."""
    try:
        yield
    except ServiceError as error:
        if error.kind is not ErrorKind.CONFLICT:
            raise
        raise ApiError(400, str(error)) from None
