"""Each route of the OpenStack APIs, with each of its fields at the limit.

The tours in `tests/ringstead/api/answers` call every route with a valid request, or their own tests fail. Here each of
those calls is preceded by its variants.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any
from urllib.parse import quote

import httpx
import orjson
import pytest

from ringstead.api.app import OPENSTACK_APIS
from ringstead.api.core.call import BODY_BYTES_MAX
from ringstead.api.core.fields import ITEMS_MAX
from ringstead.api.core.json_bodies import VALUES_MAX
from ringstead.api.orchestration import bodies as stack_bodies
from tests.request_limits import largest
from tests.request_limits.stopwatch import Stopwatch
from tests.request_limits.variants import (
    QUERY_BYTES,
    Read,
    first_size,
    large_values,
    noted_reads,
    nothing_stored,
    present_fields,
    repeated_outside,
    value_at,
    with_value,
)
from tests.ringstead.api.answers.shapes import at
from tests.ringstead.api.answers.test_answers import REFERENCES
from tests.ringstead.api.answers.tour import Tour
from tests.support.sizes import FULL_SIZE


@lru_cache(1)
def odd_bodies(size_bytes: int, value_count: int) -> dict[str, bytes]:
    """Bodies that are costly to parse or to explain."""
    return {
        "empty objects": b"[" + b"{}," * (size_bytes // 3 - 2) + b"{}]",
        "the most objects": b'{"template": {"a": [' + b"{}," * (value_count - 3) + b"{}]}}",
        "the most parameters": b'{"template": "a", "parameters": {"a": [' + b"{}," * (value_count - 10) + b"{}]}}",
        "commas in a text": b'{"template": "' + b"," * (size_bytes - 20) + b'"}',
        "a late error": b"[" + b'"\\u00e9' + b"a" * (size_bytes - 20) + b'",]',
        "UTF-16": ('["' + "é" * (size_bytes // 2 - 20) + '", NaN]').encode("utf-16"),
    }


@dataclass
class TourAtLimits(Tour):
    """`tried` has the routes, and the fields that need no second try."""

    stopwatch: Stopwatch | None = None
    tried: set[object] = field(default_factory=set)

    async def call(self, route: str, body: Any = None, *, admin: bool = False, client: Any = None, **more: Any) -> Any:
        shape = (route, *present_fields(body))
        if self.has(route) and shape not in self.tried:
            self.tried |= {route, shape}
            method, path, *_ = route.split()
            api = self.reference.api
            url = f"/{api.name}" + re.sub(r"{(\w+)(?::path)?}", lambda found: str(self.ids[found[1]]), path)
            headers = ({"OpenStack-API-Version": self.version} if api.versions else {}) | more.get("headers", {})
            sender = client or (self.root if admin else self.alice)
            valid = sender.build_request(method, url, json=body, headers=headers, params=more.get("params"))
            with nothing_stored():
                await self._try_variants(route, sender, valid, body)
        return await super().call(route, body, admin=admin, client=client, **more)

    async def _try_variants(self, route: str, client: httpx.AsyncClient, valid: httpx.Request, body: Any) -> None:
        async def send(case: str, content: bytes, query: str = "") -> str:
            url = valid.url.copy_with(query=b"&".join(filter(None, (valid.url.query, query.encode()))) or None)
            headers = {name: text for name, text in valid.headers.items() if name != "content-length"}
            with self.stopwatch.case(f"{route} {case}") as cost:
                answer = await client.request(valid.method, url, content=content, headers=headers)
                cost.outcome = f"{answer.status_code} {answer.content[:1000] * answer.is_error}"
            assert answer.status_code != 500, cost
            return cost.outcome

        with noted_reads() as reads:
            await send("as it is", valid.content, "&")
        has_template = any(read.path == ("template",) for read in present_fields(body))
        limits = (
            (stack_bodies.BODY_BYTES_MAX, stack_bodies._ITEMS_MAX) if has_template else (BODY_BYTES_MAX, VALUES_MAX)
        )
        if body is not None and self._is_new(route if FULL_SIZE else "any", limits):
            for name, content in odd_bodies(*limits).items():
                await send(name, content)
        for read in (*reads, *present_fields(body)):
            if read.in_query and self._is_new(route, read):
                for query in large_queries(read):
                    await send(f"{read} of {len(query):,}", valid.content, query)
            elif body is not None and not read.in_query and self._is_new(route, read):
                size = first_size(read)
                while size:
                    for value in large_values(read, value_at(body, read.path), size):
                        large = with_value(body, read.path, value)
                        refusal = await send(f"{read} of {size:,}", orjson.dumps(large))
                        if 0 in read.path[:-1] and (FULL_SIZE or read.kind != "text"):
                            await send(
                                f"{read} of {size:,}, repeated", orjson.dumps(repeated_outside(large, read.path))
                            )
                    size = largest.stated_limit(refusal, size) if size > 255 else None

    def _is_new(self, route: str, what: object) -> bool:
        """At the usual size, a field that several routes have is tried with the first of them."""
        is_refused = " " in route and at(self.minor, self.reference.answers[route]).status >= 400
        key = (route if FULL_SIZE or is_refused else route.split()[0], what)
        is_new = key not in self.tried
        self.tried.add(key)
        return is_new


def large_queries(read: Read) -> list[str]:
    """The parameter at its longest, and repeated as often as a request line allows."""
    name = quote(str(read.path[0]))
    longest = [f"{name}={quote(text)}"[:QUERY_BYTES] for text in largest.texts(min(read.chars_max, QUERY_BYTES))]
    repeated = "&".join(f"{name}={number}" for number in range(ITEMS_MAX))
    return [*longest, repeated[:QUERY_BYTES].rpartition("&")[0]]


def test_every_api_has_a_tour():
    """A new API can't be left out."""
    assert {api.name for api in OPENSTACK_APIS} == {each.api.name for each in REFERENCES.values()}


@pytest.mark.slow
@pytest.mark.parametrize("name", REFERENCES)
async def test_no_field_of_any_route_holds_the_loop(name, tmp_path, stopwatch):
    """The usual size goes down from the highest microversion only while a route has not been tried."""
    reference, tried = REFERENCES[name], set()
    lowest, *higher = reference.minors
    for minor in dict.fromkeys((*higher[-1:], lowest, *higher)):
        if FULL_SIZE or reference.answers.keys() - tried:
            async with reference.serve(tmp_path / str(minor)) as api:
                alice, root = await api.user(), await api.user(name="root", admin=True)
                ids = {}
                for each in sorted({lowest, minor}) if reference.one_cloud else [minor]:
                    await reference.tour(
                        TourAtLimits(reference, api, alice, root, each, ids, stopwatch=stopwatch, tried=tried)
                    )
    stopwatch.check()
    assert not reference.answers.keys() - tried
