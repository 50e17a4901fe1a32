"""Changing a pool's login, and what controllers store about its hosts: real drivers over TLS, and one database."""

from __future__ import annotations

import time
import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest
import trio
from sqlalchemy import Engine, delete, select

from scheduler.claims.sql import SqlClaims
from scheduler.errors import ServiceError
from scheduler.lifecycle.controller import Controller, ControllerSettings
from scheduler.pools import known_hosts
from scheduler.pools.chooser import RingChooser, TrackedClaims
from scheduler.pools.links import PoolLink, Pools
from scheduler.records.secrets import PoolSecrets
from scheduler.records.tables import POOL_SECRETS, POOLS
from scheduler.records.types import PoolRecord
from scheduler.requests.base import Request
from scheduler.requests.hosts import ListHosts
from scheduler.requests.pools import AddPool, CheckPool, RemovePool, SetPool
from scheduler.service.service import Caller, CloudService
from scheduler.sql.database import Database
from scheduler.tasks.tools import Tools
from scheduler.xen.connect import pool_settings
from scheduler.xen.driver import XenPool
from scheduler.xensim.model.pool import Account
from tests.scheduler.lifecycle.world import Shelf, memory_engine
from tests.scheduler.xen.simulated import CLUSTER, Simulation, simulation


@dataclass
class Running:
    """A controller that looks at its pools only when told to."""

    controller: Controller
    service: CloudService

    async def ask(self, request: Request[Any]) -> Any:
        """As an administrator."""
        return await self.service.ask(Caller("root", admin=True), request)

    @property
    def link(self) -> PoolLink:
        """Of its only pool."""
        (link,) = self.controller.tools.pools.links.values()
        return link

    async def states(self) -> list[str]:
        """Of the hosts, after two rounds of the controller's loop."""
        for _ in range(2):
            await self.controller.sync_pools()
            await self.controller.refresher.poll(fresh=True)
        return [host.state for host in await self.ask(ListHosts())]


