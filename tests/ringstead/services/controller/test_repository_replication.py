"""A repository's replica at a second site."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest

from proxy.sites.errors import RemoteError, SiteError
from ringstead.services.controller.repositories import replication
from storage_node.timestamp import wall_clock_us
from tests.support.repositories import BUCKET, DAY_S, Repository
from tests.support.sites import running_site

pytestmark = pytest.mark.slow


class Pair:
    """The repository `a` is replicated to `b`. Their clocks move together."""

    def __init__(self, here, there) -> None:
        self.here, self.a, self.b = here, Repository(here.world), Repository(there.world)
        client = here.sites.client
        here.sites.client = lambda *place: _with_real_time(client(*place))

    async def round(self) -> tuple[float, float]:
        """What `b` offers after a round of the controller, with the daemon's work before and after it."""
        self.b.ahead_s = self.a.ahead_s = self.a.ahead_s + 10
        await self.here.replicate()
        assert await replication.replicate(self.here.sites, ["main"]) == []
        await self.here.replicate()
        (self.b.record,) = await self.b.service.find("")
        return self.b.record.earliest_s, self.b.record.latest_s


def _with_real_time(client):
    client._now_us = wall_clock_us  # for its signatures
    return client


@asynccontextmanager
async def sites():
    async with running_site() as here, running_site() as there:
        pair = Pair(here, there)
        await here.sites.add_remote("b", there.server)
        await replication.set_remote(here.sites, "main", "b")
        await pair.a.create()
        yield pair


async def test_a_moment_is_offered_once_its_log_has_arrived():
    """An intruder's deletions hide nothing from it, and the replica expires old versions by itself."""
    async with sites() as pair:
        a, b = pair.a, pair.b
        first = await a.archive("1")
        assert await pair.round() == (0, 0)
        assert await pair.round() == (first, first)
        assert b.record.is_replica

        async def without_log(send, method, target):
            if "archive/2" in target or method == "POST":  # a batch could hold it too
                raise RemoteError("refused", 403)
            return await send()

        second, passing, pair.here.around = await a.archive("2"), pair.here.around, without_log
        assert await pair.round() == (first, first)
        assert (await b.world.main("GET", f"/{BUCKET}/repo/moment")).body == repr(second).encode()
        pair.here.around = passing
        for name in ("archive/1", "archive/2", "moment"):
            await a.write(name, None)
        assert await pair.round() == (first, second)
        assert await b.restored(second) == {"1": b"1", "2": b"2"}

        for days, count in ((9.9, 2), (1.2, 0)):
            b.ahead_s += days * DAY_S
            await b.expire()
            versions = await b.world.main("GET", f"/{BUCKET}", query="prefix=repo%2Farchive&versions")
            assert len(versions.texts("Version/Key")) == count


async def test_the_replica_of_a_deleted_instance_empties_itself():
    """That is later than the purge at its origin."""
    async with sites() as pair:
        a, b = pair.a, pair.b
        await pair.round()
        last = await a.archive("1")
        await a.put(deleted_s=a.now_s)
        await pair.round()
        for days, moments in ((8.9, (last, last)), (1.2, (0, 0))):
            b.ahead_s += days * DAY_S
            await b.expire()
            assert await b.service.moments(b.record) == moments


async def test_replication_can_be_stopped():
    """A project has one remote."""
    async with sites() as pair:
        sites_ = pair.here.sites
        await pair.round()
        await sites_.add_remote("c", pair.here.server)
        with pytest.raises(SiteError, match="--stop first"):
            await replication.set_remote(sites_, "main", "c")
        await replication.set_remote(sites_, "main", "")
        assert await replication.replicate(sites_, ["main"]) == []
        assert await sites_.links() == []


async def test_a_repository_that_is_given_up_gets_no_new_link():
    """Its description is still there."""
    async with sites() as pair:
        await pair.round()
        await pair.a.service.give_up(pair.a.record)
        assert await replication.replicate(pair.here.sites, ["main"]) == []
        assert await pair.here.sites.links() == []
