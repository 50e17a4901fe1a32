"""One cluster and one browser for a module. Playwright runs an asyncio loop, so such a module has no trio tests."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser

from tests.conftest import ClusterFactory
from tests.ringstead.api.console.browser import CHROMIUM, Tab, chromium
from tests.support.cluster import TestCluster

SHAPE = ("--devices-per-zone", "1", "--workers", "1")


@pytest.fixture(scope="module")
def browser(real_processes: None) -> Iterator[Browser]:
    if CHROMIUM is None:
        pytest.skip("chromium is not installed")
    with chromium() as started:
        yield started


@pytest.fixture(scope="module")
def with_pools() -> bool:
    """Whether the cluster has a controller and simulated pools."""
    return True


@pytest.fixture(scope="module")
def console_cluster(tmp_path_factory: pytest.TempPathFactory, with_pools: bool) -> Iterator[TestCluster]:
    """Three devices."""
    data = tmp_path_factory.mktemp("console") / "data"
    cluster = TestCluster(data, *SHAPE, xen=with_pools, api=True).start()
    yield cluster
    cluster.stop()


@pytest.fixture
def tab(browser: Browser, console_cluster: TestCluster) -> Iterator[Tab]:
    """Not signed in yet. The test fails if a script does."""
    yield from _open_tab(browser, console_cluster)


@pytest.fixture
def own_console_cluster(make_cluster: ClusterFactory, with_pools: bool) -> TestCluster:
    """For a test that kills, fences or adds parts of a cluster."""
    return make_cluster(*SHAPE, xen=with_pools, api=True)


@pytest.fixture
def own_tab(browser: Browser, own_console_cluster: TestCluster) -> Iterator[Tab]:
    """A tab on a cluster that no other test uses."""
    yield from _open_tab(browser, own_console_cluster)


def _open_tab(browser: Browser, cluster: TestCluster) -> Iterator[Tab]:
    opened = Tab(browser, cluster)
    yield opened
    opened.page.close()
    assert opened.faults == []
