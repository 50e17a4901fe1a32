"""What all APIs share, through a small API of the test's own."""

from __future__ import annotations

import re
import ssl
from contextlib import asynccontextmanager
from datetime import UTC, datetime

import httpx
import pytest
import trio
import trustme
from hypothesis import example, given, strategies
from starlette.routing import Router

from proxy.audit.log import AuditEntry
from proxy.http.listeners import open_listeners
from proxy.store.listings.row_table import RowTable
from ringstead.api.app import OPENSTACK_APIS
from ringstead.api.core.call import BODY_BYTES_MAX, time_us, time_z
from ringstead.api.core.errors import fault_body
from ringstead.api.core.json_bodies import VALUES_MAX
from ringstead.api.core.lists import filtered, listing, ordered
from ringstead.api.core.routes import Api, Routes, Rule
from ringstead.api.core.server import Server
from ringstead.settings.config import ProxyConfig
from tests.ringstead.api.support import served_api

THINGS = [{"id": f"t {number}&", "size": number % 4 * 5, "odd": bool(number % 2)} for number in range(9)]
routes = Routes()


@routes.get("/things", Rule.READER)
async def _list(call):
    return listing(call, "things", ordered(call, filtered(call, THINGS, "odd")))


@routes.post("/things", Rule.MEMBER, 201)
async def _create(call):
    return {"share": 1 / (await call.body("thing")).only("size").integer("size")}


@routes.get("/where", Rule.READER, since=(2, 9))
async def _where(call):
    return {"url": call.url, "client": call.request.client.host}


@asynccontextmanager
async def client_of(folder, tls=None, **rules):
    """Logged in to that API."""
    async with served_api(folder, with_cloud=False) as api, trio.open_nursery() as nursery:
        compute = Api("compute", [routes], fault_body, ((2, 1), (2, 10)), old_header="X-OpenStack-Nova-API")
        app = Router(list(compute.mounted(api.backend)))
        sockets = open_listeners("127.0.0.1", 0)
        client = await api.user()
        client.base_url = f"http://127.0.0.1:{sockets[0].getsockname()[1]}/compute"
        client.headers["OpenStack-API-Version"] = "compute latest"
        nursery.start_soon(Server(app, ProxyConfig(**rules), tls).run, sockets)
        yield client
        nursery.cancel_scope.cancel()


async def test_pages_give_every_item_once(tmp_path):
    """The links keep filter and order, and numbers sort as numbers."""
    async with client_of(tmp_path) as client:
        found, links = [], [{"href": "/things?limit=2&odd=False&sort=size:desc,id:asc"}]
        while links:
            page = (await client.get(links[0]["href"])).json()
            found, links = found + page["things"], page.get("things_links")
        assert found == [THINGS[number] for number in (2, 6, 0, 4, 8)]
        for query in ("marker=x", "limit=-1", "limit=1e3", "sort_key=colour", "sort=id:up"):
            assert (await client.get(f"/things?{query}")).status_code == 400


async def test_microversions_are_compared_as_numbers(tmp_path):
    """One that is not offered is a 406, and a route does not exist before its own."""
    async with client_of(tmp_path) as client:
        for asked, status in (("2.10", 200), ("2.8", 404), ("2.11", 406), ("2.0", 406), ("two", 400)):
            answer = await client.get("/where", headers={"OpenStack-API-Version": f"volume 3.5, compute {asked}"})
            assert answer.status_code == status
        assert (await client.get("/where")).headers["OpenStack-API-Version"] == "compute 2.10"


async def test_bad_bodies_and_defects_get_one_line(tmp_path):
    """Each names its cause or its request ID, and the server goes on."""
    cases = (
        (b"[" * VALUES_MAX, 400, "not JSON"),
        (b"[" * (VALUES_MAX + 1), 413, "items together"),
        (b'{"thing": {},\n}', 400, "line 1, column 13: remove the trailing comma"),
        ('{"thing": {"size": true}}'.encode("utf-16"), 400, "thing.size must be"),
        (b"[]", 400, "must be a JSON object"),
        (b'{"thing": {"size": true}}', 400, "thing.size must be a whole number"),
        (b'{"thing": {"size": 1, "colour": 1}}', 400, "thing.colour is not supported"),
        (b'{"thing": {"size": 0}}', 500, "under req-"),
        (bytes(BODY_BYTES_MAX + 1), 413, "longer than"),
    )
    async with client_of(tmp_path) as client:
        for body, status, words in cases:
            answer = await client.post("/things", content=body, headers={"Connection": "close"})
            [fault] = answer.json().values()
            assert (answer.status_code, fault["code"], words in fault["message"]) == (status, status, True)
        assert (await client.post("/things", json={"thing": {"size": "2"}})).json() == {"share": 0.5}
        assert (await client.delete("/things")).headers["Allow"] == "GET, POST"


