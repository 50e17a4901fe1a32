"""Which master key the controller names to the hosts, and what becomes of a host that lacks one."""

from __future__ import annotations

from dataclasses import replace

from scheduler.drivers.replication import COPY_KEYS, RING_SR, DiskEncryption, MasterKeyIds, RingSettings
from scheduler.libvirt.controller.verbs.ring import Ring
from scheduler.libvirt.inventory import Inventories
from scheduler.libvirt.model import Disk
from scheduler.libvirt.view import Seen, View
from scheduler.pools.safety.pool import PoolDisks
from scheduler.pools.safety.ring import ring_disks, ring_health
from tests.scheduler.libvirt.test_ring_checksum_switch import FakeAgent, FakeHosts
from tests.scheduler.libvirt.test_ring_stores import disk, host, uuid_of

ROWS = (("a1", "a2"), ("b1", "b2"))
"""Two generations of the cluster key, each with one line of the master key file."""
ON = RingSettings(encrypts=True)


def cluster(*ids: str) -> FakeHosts:
    """Return three hosts that have these master keys."""
    return FakeHosts(*(FakeAgent(number, master_ids=ids) for number in (1, 2, 3)))


async def settle(hosts: FakeHosts, in_force: str, rows: tuple = ROWS, settings: RingSettings = ON) -> list[str]:
    """Let a new controller configure the hosts. Without `in_force` it cannot read the keyring."""
    keys = MasterKeyIds(rows, in_force, "" if in_force else "no majority")
    return await hosts.settle(checksums=True, settings=settings, keys=keys)


def named(hosts: FakeHosts) -> list[str]:
    """Return the master key in each host's configuration."""
    return [agent.config.master_id for agent in hosts.agents.values()]


def encrypted(name: str, master_id: str) -> Disk:
    plain = disk(name, 1, 2, 3)
    return replace(plain, replication=replace(plain.replication, encryption=DiskEncryption(master_id)))


def having(seen: Seen, *ids: str) -> Seen:
    return replace(seen, report=replace(seen.report, master_ids=ids))


async def test_a_new_ring_gets_its_key_with_its_first_configuration() -> None:
    hosts = cluster("a1")
    assert await settle(hosts, "a1") == []
    assert hosts.told_count == 3
    assert {(agent.config.master_id, agent.config.encrypts) for agent in hosts.agents.values()} == {("a1", True)}


async def test_nothing_of_encryption_is_sent_before_format_5() -> None:
    hosts = cluster("a1")
    await hosts.settle(checksums=False, settings=ON, keys=MasterKeyIds(ROWS, "a1"))
    assert {(agent.config.master_id, agent.config.encrypts) for agent in hosts.agents.values()} == {("", False)}


async def test_without_the_keyring_creations_wait_and_a_named_key_stays() -> None:
    hosts = cluster("a1")
    [problem] = await settle(hosts, "")
    assert problem == "no encrypted disk can be created: the master key in force is unknown (no majority)"
    assert {(agent.config.master_id, agent.config.encrypts) for agent in hosts.agents.values()} == {("", True)}
    await settle(hosts, "a1")
    hosts.agents[uuid_of(4)] = FakeAgent(4, master_ids=("a1",))
    assert await settle(hosts, "") == []
    assert named(hosts) == ["a1"] * 4


async def test_the_first_key_waits_only_for_hosts_that_answer() -> None:
    hosts = cluster("a1")
    hosts.agents[uuid_of(4)] = late = FakeAgent(4)
    assert await settle(hosts, "a1") == [
        f"no encrypted disk can be created until host h4 has master key a1: {COPY_KEYS}"
    ]
    late.is_silent = True
    assert await settle(hosts, "a1") == []
    assert named(hosts) == ["a1", "a1", "a1", ""]


async def test_a_later_key_waits_for_a_silent_host_until_that_is_removed() -> None:
    """Disks are created with the earlier key meanwhile."""
    hosts = cluster("a1", "b1")
    hosts.agents[uuid_of(4)] = dead = FakeAgent(4, master_ids=("a1",))
    await settle(hosts, "a1")
    [problem] = await settle(hosts, "b1")
    assert problem.endswith(f"has master key b1: wait a minute after a rotation; if this lasts, {COPY_KEYS}")
    dead.is_silent = True
    [problem] = await settle(hosts, "b1")
    assert problem.startswith("disks keep an earlier master key until host h4 has master key b1: bring it back")
    assert named(hosts) == ["a1"] * 4
    dead.is_member = False
    assert await settle(hosts, "b1") == []
    assert named(hosts) == ["b1", "b1", "b1", "a1"]


async def test_the_key_never_goes_back() -> None:
    """Neither for a restored keyring, nor for a controller whose key files are behind."""
    hosts = cluster("a1", "a2", "b1", "b2")
    await settle(hosts, "a2")
    await settle(hosts, "a1")
    assert named(hosts) == ["a2"] * 3
    await settle(hosts, "b1")
    assert named(hosts) == ["b2"] * 3
    await settle(hosts, "a1", rows=(("a1",),))
    assert named(hosts) == ["b2"] * 3
    first = hosts.agents[uuid_of(1)]
    first.config = replace(first.config, master_id="b1")
    await settle(hosts, "", rows=())
    assert named(hosts) == ["b1", "b2", "b2"], "without key files, nothing says which is later"


async def test_a_database_from_before_the_setting_learns_it_from_the_hosts() -> None:
    hosts = cluster("a1")
    await settle(hosts, "a1")
    await settle(hosts, "a1", settings=RingSettings())
    assert all(agent.config.encrypts for agent in hosts.agents.values())
    assert (await Ring(hosts).settings()).encrypts
    await settle(hosts, "a1", settings=RingSettings(encrypts=False))
    assert {(agent.config.master_id, agent.config.encrypts) for agent in hosts.agents.values()} == {("a1", False)}


async def test_disks_with_an_earlier_or_a_lost_master_key_are_reported() -> None:
    hosts = cluster("a1", "b1")
    hosts.disks = (encrypted("data", "a1"),)
    [problem] = await settle(hosts, "b1")
    assert problem.startswith("some disks' keys are still wrapped by an earlier master key")
    hosts.disks = (encrypted("data", "b1"),)
    assert await settle(hosts, "b1") == []
    hosts.disks = (encrypted("data", "lost"),)
    assert f"host h1 lacks master key lost, which disks need: {COPY_KEYS}" in await settle(hosts, "b1")


def test_a_host_without_a_needed_key_does_not_reach_the_ring() -> None:
    """So no placement, migration or failover chooses it. It is back as soon as no disk needs the key."""

    def reports(*disks: Disk) -> list[Seen]:
        return [*(having(host(number, *disks), "a1", "a2") for number in (1, 2, 3)), having(host(4, *disks), "a1")]

    view = View("us", reports(encrypted("data", "a2")))
    pool = PoolDisks(Inventories("hosts").of(view))
    assert pool.ring.hosts == {uuid_of(1), uuid_of(2), uuid_of(3)}
    [trouble] = ring_health(pool, ring_disks(pool, {})).troubles
    assert (trouble.text, trouble.remedy) == ("the ring cannot be used by host h4: it lacks master key a2", COPY_KEYS)
    assert uuid_of(4) in View("us", reports(encrypted("data", "a1")), view).reach[RING_SR]


def test_a_key_that_no_host_has_does_not_close_the_ring() -> None:
    """The disk can still be deleted."""
    view = View("us", [having(host(number, encrypted("data", "lost")), "a1") for number in (1, 2, 3)])
    assert len(view.reach[RING_SR]) == 3
