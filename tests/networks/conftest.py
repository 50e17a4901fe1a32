"""Three new hosts for each test."""

from collections.abc import Iterator

import pytest

from tests.support.network_hosts import NetworkHosts


@pytest.fixture
def hosts() -> Iterator[NetworkHosts]:
    with NetworkHosts(3) as made:
        yield made