async def test_the_media_type_counts_only_if_the_body_is_not_json(tmp_path):
    """XML gets a 415, and JSON passes with the type that curl gives it."""
    async with client_of(tmp_path) as client:
        form = {"Content-Type": "application/x-www-form-urlencoded"}
        assert (await client.post("/things", content=b'{"thing": {"size": 1}}', headers=form)).status_code == 201
        answer = await client.post("/things", content=b"<thing/>", headers={"Content-Type": "application/xml"})
        assert answer.json() == {"badMediaType": {"code": 415, "message": "the body must be JSON, not application/xml"}}
        assert answer.headers["X-Compute-Request-ID"] == answer.headers["X-OpenStack-Request-ID"]
        assert answer.headers["Vary"] == "OpenStack-API-Version, X-OpenStack-Nova-API-Version"


@pytest.mark.parametrize("trusted", [True, False])
async def test_only_trusted_proxies_name_the_client(tmp_path, trusted):
    """Links and rate limits go by what they say."""
    async with client_of(tmp_path, trusted_proxies=("127.0.0.1",) if trusted else ()) as client:
        told = {"X-Forwarded-For": "192.0.2.7", "X-Forwarded-Proto": "https", "X-Forwarded-Host": "cloud.example"}
        seen = (await client.get("/where", headers=told)).json()
        assert (seen["url"] == "https://cloud.example", seen["client"] == "192.0.2.7") == (trusted, trusted)


async def test_https_at_the_same_port(tmp_path):
    """Plain HTTP is refused outside its networks, and a failed handshake ends only its connection."""
    authority, tls, trusting = (
        trustme.CA(),
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER),
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT),
    )
    authority.issue_cert("127.0.0.1").configure_cert(tls)
    async with client_of(tmp_path, tls, plain_http_networks=()) as client:
        assert "use https://" in (await client.get("/where")).text
        url = f"https://127.0.0.1:{client.base_url.port}"
        async with httpx.AsyncClient(verify=trusting, headers=client.headers, timeout=120, trust_env=False) as secure:
            with pytest.raises(httpx.ConnectError):
                await secure.get(url)
            authority.configure_trust(trusting)
            assert (await secure.get(f"{url}/compute/where")).json()["url"] == url


@pytest.mark.medium
async def test_the_audit_log_does_not_search_for_old_entries_at_each_write(tmp_path, monkeypatch):
    """After a search that found none, it pauses for a minute."""
    searches, page = [], RowTable.page
    monkeypatch.setattr(RowTable, "page", lambda *arguments: searches.append(arguments) or page(*arguments))
    async with served_api(tmp_path, with_cloud=False) as api:
        for later_s, count in ((0, 1), (1, 1), (59, 1), (60, 2)):
            entry = AuditEntry(
                time_s=2e9 + later_s, user="u", project="p", client="c", action="a", target="t", status=200
            )
            await api.backend.audit.record(entry)
            assert len(searches) == count


@pytest.mark.parametrize("api", OPENSTACK_APIS, ids=lambda api: api.name)
def test_the_index_finds_the_routes_that_match(api):
    """They come in their order, and with few others."""
    *_, mount = api.mounted(None)
    for route in mount.routes:
        for word in ("x", "detail", "", "a/b"):
            path = re.sub(r"{.*?}", word, route.path)
            found = mount.app.candidates(path)
            matching = [each.path for each in mount.routes if each.path_regex.match(path)]
            assert [each.path for each in found if each.path_regex.match(path)] == matching
            assert len(found) < 8


@given(strategies.floats(0, 2e11))
@example(86_399.9999999)
def test_times_are_written_as_datetime_writes_them(time_s):
    """In both of OpenStack's forms."""
    assert time_us(time_s) == f"{datetime.fromtimestamp(time_s, UTC):%Y-%m-%dT%H:%M:%S.%f}"
    assert time_z(time_s) == f"{datetime.fromtimestamp(int(time_s), UTC):%Y-%m-%dT%H:%M:%SZ}"
