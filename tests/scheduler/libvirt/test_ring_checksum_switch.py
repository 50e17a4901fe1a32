"""When the controller turns on the checksums of disks, among hosts of this release and of release 0.4."""

from __future__ import annotations

from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from scheduler.drivers.notes import MemoryNotes
from scheduler.drivers.origins import FetchFacts, Origin
from scheduler.drivers.replication import NO_MASTER_KEYS, RING_SR, LostRange, MasterKeyIds, RingSettings
from scheduler.libvirt.agent import ring as agent_ring
from scheduler.libvirt.agent.files import encode_record, read_record
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.settings import AgentSettings
from scheduler.libvirt.calls.ring import FOLDER, ConfigureRing, ReadRingConfig, RingConfig, Store
from scheduler.libvirt.controller.verbs.ring import Ring
from scheduler.libvirt.inventory import Inventories
from scheduler.libvirt.view import View
from scheduler.libvirt.wire import Access, pack, unpack
from tests.scheduler.libvirt.test_ring_stores import disk, host, uuid_of


@dataclass
class FakeAgent:
    """An agent that keeps what it is told. One of release 0.4 drops the switch."""

    number: int
    is_upgraded: bool = True
    is_silent: bool = False
    config: RingConfig | None = None
    master_ids: tuple[str, ...] = ()
    is_member: bool = True

    @property
    def name(self) -> str:
        """Its host's name."""
        return f"h{self.number}"


class FakeHosts:
    """What the ring's verbs need of a pool's hosts."""

    def __init__(self, *agents: FakeAgent) -> None:
        self.agents = {uuid_of(agent.number): agent for agent in agents}
        self.told_count = 0
        self.disks = ()
        self.notes = MemoryNotes()

    @property
    def view(self) -> View:
        """The view of the hosts' present reports."""
        reports = []
        for agent in self.agents.values():
            seen = host(agent.number, *self.disks, silent=agent.is_silent)
            digest = "" if agent.config is None else agent.config.digest
            report = replace(
                seen.report, ring_config=digest, knows_checksums=agent.is_upgraded, master_ids=agent.master_ids
            )
            reports.append(replace(seen, report=report))
        return View("us", reports)

    def members(self) -> list[FakeAgent]:
        """All hosts."""
        return [agent for agent in self.agents.values() if agent.is_member]

    async def call(self, uuid: str, call: ConfigureRing | ReadRingConfig) -> RingConfig | None:
        """Answer as that host's agent."""
        agent = self.agents[uuid]
        if isinstance(call, ReadRingConfig):
            return agent.config
        self.told_count += 1
        agent.config = replace(call.config, checksums=call.config.checksums and agent.is_upgraded)
        return None

    async def settle(
        self, *, checksums: bool, settings: RingSettings | None = None, keys: MasterKeyIds = NO_MASTER_KEYS
    ) -> list[str]:
        """Let a new controller configure the hosts, and check that it then leaves them alone. Returns its problems."""
        ring = Ring(self)
        settings = settings or RingSettings()
        await ring.configure(settings, checksums=checksums, keys=keys)
        told_count = self.told_count
        problems = await ring.configure(settings, checksums=checksums, keys=keys)
        assert self.told_count == told_count
        return problems

    def switches(self) -> list[bool]:
        """Whether each host has checksums turned on."""
        return [agent.config.checksums for agent in self.agents.values()]


def test_a_configuration_without_checksums_is_that_of_release_0_4() -> None:
    """It has that release's digest and file, and only the switch changes them."""
    config = RingConfig((Store("sr", "host", "one", (1, 1), "192.0.2.1:6301"),), 5, 60.0)
    assert config.digest == "bb77f72d7077445e"
    assert b"checksums" not in pack(ConfigureRing(config)) + encode_record(config)
    switched = replace(config, checksums=True)
    assert switched.digest != config.digest
    assert unpack(pack(ConfigureRing(switched)), ConfigureRing).config == switched


async def test_checksums_come_with_format_5_and_stay() -> None:
    """A controller that cannot read the format leaves them on, and gives them to a new host."""
    hosts = FakeHosts(FakeAgent(1), FakeAgent(2), FakeAgent(3))
    assert await hosts.settle(checksums=False) == []
    assert hosts.switches() == [False] * 3
    assert await hosts.settle(checksums=True) == []
    assert hosts.switches() == [True] * 3
    hosts.agents[uuid_of(4)] = FakeAgent(4)
    assert await hosts.settle(checksums=False) == []
    assert hosts.switches() == [True] * 4


