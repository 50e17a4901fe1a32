"""A list that uses what earlier lists have kept equals one made from nothing, in both databases."""

from __future__ import annotations

import dataclasses
import random
from enum import Enum
from types import SimpleNamespace

import orjson
import pytest

from ringstead.api.compute.views import server_texts, server_views
from scheduler.drivers.traits import Traits
from scheduler.lifecycle.servers.summaries import Summaries
from scheduler.records import store, types
from scheduler.records.caches import server_cache
from scheduler.records.compute.first_boot import FirstBootRecord
from scheduler.records.infrastructure.zones import ReportedZonesRecord
from scheduler.records.network import networks
from scheduler.records.types import ServerOptions, ServerRecord, ServerState
from scheduler.tasks import tasks

ODD = 'a "b", \\ ü\n[😀]'
CALLS = [
    SimpleNamespace(version=(2, minor), admin=minor > 1, url="http://cloud", keeps_old_forms=False) for minor in (1, 79)
]


def server(key, project="demo"):
    return ServerRecord(
        key, key, project, ServerState.ACTIVE, 256, 1, 1, "d", "small", 1e9 / 3, host_id="h", pool_id="p"
    )


def pools(address="", prefix="xvd"):
    vm = SimpleNamespace(server_id="a", addresses=(("lan", "mac", address),) if address else ())
    return [
        SimpleNamespace(vms=[vm], hosts=[SimpleNamespace(uuid="h", hypervisor="")], traits=Traits(disk_prefix=prefix))
    ]


def check(connection, kept, project="demo", seen=(), host_status="UP"):
    """Compares with the answers for single servers, which keep nothing. Returns an administrator's list."""
    records = sorted(
        store.of_project(connection, ServerRecord, project), key=lambda r: (r.created_s, r.id), reverse=True
    )
    fresh = [each for record in records for each in Summaries().read(connection, seen, project, record.id)]
    listed = kept.read(connection, seen, project, "")
    assert [dataclasses.asdict(each) for each in listed] == [dataclasses.asdict(each) for each in fresh]
    for call in CALLS:
        assert server_views(call, listed) == server_views(call, fresh)
        texts = orjson.dumps(server_texts(call, {each.host: host_status for each in listed}, listed))
        wanted = orjson.dumps([view | {"host_status": host_status} for view in server_views(call, fresh)])
        assert orjson.loads(texts) == orjson.loads(wanted)
    return orjson.loads(texts)


def other_values(value):
    match value:
        case Enum():
            return list(type(value))
        case bool():
            return [not value]
        case int() | float():
            return [value + (1 << 30)]
        case ServerOptions():
            return [ServerOptions(required_traits=("GPU",), boot_volume="root")]
        case tuple():
            return [(ODD,)]
        case dict():
            return [{ODD: ODD}]
    return [ODD]


@pytest.mark.parametrize("offloaded", [False, True])
def test_a_change_of_any_field_shows(engine, offloaded):
    """This also covers fields that are added later."""
    kept, record = Summaries(), dataclasses.replace(server("a"), offloaded=offloaded, shelved=offloaded)
    with engine.begin() as connection:
        store.add(connection, record)
        store.add(connection, types.HostRecord("h", "p", 1, "host", "node"))
        for name in [each.name for each in dataclasses.fields(record) if each.name not in ("id", "revision")]:
            for value in (*other_values(getattr(record, name)), getattr(record, name)):
                store.change(connection, ServerRecord, "a", **{name: value})
                assert len(check(connection, kept, "")) == 1


RELATED = [
    server("a"),
    server("b"),
    types.HostRecord("h", "p", 1, "host", "node"),
    types.PoolRecord("p", "pool", "url", "root", "off", 1, 2, 0.0),
    ReportedZonesRecord("h", "p", "r1z3"),
    FirstBootRecord("a", "a", "web", key_pairs=(ODD,)),
    types.VolumeRecord("v", "v", "demo", types.VolumeState.IN_USE, 1, 0.0, server_id="a", delete_with_server=True),
    networks.NetworkRecord("n", ODD, "demo", networks.NetworkState.ACTIVE, "", networks.Protection.NONE),
    networks.PortRecord("port", "demo", "n", "a", 0, "02:00:00:00:00:01", ("g",)),
    networks.AddressRecord("n/1", "s", "10.0.0.1", "port"),
    networks.SecurityGroupRecord("g", "web", "demo"),
    networks.FloatingIpRecord("f", "192.0.2.1", "demo", "n", port_id="port"),
    networks.RouterRecord("b", "b", "demo", "n"),
    types.FlavorRecord("flavor", "small", 256, 1, 1),
    server("c", "other"),
]


def test_a_list_shows_what_other_tables_say(engine):
    """It has no router, and no server of another project."""
    kept = Summaries()
    with engine.begin() as connection:
        for record in RELATED:
            store.add(connection, record)
            check(connection, kept)
        tasks.submit(connection, "power", "a", "demo", {"action": "REBOOT"}, 2.0)
        (view,) = check(connection, kept)
    assert [each["addr"] for each in view["addresses"][ODD]] == ["10.0.0.1", "192.0.2.1"]
    assert (view["status"], view["key_name"], view["security_groups"]) == ("REBOOT", ODD, [{"name": "web"}])
    assert (view["OS-EXT-AZ:availability_zone"], view["OS-EXT-SRV-ATTR:host"]) == ("z3", "host")
    assert view["os-extended-volumes:volumes_attached"] == [{"id": "v", "delete_on_termination": True}]


@pytest.mark.parametrize("single_reads_max", [0, 100])
def test_random_changes_between_lists_show(engine, monkeypatch, single_reads_max):
    """Records come, go and are renamed, and pools report other addresses, between lists of different projects."""
    monkeypatch.setattr(server_cache, "SINGLE_READS_MAX", single_reads_max)
    kept, draw, seen = Summaries(), random.Random(single_reads_max), pools()
    with engine.begin() as connection:
        for step in range(150):
            record = draw.choice(RELATED)
            kind = type(record)
            if store.find(connection, kind, record.id) is None:
                store.add(connection, dataclasses.replace(record, created_s=step) if kind is ServerRecord else record)
            elif hasattr(record, "name") and draw.random() < 0.6:
                store.change(connection, kind, record.id, name=f"name{step}")
            else:
                store.remove(connection, kind, record.id)
            store.change(connection, ServerRecord, draw.choice("abcdef"), state=draw.choice(list(ServerState)))
            if step % 7 == 0:
                seen = pools(draw.choice(["", "10.1.1.1"]), draw.choice(["xvd", "vd"]))
            check(connection, kept, draw.choice(["demo", "demo", "other", ""]), seen, draw.choice(["UP", "DOWN"]))
