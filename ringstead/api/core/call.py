"""One request as a route's handler gets it, and the forms of its answer."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, Final, TypeVar

import orjson
import trio
from starlette.requests import Request
from starlette.responses import Response

from proxy.identity.users import User
from ringstead.api.core.backend import Backend
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.json_bodies import check_value_count
from ringstead.api.core.rights import caller_of, is_admin
from ringstead.api.forwarding import NO_CONTROLLER
from ringstead_common.messages import short
from ringstead_common.text import BadJson, NotText, json_document, plain_utf8, text_of
from scheduler.formats.public_names import time_z as time_z
from scheduler.requests.base import Request as Operation
from scheduler.service.service import Caller

A = TypeVar("A")
Json = dict[str, Any]
Version = tuple[int, int]

BODY_BYTES_MAX: Final = 1 << 20
"""The size of a request that is read whole. User data, the largest field, has 64 KiB."""
SIGN_IN_BYTES_MAX: Final = 64 << 10
"""The size of a body that is read before its sender is known."""
BODY_S_MAX: Final = 60.0


@dataclass
class Call:
    """A request that has passed its route's rule."""

    request: Request
    backend: Backend
    request_id: str
    authenticated: User | None = None
    version: Version = (0, 0)
    """The microversion that the client asked for."""

    @property
    def user(self) -> User:
        if self.authenticated is None:
            raise ApiError(401, "this request needs a token in X-Auth-Token")
        return self.authenticated

    @property
    def project(self) -> str:
        return self.user.project

    @property
    def admin(self) -> bool:
        return is_admin(self.user)

    @property
    def keeps_old_forms(self) -> bool:
        """Whether answers stay as release 0.3 gave them, where that was not OpenStack's form."""
        return self.backend.cloud is not None and self.backend.cloud.is_from_before_0_4

    @cached_property
    def url(self) -> str:
        """The root of the HTTP service, for links."""
        return self.backend.url(self.request)

    @cached_property
    def query(self) -> Fields:
        """The query's parameters; of repeated ones the last."""
        return Fields(self.request.query_params if self.request.scope["query_string"] else {})

    def path(self, name: str) -> str:
        return Fields(self.request.path_params).text(name)

    async def json(self, bytes_max: int = BODY_BYTES_MAX, *, may_be_empty: bool = False) -> Any:
        """The body, whatever JSON it is. Its media type may be wrong, as it is after `curl -d`."""
        body = await read_body(self.request, bytes_max if self.authenticated else SIGN_IN_BYTES_MAX)
        await check_value_count(body, self.project if self.authenticated else "")
        return parse_body(body, self.request.headers.get("content-type", ""), may_be_empty=may_be_empty)

    async def body(self, envelope: str = "") -> Fields:
        """The body's object, or the one of that name inside it. The body can be read once."""
        fields = Fields(await self.json())
        return fields.part(envelope) if envelope else fields

    async def ask(self, operation: Operation[A], caller: Caller | None = None) -> A:
        """Have the cloud service carry out an operation for this user, or for `caller`. Raises ServiceError."""
        if self.backend.cloud is None:
            if self.backend.has_cloud():
                raise ApiError(503, NO_CONTROLLER)
            raise ApiError(503, "no controller runs here, so there are no servers, volumes or networks")
        return await self.backend.cloud.ask(
            replace(caller or caller_of(self.user), request_id=self.request_id), operation
        )


def parse_body(content: bytes, content_type: str, *, may_be_empty: bool = False) -> Any:
    """Parse a body as JSON. Raises ApiError."""
    body = plain_utf8(content)
    try:
        return None if may_be_empty and not body.strip() else orjson.loads(body)
    except orjson.JSONDecodeError as error:
        kind = content_type.partition(";")[0].strip().lower()
        if kind not in ("", "text/plain") and "json" not in kind:
            raise ApiError(415, f"the body must be JSON, not {short(kind, 100)}") from None
        raise ApiError(400, f"the body is not JSON: {_json_problem(body, error)}") from None


def _json_problem(body: bytes, error: orjson.JSONDecodeError) -> str:
    try:
        json_document(text_of(body))
    except (BadJson, NotText) as explained:
        return str(explained)
    return f"line {error.lineno}, column {error.colno}: {error.msg}"  # orjson is stricter, for example about NaN


async def read_body(request: Request, bytes_max: int = BODY_BYTES_MAX) -> bytes:
    """The whole body. Raises ApiError if it is too long or too slow."""
    body = bytearray()
    with trio.move_on_after(BODY_S_MAX):
        async for piece in request.stream():
            body += piece
            if len(body) > bytes_max:
                raise ApiError(413, f"the body is longer than {bytes_max} bytes")
        return bytes(body)
    raise ApiError(408, f"the body did not arrive within {BODY_S_MAX:.0f} s")


def json_response(content: object, status: int = 200, headers: Mapping[str, str] | None = None) -> Response:
    return Response(orjson.dumps(content), status, headers, "application/json")


def time_us(time_s: float) -> str:
    """2026-12-17T00:00:00.000000, as volumes, aggregates and services have it."""
    carry, microsecond = divmod(round(time_s % 1 * 1e6), 1_000_000)
    return f"{time_z(time_s // 1 + carry)[:-1]}.{microsecond:06}"
