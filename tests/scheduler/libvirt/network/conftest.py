"""Three hosts that the tests of a module share."""

from collections.abc import Iterator

import pytest

from tests.support.network_hosts import NetworkHosts


@pytest.fixture(scope="module")
def module_hosts() -> Iterator[NetworkHosts]:
    with NetworkHosts(3) as made:
        yield made


@pytest.fixture
def hosts(module_hosts: NetworkHosts) -> Iterator[NetworkHosts]:
    """They run, and have no guests and an empty plan."""
    module_hosts.clear()
    yield module_hosts
    for host in module_hosts.hosts:  # pytest shows this if the test has failed
        print(f"--- {host.name}\n{host.log.read_text()[-3000:]}")
