"""A driver that was given only the master's certificate, at a pool whose hosts renew theirs."""

from __future__ import annotations

from collections.abc import Callable

import pytest
import trio

from scheduler.drivers.hypervisor import DiskSpec, HostFacts, PowerAction, Unreachable, WrongState
from scheduler.xen.api.errors import CertificateRefused
from scheduler.xen.api.session import PoolSession
from scheduler.xen.api.settings import Address
from scheduler.xen.driver import XenPool
from scheduler.xensim.network.certificate import HostCertificates
from tests.scheduler.xen.simulated import MIB, Image, Simulation, local_sr, server_spec


async def hosts(pool: XenPool) -> list[HostFacts]:
    """By name, after enough probes to give a host up."""
    await pool.inventory(fresh=True)
    return sorted((await pool.inventory(fresh=True)).hosts, key=lambda host: host.name)


async def until(holds: Callable[[], bool]) -> None:
    """Wait for the driver's background work."""
    with trio.fail_after(20):
        while not holds():
            await trio.sleep(0.01)


@pytest.mark.medium
@pytest.mark.parametrize("by_authority", [False, True])
async def test_members_are_trusted_on_the_masters_word(sim: Simulation, by_authority: bool) -> None:
    """Probes, uploads and consoles reach a member, also right after it has renewed its certificate."""
    (sim.folder / "ca.pem").write_text(sim.server.certificates.pem(sim.host(0)))
    pool = sim.xen_pool(ca_file=str(sim.folder / "ca.pem")) if by_authority else sim.xen_pool()
    assert [host.live for host in await hosts(pool)] == [True, True]
    inventory = await pool.inventory()
    member = inventory.hosts[1]
    sim.pool().renew_certificate(sim.host(1))
    await pool.create_disk(DiskSpec("v1", "x", MIB, local_sr(inventory, member).uuid, Image(bytes(MIB))))
    await pool.create_server(server_spec(inventory, host=1), member.uuid)
    await pool.power("s1", PowerAction.START, member.uuid)
    sim.pool().renew_certificate(sim.host(1))
    async with await pool.consoles.connect("s1") as console:
        assert await console.receive_some() == b"RFB 003.008\n"
    assert pool.access.known.trusted() == {sim.fingerprint(0), sim.fingerprint(1)}
    await pool.close()


async def test_the_masters_renewal_is_learned_over_the_connection_for_events(sim: Simulation, pool: XenPool) -> None:
    """No other connection is left here. The old certificate is not trusted afterwards."""
    old = sim.fingerprint(0)
    await until(lambda: old in pool.access.known.trusted())
    await pool.inventory(fresh=True)
    await pool.close()
    sim.pool().renew_certificate(sim.host(0))
    sim.settle()
    await until(lambda: sim.fingerprint(0) in pool.access.known.trusted())
    assert [host.live for host in await hosts(pool)] == [True, True]
    assert old not in pool.access.known.trusted([old])


async def test_a_renewal_that_no_connection_outlasted_needs_the_operator(sim: Simulation) -> None:
    """The member is trusted and points to the master, which still gets no password."""
    first, restarted = sim.xen_pool(), sim.xen_pool()
    await first.inventory()
    await first.close()
    sim.pool().renew_certificate(sim.host(0))
    restarted.access.remember(first.access.known)
    with pytest.raises(CertificateRefused, match=f"{sim.fingerprint(0)}.*pool set p1 --fingerprint"):
        await restarted.inventory()
    assert sim.rows("session") == []


@pytest.mark.parametrize("reinstalled", [False, True])
async def test_a_new_master_is_found_after_a_restart(sim: Simulation, reinstalled: bool) -> None:
    """The only host that the operator named is dead, or shows an unknown certificate."""
    first, restarted = sim.xen_pool(), sim.xen_pool()
    await first.inventory()
    await first.close()
    sim.site.kill(sim.pool(), sim.host(0))
    if reinstalled:
        sim.pool().renew_certificate(sim.host(0))
    sim.pool().promote(sim.host(1))
    restarted.access.remember(first.access.known)
    assert [(host.is_master, host.live) for host in await hosts(restarted)] == [(False, False), (True, True)]
    await restarted.close()


async def test_a_remembered_host_that_has_left_the_pool_is_not_taken_for_it(sim: Simulation) -> None:
    """It has kept its certificate and password, and is the master of a pool of its own."""
    first, restarted = sim.xen_pool(), sim.xen_pool()
    await first.inventory()
    await first.close()
    sim.site.kill(sim.pool(), sim.host(0))
    sim.pool().promote(sim.host(1))
    sim.pool().row.values["uuid"] = "another"
    restarted.access.remember(first.access.known)
    with pytest.raises(Unreachable):
        await restarted.inventory()
    assert sim.rows("session") == []


@pytest.mark.parametrize("said", ["reports another certificate", "cannot report its certificate (INTERNAL_ERROR)"])
async def test_a_host_that_cannot_be_verified_says_why(sim: Simulation, said: str) -> None:
    """It gets no upload, which would carry the session, and cannot be declared dead."""
    if "cannot" in said:
        sim.fault("host.get_server_certificate", argument=sim.host(1).ref, error=["INTERNAL_ERROR", "x"])
    other = HostCertificates()
    sim.pool().certificate_of = lambda host: (sim.server.certificates if host is sim.host(0) else other).pem(host)
    pool = sim.xen_pool()
    master, member = await hosts(pool)
    assert (master.live, master.problem, member.live, member.unverified) == (True, "", False, True)
    assert all(part in member.problem for part in (said, sim.fingerprint(1), "pool set p1 --fingerprint"))
    with pytest.raises(CertificateRefused):
        await pool.create_disk(
            DiskSpec("v1", "x", MIB, local_sr(await pool.inventory(), member).uuid, Image(bytes(MIB)))
        )
    sim.fault("host.get_servertime", error=["CANNOT_CONTACT_HOST", "x"])
    with pytest.raises(WrongState, match="answers"):
        await pool.declare_dead(member.uuid)
    await pool.close()


async def test_nothing_is_learned_from_a_master_that_was_not_verified(sim: Simulation) -> None:
    """Only addresses are kept, so that turning verification on does not bless what anybody could have said."""
    pool = sim.xen_pool(verify=False)
    await pool.inventory()
    assert (len(pool.access.known.hosts), pool.access.known.trusted()) == (2, set())
    await pool.close()


async def test_a_verified_pool_is_never_reached_in_plain_text(sim: Simulation) -> None:
    """Whatever address a host names."""
    plain = Address("http", sim.host(1)["address"], sim.port)
    with pytest.raises(CertificateRefused, match="no certificate"):
        PoolSession(sim.pool_settings()).connection(plain, float("inf")).connect()


@pytest.mark.parametrize("member_is_down", [False, True])
async def test_a_pool_that_was_set_up_anew_is_followed_if_all_hosts_say_so(
    sim: Simulation, member_is_down: bool
) -> None:
    """A host that does not answer may be all that is left of the remembered pool."""
    first, restarted = sim.xen_pool(), sim.xen_pool()
    await first.inventory()
    await first.close()
    sim.pool().row.values["uuid"] = "another"
    restarted.access.remember(first.access.known)
    if member_is_down:
        sim.site.kill(sim.pool(), sim.host(1))
        with pytest.raises(Unreachable, match="another pool"):
            await restarted.inventory()
    else:
        assert (await restarted.inventory()).pool == "another"
    await restarted.close()
