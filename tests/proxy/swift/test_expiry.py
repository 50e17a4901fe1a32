"""Expired objects: who may open them, and what the expirer and other clocks do meanwhile."""

from __future__ import annotations

from dataclasses import replace

import pytest

from proxy.removal.expiry import Expiry
from proxy.store.names import ObjectName
from proxy.swift.app import SwiftApp
from tests.proxy.removal.test_expiry import queued, take
from tests.proxy.swift.conftest import SETTINGS, Cloud

LATER = "4000000000"


@pytest.fixture
async def expired(cloud: Cloud) -> Cloud:
    """c/o has expired by the proxy's clock, but not by that of the machines."""
    await cloud.put("c/o", x_delete_after="10")
    cloud.time.now_s += 20
    return cloud


def allow(cloud: Cloud) -> None:
    cloud.app = SwiftApp(cloud.store, cloud.identity, replace(SETTINGS, allow_open_expired=True), cloud.time)


async def test_the_operator_has_to_allow_it(expired: Cloud) -> None:
    """/info says whether the header works. It holds for one request."""
    for allowed, status in ((False, 404), (True, 200)):
        assert (await expired.ask("GET", "/info")).json()["swift"]["allow_open_expired"] is allowed
        assert (await expired.ask("GET", "c/o", x_open_expired="true")).status == status
        assert (await expired.ask("GET", "c/o")).status == 404
        allow(expired)


async def test_the_expirer_spares_a_rescued_object(expired: Cloud) -> None:
    """Its old row in the queue means nothing."""
    allow(expired)
    (row,) = await queued(expired.store)
    assert (await expired.ask("POST", "c/o", x_open_expired="true", x_delete_at=LATER)).status == 202
    assert await Expiry(expired.store, lambda: (row.due_s + 3600) * 10**6).settle(row, take) != "deleted"
    assert (await expired.ask("GET", "c/o")).body == b"data"


async def test_a_rescue_needs_only_a_majority(expired: Cloud) -> None:
    """No deletion has taken a ballot, so the device that is down has no tombstone."""
    allow(expired)
    await expired.cluster.stop(expired.cluster.primaries(ObjectName("AUTH_science", b"c", b"o").key)[-1])
    answer = await expired.ask("POST", "c/o", x_open_expired="true")
    assert (answer.status, answer.headers.get("x-ringstead-consistency")) == (202, None)


async def test_one_clock_does_not_free_a_name(expired: Cloud) -> None:
    """If-None-Match: * replaces an object only once a majority of the machines has reached its time."""
    expired.store.reached_us = lambda: int(expired.time.now_s - 15) * 10**6
    assert (await expired.ask("PUT", "c/o", b"new", if_none_match="*")).status == 412
    expired.time.now_s += 5
    assert (await expired.ask("PUT", "c/o", b"new", if_none_match="*")).status == 201
