"""Address allocation, on SQLite and PostgreSQL."""

from __future__ import annotations

import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
from sqlalchemy import Engine

from scheduler.errors import RequestError, SchedulerError
from scheduler.networks import ports
from scheduler.networks.errors import AddressTaken, SubnetExhausted
from scheduler.networks.layout import read_layout
from scheduler.networks.operations import subnets
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.networks.ports import NewNic
from scheduler.records import store
from scheduler.records.types import ServerRecord, ServerState
from scheduler.transactions.operations import TransactionContext
from tests.scheduler.lifecycle.world import memory_engine
from tests.scheduler.records.conftest import engine as engine


def new_id() -> str:
    """Any."""
    return str(uuid.uuid4())


def with_network(engine: Engine, *wanted: NewSubnet) -> Engine:
    """The database with a network `lan` that has these subnets."""
    network = subnets.new_network("n", "lan", "demo", NewNetwork())
    with engine.begin() as connection:
        store.add(connection, network)
        for index, each in enumerate(wanted):
            subnets.create_subnet(TransactionContext(connection, 0.0, new_id), f"s{index}", network, each)
    return engine


def join(engine: Engine, name: str, *fixed: str) -> list[str]:
    """The addresses of a new NIC."""
    server = ServerRecord(name, name, "demo", ServerState.BUILDING, 1, 1, 1, "d", "f", 0.0)
    with engine.begin() as connection:
        ports.add_nics(connection, new_id, server, [NewNic("lan", fixed)], ())
        return [each.address for each in read_layout(connection).ports[name][-1].fixed]


@pytest.mark.slow
def test_racing_requests_get_different_addresses(engine: Engine) -> None:
    """Of 20 requests for 13 addresses, 13 get one each, and the others leave no port."""
    with_network(engine, NewSubnet("10.0.0.0/28"))
    with ThreadPoolExecutor(8) as threads:
        results = [threads.submit(join, engine, f"s{number}") for number in range(20)]
    got = [each.result()[0] for each in results if not isinstance(each.exception(), SubnetExhausted)]
    assert sorted(got) == sorted(f"10.0.0.{host}" for host in range(2, 15))
    with engine.begin() as connection:
        assert len(read_layout(connection).ports) == 13


def test_subnets_fill_in_order_and_addresses_come_back() -> None:
    """A NIC gets one address of each version; a fixed one may lie outside the range."""
    small = NewSubnet("10.0.0.0/24", range_start="10.0.0.9", range_end="10.0.0.9")
    engine = with_network(memory_engine(), small, NewSubnet("10.1.0.0/30"), NewSubnet("FD00::/64"))
    assert join(engine, "a") == ["10.0.0.9", "fd00::2"]
    assert join(engine, "b") == ["10.1.0.2", "fd00::3"]
    with pytest.raises(SubnetExhausted, match="no free address"):
        join(engine, "c")
    assert join(engine, "c", " 10.0.0.200") == ["10.0.0.200", "fd00::4"]
    with engine.begin() as connection:
        ports.release_server(connection, "a")
    assert join(engine, "d") == ["10.0.0.9", "fd00::2"]


@pytest.mark.parametrize(
    ("fixed", "error", "says"),
    [
        (["10.0.0.2"], AddressTaken, "in use"),
        (["FD00:0::0002"], AddressTaken, "in use"),
        (["10.0.0.1"], AddressTaken, "gateway"),
        (["10.0.0.0"], RequestError, "not a host address"),
        (["10.0.0.255"], RequestError, "not a host address"),
        (["10.0.1.5"], RequestError, "in no subnet"),
        (["10.0.0.256"], RequestError, "not an IP address"),
        (["fd00::2%eth0"], RequestError, "not an IP address"),
        (["10.0.0.5", "10.0.0.6"], RequestError, "at most one"),
    ],
)
def test_a_bad_fixed_address_takes_nothing(fixed: list[str], error: type[Exception], says: str) -> None:
    """The next NIC gets the next addresses."""
    engine = with_network(memory_engine(), NewSubnet("10.0.0.0/24"), NewSubnet("fd00::/64"))
    join(engine, "a")
    with pytest.raises(error, match=says):
        join(engine, "b", *fixed)
    assert join(engine, "c") == ["10.0.0.3", "fd00::3"]


@pytest.mark.parametrize(
    ("wanted", "says"),
    [
        (NewSubnet(""), "not a CIDR"),
        (NewSubnet("10.1.0.5/24"), "write 10.1.0.0/24"),
        (NewSubnet("10.1.0.0/31"), "too small"),
        (NewSubnet("10.0.0.0/8"), "overlaps subnet s0"),
        (NewSubnet("224.0.0.0/24"), "reserved"),
        (NewSubnet("10.1.0.0/24", gateway="fd00::1"), "not a host address"),
        (NewSubnet("10.1.0.0/24", range_start="10.1.0.9", range_end="10.1.0.8"), "ends before"),
        (NewSubnet("10.1.0.0/24", dns=("resolver",)), "not an IP address"),
    ],
)
def test_a_bad_subnet_is_refused(wanted: NewSubnet, says: str) -> None:
    """The message names the cause."""
    with pytest.raises(SchedulerError, match=says):
        with_network(memory_engine(), NewSubnet("10.0.0.0/24"), wanted)
