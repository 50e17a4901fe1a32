"""The fixture `both`. A test fails at its end with every request whose answers differed."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.differential.both import Both, Servers
from tests.differential.our_swift import OurSwift
from tests.differential.real_swift import RealSwift, is_installed, swift_folder


@pytest.fixture(scope="package")
def real_swift(real_processes: None) -> Iterator[RealSwift]:
    if not is_installed():
        pytest.skip("Swift or memcached is missing: `make swift`")
    with swift_folder() as folder, RealSwift(folder) as swift:
        yield swift


@pytest.fixture(scope="package")
def servers(real_swift: RealSwift) -> Iterator[Servers]:
    with OurSwift() as ours:
        yield Servers(real_swift, ours)


@pytest.fixture
def both(servers: Servers) -> Both:
    return Both(servers)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Function) -> Iterator[None]:
    both = item.funcargs.get("both")
    try:
        return (yield)
    finally:
        if isinstance(both, Both) and both.problems:
            pytest.fail("\n".join(both.problems), pytrace=False)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if Servers.request_count:
        terminalreporter.write_line(f"{Servers.request_count} requests were sent to both servers")
