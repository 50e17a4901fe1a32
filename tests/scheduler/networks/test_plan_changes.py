"""The plan that is read and built in steps is the plan of all records."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from sqlalchemy import Connection, Engine

from scheduler.drivers.differences import differing
from scheduler.drivers.network_plan import Cluster
from scheduler.lifecycle.observed import recorded
from scheduler.networks.guest_services import store_settings
from scheduler.networks.plan.build import build_plan, rebuild_plan
from scheduler.networks.plan.reader import PlanReader
from scheduler.networks.plan.records import PlanSettings, read_records
from scheduler.records import store
from scheduler.records.caches.server_cache import ServerCache
from scheduler.records.compute.first_boot import FirstBootRecord
from scheduler.records.compute.guest_services import GuestServicesRecord
from scheduler.records.network.networks import (
    AddressRecord,
    Direction,
    FloatingIpRecord,
    NetworkRecord,
    NetworkState,
    PortRecord,
    Protection,
    RuleRecord,
    SecurityGroupRecord,
    SubnetRecord,
)
from scheduler.records.schema import open_database, sqlite_url
from scheduler.records.types import ServerRecord, ServerState

SITE = PlanSettings(Cluster(), {})
NAMES = ("web", "db", "cache")


class Writer:
    """Writes random records that fit together."""

    def __init__(self, seed: int) -> None:
        self.chance = random.Random(seed)

    def new_id(self) -> str:
        return f"{self.chance.getrandbits(48):012x}"

    def some(self, connection: Connection, kind: type):
        return self.chance.choice(store.all_of(connection, kind))

    def add_network(self, connection: Connection) -> None:
        key, vni = self.new_id(), self.chance.randrange(1, 1 << 20)
        protection = Protection.SECURITY_GROUPS
        store.add(connection, NetworkRecord(key, key, "demo", NetworkState.ACTIVE, "", protection, vni=vni))
        store.add(connection, SubnetRecord(key, key, "demo", key, "10.0.0.0/16", "10.0.0.1", "10.0.0.2", "10.0.9.9"))
        store.add(connection, AddressRecord(key, key, "10.0.0.2", key))
        store.add(connection, SecurityGroupRecord(key, key, "demo"))

    def add_server(self, connection: Connection) -> None:
        key = self.new_id()
        server = ServerRecord(key, key, "demo", ServerState.ACTIVE, 512, 1, 1, key, "tiny", self.chance.random())
        store.add(connection, server)
        store.add(connection, FirstBootRecord(key, key, self.chance.choice(NAMES), user_data=key.encode()))
        self.add_port(connection, key)

    def add_port(self, connection: Connection, server_id: str | None = None) -> None:
        if server_id is None:
            server_id = self.chance.choice(("", self.some(connection, ServerRecord).id))
        key, network = self.new_id(), self.some(connection, NetworkRecord)
        mac, position = bytes.fromhex(key).hex(":"), self.chance.randrange(3)
        store.add(connection, PortRecord(key, "demo", network.id, server_id, position, mac, (network.id,)))
        store.add(connection, AddressRecord(key, network.id, f"10.0.{int(key[:2], 16)}.{int(key[2:4], 16)}", key))

    def change(self, connection: Connection) -> None:
        kinds = (PortRecord, ServerRecord, NetworkRecord, SecurityGroupRecord)
        port, server, network, group = (self.some(connection, kind) for kind in kinds)
        key, name = self.new_id(), self.chance.choice(NAMES)
        changes = [
            lambda: self.add_server(connection),
            lambda: self.add_port(connection),
            lambda: self.add_network(connection),
            lambda: store.change(connection, PortRecord, port.id, group_ids=(group.id,), name=name),
            lambda: store.change(connection, PortRecord, port.id, group_ids=()),
            lambda: store.change(connection, PortRecord, port.id, server_id=server.id, up=not port.up),
            lambda: store.change(connection, AddressRecord, port.id, address=f"10.0.200.{int(key[:2], 16)}"),
            lambda: store.remove(connection, PortRecord, port.id),
            lambda: store.remove(connection, ServerRecord, server.id),
            lambda: store.change(connection, ServerRecord, server.id, metadata={"key": key}),
            lambda: store.change(connection, ServerRecord, server.id, state=ServerState.STOPPED),
            lambda: store.change(connection, FirstBootRecord, server.id, hostname=name, instance_id=key),
            lambda: store.change(connection, NetworkRecord, network.id, mtu=1400 + len(name), up=not network.up),
            lambda: store.change(connection, SubnetRecord, network.id, dns=(f"10.1.1.{len(name)}",)),
            lambda: store.change(connection, SecurityGroupRecord, group.id, name=key),
            lambda: store.add(connection, RuleRecord(key, group.id, Direction.INGRESS, "tcp", 22, 22, "0.0.0.0/0")),
            lambda: store.add(connection, FloatingIpRecord(key, f"10.9.9.{int(key[:2], 16)}", "demo", key, port.id)),
        ]
        with suppress(store.NameTaken):
            self.chance.choice(changes)()


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[Engine]:
    """With three networks and twelve servers."""
    opened, writer = open_database(sqlite_url(tmp_path / "db"), one_connection=True), Writer(-1)
    with opened.begin() as connection:
        store_settings(connection, GuestServicesRecord(metadata_address="192.0.2.254"))
        for add in [writer.add_network] * 3 + [writer.add_server] * 12:
            add(connection)
    yield opened
    opened.dispose()


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(2, 6))
def test_the_plan_follows_random_changes(engine: Engine, seed: int) -> None:
    """After each, records and plan equal those that are read and built from nothing."""
    writer, reader = Writer(seed), PlanReader()
    with engine.begin() as connection:
        records = reader.read(connection)
    built = build_plan(records, SITE)
    for _ in range(50):
        with engine.begin() as connection:
            for _ in range(writer.chance.randint(1, 2)):
                writer.change(connection)
        with engine.begin() as connection:
            old_records, records, whole = records, reader.read(connection), read_records(connection)
        built = rebuild_plan(records, SITE, old_records, SITE, built)
        assert records == whole
        assert built == build_plan(whole, SITE)
        assert not built.problems


def test_a_group_leaves_the_plan_with_its_last_port(engine: Engine) -> None:
    """It stays while a port on another network is in it."""
    reader = PlanReader()
    with engine.begin() as connection:
        store.add(connection, SecurityGroupRecord("shared", "shared", "demo"))
        one, other, *_ = {port.network_id: port.id for port in store.all_of(connection, PortRecord)}.values()
    with engine.begin() as connection:
        records = reader.read(connection)
    built, is_in_plan = build_plan(records, SITE), []
    for port_id, group_ids in ((one, ("shared",)), (other, ("shared",)), (one, ()), (other, ())):
        with engine.begin() as connection:
            store.change(connection, PortRecord, port_id, group_ids=group_ids)
        with engine.begin() as connection:
            old_records, records = records, reader.read(connection)
        built = rebuild_plan(records, SITE, old_records, SITE, built)
        assert built == build_plan(records, SITE)
        is_in_plan.append("shared" in built.plan.groups)
    assert is_in_plan == [True, True, True, False]


@pytest.mark.medium
@pytest.mark.parametrize("burst_count", [1, 110])
def test_the_watcher_s_records_follow_random_changes(engine: Engine, burst_count: int) -> None:
    """They stay in the order of their names, after single changes and after many."""
    writer, reader = Writer(7), recorded.RecordReader(ServerCache())
    for step in range(30):
        with engine.begin() as connection:
            for _ in range(burst_count if step == 9 else 1):
                writer.add_server(connection)
            store.change(connection, ServerRecord, writer.some(connection, ServerRecord).id, name=writer.new_id())
            store.remove(connection, ServerRecord, writer.some(connection, ServerRecord).id)
        with engine.begin() as connection:
            assert reader.read(connection) == recorded.read_records(connection)


def test_a_changed_port_costs_its_network_and_its_server(engine: Engine) -> None:
    """All other ports, networks and documents are neither read nor built again."""
    reader = PlanReader()
    with engine.begin() as connection:
        before = reader.read(connection)
    old, port = build_plan(before, SITE), before.layout.all_ports()[0]
    with engine.begin() as connection:
        store.change(connection, PortRecord, port.id, group_ids=())
    with engine.begin() as connection:
        after = reader.read(connection)
    new = rebuild_plan(after, SITE, before, SITE, old).plan
    assert [each.id for each in differing(before.layout.all_ports(), after.layout.all_ports())[1]] == [port.id]
    assert [key for key, each in new.networks.items() if each is not old.plan.networks[key]] == [port.network.id]
    assert [key for key, each in new.metadata.items() if each is not old.plan.metadata[key]] == [port.record.server_id]