@asynccontextmanager
async def running(engine: Engine) -> AsyncIterator[Running]:
    """Until the block ends."""
    secrets = PoolSecrets(bytes(32))

    def connect(record: PoolRecord, password: str) -> XenPool:
        return XenPool(pool_settings(record, password), CLUSTER)

    def reconnect(record: PoolRecord) -> XenPool:
        with engine.begin() as connection:
            return connect(record, secrets.open(connection, record.id))

    claims, database = SqlClaims(engine, time.time), Database(engine, in_threads=False)
    chooser = RingChooser(claims, time.monotonic)
    tracked = TrackedClaims(claims, chooser.apply)
    tools = Tools(database, tracked, Pools(reconnect), chooser, Shelf(), time.time, lambda: str(uuid.uuid4()))
    controller = Controller(
        str(uuid.uuid4()), tools, chooser, reconnect, ControllerSettings(look_s=3600), secrets=secrets
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(controller.run)
        yield Running(controller, CloudService(controller, Shelf(), secrets, connect, lambda *question: True))
        nursery.cancel_scope.cancel()


@pytest.fixture
async def sim(tmp_path: Path) -> AsyncIterator[Simulation]:
    """Two pools with the same password."""
    async with simulation(tmp_path, pools=2) as made:
        yield made


@pytest.fixture
async def engine(sim: Simulation) -> AsyncIterator[Engine]:
    """A database with the first pool, `p1`, added with the line that openssl prints for its master."""
    made = memory_engine()
    async with running(made) as first:
        line = f"sha256 Fingerprint={sim.fingerprint(0).upper()}\r\n"
        await first.ask(AddPool("p1", url(sim, 0), "root", "opensesame", "z1", f"pin:{line}"))
    yield made
    made.dispose()


def url(sim: Simulation, number: int, index: int = 0) -> str:
    """Of a host."""
    return sim.pool(index).url(sim.host(number, index))


def stored(engine: Engine) -> list[Any]:
    """All that the database has about logins."""
    with engine.begin() as connection:
        return [row for table in (POOLS, POOL_SECRETS) for row in connection.execute(select(table))]


@pytest.mark.medium
async def test_a_restart_while_the_old_master_is_down(sim: Simulation, engine: Engine) -> None:
    """The member's renewed certificate was stored, so the new master is trusted; the password can still be changed."""
    async with running(engine) as before:
        sim.pool().renew_certificate(sim.host(1))
        assert await before.states() == ["up", "up"]
    sim.site.kill(sim.pool(), sim.host(0))
    sim.pool().promote(sim.host(1))
    async with running(engine) as after:
        assert await after.states() == ["dead", "up"]
        sim.pool().account = Account("root", "new")
        assert (await after.ask(SetPool("p1", password="new"))).problem == ""
        await after.ask(SetPool("p1", url=url(sim, 1)))
        await after.ask(RemovePool("p1"))
    assert stored(engine) == []


@pytest.mark.medium
async def test_a_new_login_reaches_every_controller(sim: Simulation, engine: Engine) -> None:
    """Without a restart, and in the drivers that their tasks hold."""
    async with running(engine) as one, running(engine) as other:
        drivers = [one.link.hypervisor, other.link.hypervisor]
        sim.pool().account = Account("root", "new")
        sim.pool().promote(sim.host(0))  # ends all sessions
        sim.settle()
        await other.states()
        assert "password" in other.link.problem
        await one.ask(SetPool("p1", password="new"))
        assert await one.states() == await other.states() == ["up", "up"]
        sim.add_user("ann", "pool-admin")
        await one.ask(SetPool("p1", user="ann", password="opensesame"))
        sim.pool().account = Account("root", "locked")
        sim.pool().promote(sim.host(0))
        sim.settle()
        assert await other.states() == ["up", "up"]
        assert drivers == [one.link.hypervisor, other.link.hypervisor]


@pytest.mark.medium
async def test_a_missed_renewal_of_the_master_is_repaired_with_its_fingerprint(sim: Simulation, engine: Engine) -> None:
    """The problem names the fingerprint and the command."""
    sim.pool().renew_certificate(sim.host(0))
    async with running(engine) as late:
        await late.states()
        assert sim.fingerprint(0) in late.link.problem
        assert "ringstead pool set p1 --fingerprint" in late.link.problem
        assert (await late.ask(SetPool("p1", verify=f"pin:{sim.fingerprint(0)}"))).problem == ""
        assert await late.states() == ["up", "up"]


@pytest.mark.medium
async def test_a_controller_that_missed_a_renewal_takes_what_another_stored(sim: Simulation, engine: Engine) -> None:
    """It starts between the renewal and the other's next round."""
    async with running(engine) as one:
        await one.states()
        sim.pool().renew_certificate(sim.host(0))
        async with running(engine) as late:
            await late.states()
            assert "unknown fingerprint" in late.link.problem
            await one.states()
            assert await late.states() == ["up", "up"]


@pytest.mark.medium
async def test_a_login_that_fails_changes_nothing(sim: Simulation, engine: Engine) -> None:
    """Each refusal says why, and a host that is not trusted gets no password."""
    stranger = f"pin:{sim.fingerprint(0, 1)}"
    async with running(engine) as cloud:
        await cloud.states()
        before = stored(engine)
        for changes, said in (
            ({"password": "wrong"}, "rejects user 'root'"),
            ({"user": "nobody"}, "rejects user 'nobody'"),
            ({"verify": stranger}, "unknown fingerprint"),
            ({"verify": f"pin:{sim.fingerprint(1)}"}, sim.fingerprint(0)),
            ({"verify": "pin:SHA1 Fingerprint=" + "AB:" * 19 + "AB"}, "SHA-1"),
            ({"verify": "ca:/no/such/file"}, "does not exist"),
            ({"url": url(sim, 0, 1)}, "unknown fingerprint"),
            ({"url": url(sim, 0, 1), "verify": stranger}, "another pool than p1"),
            ({"url": url(sim, 0).replace("https", "http")}, "plain text"),
            ({"url": ""}, "not the address"),
            ({"password": "opensesame", "networks": {"DMZ": "none"}}, "no network"),
        ):
            with pytest.raises(ServiceError, match=said):
                await cloud.ask(SetPool("p1", **changes))
        assert stored(engine) == before
        assert await cloud.states() == ["up", "up"]


@pytest.mark.medium
async def test_a_pool_of_an_earlier_version_is_recognized_by_its_hosts(sim: Simulation, engine: Engine) -> None:
    """Its uuid was never stored, and its password has changed since."""
    with engine.begin() as connection:
        connection.execute(delete(POOL_SECRETS).where(POOL_SECRETS.c.pool_id.endswith("/hosts")))
    sim.pool().account = Account("root", "new")
    async with running(engine) as cloud:
        with pytest.raises(ServiceError, match="another pool"):
            await cloud.ask(SetPool("p1", url=url(sim, 0, 1), verify=f"pin:{sim.fingerprint(0, 1)}"))
        await cloud.ask(SetPool("p1", password="new"))
        assert await cloud.states() == ["up", "up"]


@pytest.mark.medium
async def test_an_unverified_host_shows_its_reason(sim: Simulation, engine: Engine) -> None:
    """Instead of `dead`; giving its fingerprint brings it back."""
    sim.pool().renew_certificate(sim.host(1))
    sim.fault("host.get_server_certificate", argument=sim.host(1).ref, error=["INTERNAL_ERROR", "x"])
    async with running(engine) as cloud:
        assert await cloud.states() == ["up", "unverified"]
        assert sim.fingerprint(1) in (await cloud.ask(ListHosts()))[1].problem
        await cloud.ask(SetPool("p1", verify=f"pin:{sim.fingerprint(0)}\n{sim.fingerprint(1)}"))
        assert [(host.state, host.problem) for host in await cloud.ask(ListHosts())] == [("up", "")] * 2


@pytest.mark.medium
async def test_a_check_does_not_use_trust_that_was_replaced(sim: Simulation, engine: Engine) -> None:
    """Not even on a controller that has yet to notice the change."""
    async with running(engine) as one, running(engine) as other:
        await other.states()
        sim.fault("host.get_server_certificate", argument=sim.host(1).ref, error=["INTERNAL_ERROR", "x"])
        await one.ask(SetPool("p1", verify=f"pin:{sim.fingerprint(0)}"))
        findings = (await other.ask(CheckPool("p1"))).findings
        assert [each.area for each in findings if sim.fingerprint(1) in each.seen] == ["certificates"]


@pytest.mark.medium
async def test_a_controller_that_cannot_use_new_trust_gives_up_the_old(sim: Simulation, engine: Engine) -> None:
    """Here the CA file is only on the other controller's machine at first."""
    authority = sim.folder / "ca.pem"
    authority.write_text(sim.server.certificates.pem(sim.host(0)))
    async with running(engine) as one, running(engine) as other:
        await other.states()
        await one.ask(SetPool("p1", verify=f"ca:{authority}"))
        hidden = authority.rename(sim.folder / "elsewhere.pem")
        await other.controller.sync_pools()
        assert not other.controller.tools.pools.links
        hidden.rename(authority)
        assert await other.states() == ["up", "up"]


@pytest.mark.medium
async def test_the_urls_host_is_not_followed_into_another_pool(sim: Simulation, engine: Engine) -> None:
    """It left while no controller ran. The pool is found at its other hosts, and `pool set` still knows it."""
    with engine.begin() as connection:  # the second pool stands in for the one that the host is in now
        verify = f"pin:{sim.fingerprint(0, 1)}"
        connection.execute(POOLS.update().values(url=url(sim, 0, 1), verify=verify))
        known = known_hosts.load(connection, PoolSecrets(bytes(32)), pool_id := connection.scalar(select(POOLS.c.id)))
        hosts = tuple(replace(host, address=f"{host.address}:{sim.port}") for host in known.hosts)
        known_hosts.save(connection, PoolSecrets(bytes(32)), pool_id, replace(known, hosts=hosts))
    async with running(engine) as cloud:
        await cloud.states()
        assert cloud.link.inventory.pool == sim.pool().row.uuid
        await cloud.ask(SetPool("p1", url=url(sim, 0)))