async def test_checksums_wait_for_a_host_of_release_0_4() -> None:
    """It holds them up whether it answers or not, and is named only in format 5."""
    late = FakeAgent(3, is_upgraded=False)
    hosts = FakeHosts(FakeAgent(1), FakeAgent(2), late)
    assert await hosts.settle(checksums=False) == []
    for late.is_silent in (False, True):
        assert await hosts.settle(checksums=True) == ["disks get no checksums until host h3 is upgraded"]
        assert hosts.switches() == [False] * 3
    late.is_silent = False
    late.is_upgraded = True
    assert await hosts.settle(checksums=True) == []
    assert hosts.switches() == [True] * 3


async def test_a_host_of_release_0_4_that_comes_later_gets_no_copies() -> None:
    """The others keep their checksums, and its store opens when it is upgraded."""
    hosts = FakeHosts(first := FakeAgent(1), FakeAgent(2), FakeAgent(3))
    await hosts.settle(checksums=True)
    hosts.agents[uuid_of(4)] = late = FakeAgent(4, is_upgraded=False)
    assert await hosts.settle(checksums=True) == ["host h4 cannot keep the checksums of disks; upgrade it"]
    assert hosts.switches() == [True, True, True, False]
    assert [store.host_name for store in first.config.stores if not store.accepts] == ["h4"]
    late.is_upgraded = True
    assert await hosts.settle(checksums=True) == []
    assert hosts.switches() == [True] * 4
    assert all(store.accepts for store in first.config.stores)


def test_a_host_of_release_0_4_does_not_use_the_ring_once_disks_have_checksums() -> None:
    """It is not chosen for their servers, and its later report does not hide their lost sectors."""
    plain, lost = disk("data", 1, 2, 3), (LostRange(0, 512),)
    checked = replace(plain, replication=replace(plain.replication, has_checksums=True, lost=lost))

    def view_with(data: Any) -> View:
        hosts = [host(number, data) for number in (1, 2, 3)]
        upgraded = [replace(each, report=replace(each.report, knows_checksums=True)) for each in hosts]
        return View("us", [*upgraded, host(4, plain, order=1)])

    assert uuid_of(4) in view_with(plain).reach[RING_SR]
    view = view_with(checked)
    ring = next(sr for sr in Inventories("hosts").of(view).srs if sr.uuid == RING_SR)
    assert ring.hosts == {uuid_of(1), uuid_of(2), uuid_of(3)}
    assert ring.problems == ("host h4: its release cannot keep the checksums of disks",)
    assert view.disks["data"].replication.lost == lost


def test_a_host_of_release_0_4_does_not_hide_that_a_disk_needs_its_backup() -> None:
    """A new lazy disk may not report checksums yet. Its backup's pin would go."""
    plain = disk("data", 1, 2, 3)
    fetch = FetchFacts(Origin("backup", "source/b1/0", 512, "backup night"))
    lazy = replace(plain, replication=replace(plain.replication, fetch=fetch))
    hosts = [host(number, lazy) for number in (1, 2, 3)]
    upgraded = [replace(each, report=replace(each.report, knows_checksums=True)) for each in hosts]
    view = View("us", [*upgraded, host(4, plain, order=1)])
    assert view.disks["data"].replication.fetch == fetch


async def test_an_agent_never_turns_checksums_off(tmp_path: Path, monkeypatch: Any) -> None:
    """It takes the rest of a configuration that was decided before they were turned on. Its master key stays too."""

    async def machine() -> SimpleNamespace:
        return SimpleNamespace(is_xen=False)

    (tmp_path / FOLDER).mkdir()
    settings = AgentSettings("a", tmp_path, listen="", libvirt_uri="test:///default", ring_address="127.0.0.1:1")
    agent = Host(settings, Access(b"key"))
    agent.uuid = "a"
    monkeypatch.setattr(agent, "machine", machine)
    for config in (RingConfig(checksums=True, master_id="a1"), RingConfig(repair_bytes_per_s=5)):
        await agent_ring.configure_ring(agent, ConfigureRing(config), None)
    assert read_record(tmp_path / "ring.json", RingConfig) == RingConfig(
        repair_bytes_per_s=5, checksums=True, master_id="a1"
    )
