"""S3 over real connections, in cohorts: nothing carries over from one request to another."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator

import pytest

from tests.proxy.http.serving import Client, send_together, serving
from tests.proxy.s3.client import S3Client, S3World

COUNT = 6
EXPECT = {"expect": "100-continue"}


@pytest.fixture
async def clients(world: S3World) -> AsyncIterator[list[Client]]:
    await world.main("PUT", "/bucket/key", b"data")
    async with serving(world.app.handle) as running, running.clients(COUNT) as connected:
        yield connected


def head(user: S3Client, method: str = "GET", key: str = "key", body: bytes = b"", **headers: str) -> bytes:
    request = user.request(method, f"/bucket/{key}", body, headers)
    lines = [b"%b %b HTTP/1.1" % (method.encode(), request.target), *map(b": ".join, request.headers.items())]
    return b"\r\n".join([*lines, b"", b""])


async def statuses(clients: list[Client], requests: list[bytes]) -> list[int]:
    send_together(clients, requests)
    return [(await client.answer()).status for client in clients]


async def test_users_share_connections_and_cohorts(world: S3World, clients: list[Client]) -> None:
    """Each request has the rights of its own signature."""
    requests = [head(world.main), head(world.other), head(world.main).replace(b"/key", b"/kez")] * 2
    assert await statuses(clients, requests) == [200, 403, 403] * 2
    assert await statuses(clients, requests[::-1]) == [403, 403, 200] * 2


async def test_a_revoked_key_ends_on_open_connections(world: S3World, clients: list[Client]) -> None:
    """The same bytes are refused afterwards."""
    requests, user = [head(world.main)] * COUNT, world.main.user
    assert await statuses(clients, requests) == [200] * COUNT
    await world.identity.remove_access_key(user.full_name, user.access_keys[0])
    assert await statuses(clients, requests) == [403] * COUNT


async def test_a_changed_policy_holds_on_open_connections(world: S3World, clients: list[Client]) -> None:
    """Each change decides the next request."""
    for denied, status in (("other", 200), ("key", 403), ("other", 200)):
        deny = {
            "Effect": "Deny",
            "Principal": "*",
            "Action": "s3:GetObject",
            "Resource": f"arn:aws:s3:::bucket/{denied}",
        }
        policy = json.dumps({"Version": "2012-10-17", "Statement": [deny]}).encode()
        assert (await world.main("PUT", "/bucket", policy, query="policy")).status < 300
        assert await statuses(clients, [head(world.main)] * COUNT) == [status] * COUNT


async def test_prefetched_bodies_are_authorized_and_verified(world: S3World, clients: list[Client]) -> None:
    """Refused writes get no 100 Continue, and a body that is not the signed one is not stored."""
    requests = [head(world.main, "PUT", key, b"body", **EXPECT) for key in "abcd"]
    requests.append(head(world.other, "PUT", "e", b"body", **EXPECT))
    requests.append(head(world.main, "PUT", "key", b"body", **EXPECT, **{"if-none-match": "*"}))
    assert await statuses(clients, requests) == [100, 100, 100, 100, 403, 412]
    await clients[3].send(b"bo")
    assert await statuses(clients[:3], [b"body", b"BODY", b"body"]) == [200, 400, 200]
    assert await statuses(clients[3:4], [b"dy"]) == [200]
    assert (await world.main("GET", "/bucket/b")).status == 404
    assert {(await world.main("GET", f"/bucket/{key}")).body for key in "acd"} == {b"body"}
