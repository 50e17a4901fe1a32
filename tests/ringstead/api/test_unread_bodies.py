"""Every route of the HTTP service refuses a caller without rights before it reads the body.

The cases come from the route tables, so a new route is covered without a line here. `BOUNDS` names the exceptions and the
most that each may read.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import product

import httpx
import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from proxy.identity.users import ProjectRole
from ringstead.api.app import make_app
from ringstead.api.console import app as console
from ringstead.api.console.frame.routes import ADMIN, CLOUD_ADMIN, MEMBER, PUBLIC
from ringstead.api.core.routes import Rule
from tests.ringstead.api.console.visitor import new_visitor
from tests.ringstead.api.support import ServedApi, served_api
from tests.ringstead.api.test_authorization import PARAMETER, ROUTES

pytestmark = pytest.mark.slow

KIB = 1024
PIECE_BYTES = 16 * KIB
BOUNDS = {
    "sign-in": 64 * KIB,  # the credentials are in the body
    "EC2 with a known key": 1024 * KIB,  # the signature covers the body
    "JSON of a user with the route's role": 1024 * KIB,  # the cloud service checks owners, and the body names some
    "a member's template": 16 * 1024 * KIB,
}


@dataclass
class Outcome:
    """How a request with a long body ended."""

    status: int = 0
    read_bytes: int = 0

    def is_within(self, exception: str) -> bool:
        """Whether no more was read than an exception's bound and the piece that crossed it."""
        return self.read_bytes <= BOUNDS[exception] + PIECE_BYTES


class Sender:
    """Calls the application directly, so that no server reads ahead."""

    def __init__(self, api: ServedApi) -> None:
        self._transport = httpx.ASGITransport(make_app(api.backend))
        self._url = api.url

    async def __call__(self, method: str, path: str, headers: dict[str, str]) -> Outcome:
        outcome = Outcome()

        async def spaces():
            while outcome.read_bytes < 17 << 20:
                outcome.read_bytes += PIECE_BYTES
                yield b" " * PIECE_BYTES

        request = httpx.Request(method, self._url + path, headers=headers, content=spaces())
        outcome.status = (await self._transport.handle_async_request(request)).status_code
        return outcome


async def test_openstack(tmp_path):
    """Without a token, with a bad one or with too low a role nothing is read, nor another project's image data."""
    async with served_api(tmp_path) as api:
        send, wrong = Sender(api), []
        owner, other = await api.user("red"), await api.user("blue")
        reader = await api.user("red", "reader", role=ProjectRole.READER)
        image = {"name": "reds", "disk_format": "raw", "container_format": "bare"}
        ids = {"image": (await owner.post("/image/v2/images", json=image)).json()["id"], "scope": "blue"}
        tokens = {"nobody": "", "forger": owner.headers["x-auth-token"][:-4] + "AAAA"}
        tokens |= {"reader": reader.headers["x-auth-token"], "other": other.headers["x-auth-token"]}
        for (method, path, rule), (who, token) in product(ROUTES, tokens.items()):
            is_data = method == "PUT" and path.endswith(("/file", "/stage"))
            headers = {"x-auth-token": token, "openstack-api-version": "compute latest, volume latest"}
            headers["content-type"] = "application/octet-stream" if is_data else "application/json"
            has_role = rule in {"reader": (Rule.USER, Rule.READER), "other": (Rule.USER, Rule.READER, Rule.MEMBER)}.get(
                who, ()
            )
            outcome = await send(method, PARAMETER.sub(lambda name: ids.get(name[1], name[1]), path), headers)
            if rule is Rule.PUBLIC:
                is_right = outcome.is_within("sign-in")
            elif has_role and path.endswith(("/stacks", "/stacks/preview", "/validate")):
                is_right = outcome.is_within("a member's template")
            elif has_role and not is_data:
                is_right = outcome.is_within("JSON of a user with the route's role")
            else:
                is_right = outcome.status in (401, 403, 404) and not outcome.read_bytes
            wrong += [] if is_right else [(who, method, path, outcome)]
        assert not wrong, "\n".join(map(str, wrong))


async def test_the_console(tmp_path):
    """Nothing is read without a session, with a bad one, from another site or with too low a role."""
    async with served_api(tmp_path) as api:
        send, wrong = Sender(api), []
        reader = await new_visitor(api, role=ProjectRole.READER)
        ((name, value),) = reader.client.cookies.items()
        callers = {
            "nobody": {"x-csrf-token": "none"},
            "forger": {"cookie": f"{name}={value[::-1]}", "x-csrf-token": "none"},
            "another site": {"cookie": f"{name}={value}"},
            "reader": {"cookie": f"{name}={value}", "x-csrf-token": reader.token},
        }
        for route, (who, headers) in product(console.ROUTES, callers.items()):
            is_change = route.rule in (ADMIN, CLOUD_ADMIN, MEMBER) or (
                route.rule.needs_cloud and route.kind == "action"
            )
            if who == "reader" and not is_change:
                continue
            outcome = await send("POST", f"/console{route.path}", headers)
            is_unread = outcome.status in (401, 403, 405) and not outcome.read_bytes
            if not (outcome.is_within("sign-in") if route.rule is PUBLIC else is_unread):
                wrong.append((who, route.path, outcome))
        assert not wrong, "\n".join(map(str, wrong))


async def test_ec2(tmp_path):
    """Nothing is read without a signature or with an unknown key."""
    async with served_api(tmp_path, with_cloud=False) as api:
        send = Sender(api)

        def signed_by(access_key: str) -> dict[str, str]:
            request = AWSRequest("POST", f"{api.url}/ec2")
            SigV4Auth(Credentials(access_key, "wrong"), "ec2", "us-east-1").add_auth(request)
            return dict(request.headers)

        assert [await send("POST", "/ec2", headers) for headers in ({}, signed_by("A" * 20))] == [Outcome(401, 0)] * 2
        known = (await api.backend.identity.add_user("red", "alice")).access_key
        assert (await send("POST", "/ec2", signed_by(known))).is_within("EC2 with a known key")
