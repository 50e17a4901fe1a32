"""Reading many links within a deadline."""

import math

import pytest
import trio

from proxy.sites import watch
from proxy.store.bucket_settings.site_rules import Link
from proxy.store.model import Unavailable


@pytest.fixture
async def links(here, peer):
    """A watch on two links, to the buckets `one` and `two`."""
    await here.create()
    await here.sites.add_remote("b", peer.server)
    await here.sites.set_links(*here.place, [Link("b", "one"), Link("b", "two")], admin=True, create=True)
    return watch.LinkWatch(here.sites)


@pytest.mark.medium
async def test_links_are_renewed_in_turn(here, links, monkeypatch):
    """The first poll reads all links and later ones the oldest, without a request to the remote."""
    monkeypatch.setattr(watch, "RENEWED_PER_POLL", 1)
    await here.replicate()
    here.requests.clear()
    assert (await links.poll(math.inf)).statuses == await here.sites.statuses()
    await here.put("new")
    assert [(await links.poll(math.inf)).backlog for _ in range(2)] == [1, 2]
    assert (await links.poll(math.inf, "AUTH_other")).statuses == []
    assert here.requests == []


async def test_one_poll_tells_no_links_from_unknown_ones(here, peer, monkeypatch):
    """It reports the links once there are any."""
    store, sealer = here.sites.store, here.sites.registry._sealer
    assert await watch.poll_once(store, sealer, math.inf) == watch.LinkReport()
    await here.create()
    await here.sites.add_remote("b", peer.server)
    await here.sites.set_links(*here.place, [Link("b", "one")], admin=True, create=True)
    assert [one.link.bucket for one in (await watch.poll_once(store, sealer, math.inf)).statuses] == ["one"]

    async def unavailable(self):
        raise Unavailable("too few devices answer")

    monkeypatch.setattr(watch.Registry, "read", unavailable)
    assert await watch.poll_once(store, sealer, math.inf) == watch.LinkReport(complete=False)


@pytest.mark.parametrize("hangs", [False, True])
async def test_an_unreadable_link_hides_no_other(links, monkeypatch, hangs):
    """The report has the link that was read, and says that it is incomplete."""
    status_of, deadline, was_read = watch.status_of, trio.CancelScope(), trio.Event()
    move_on_after = trio.move_on_after

    async def disturbed(store, source, link):
        if link.bucket == "two":
            status = await status_of(store, source, link)
            was_read.set()
            return status
        if hangs:
            await was_read.wait()
            deadline.cancel()
            await trio.sleep_forever()
        raise Unavailable("too few devices answer")

    monkeypatch.setattr(watch, "status_of", disturbed)
    monkeypatch.setattr(trio, "move_on_after", lambda s, **more: deadline if s == 123 else move_on_after(s, **more))
    report = await links.poll(123)
    assert ([one.link.bucket for one in report.statuses], report.complete) == (["two"], False)
