"""The cluster's own compute hosts: the controller follows their list, and makes them a pool.

Invariant: a list that cannot be read is never taken for an empty one, or the hosts' servers would seem to be gone.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import structlog

from ringstead.errors import ConfigError
from ringstead.services.controller.control_api import OPERATOR
from ringstead.settings.hosts_file import read_hosts, read_nodes, read_proxies
from scheduler.drivers.hypervisor import Unreachable
from scheduler.drivers.table import LIBVIRT, is_own_nodes
from scheduler.errors import ServiceError
from scheduler.libvirt.controller.hosts import Member
from scheduler.networks.nodes import Nodes
from scheduler.requests.pools import AddPool, ListPools
from scheduler.service.service import CloudService

POOL: Final = "hosts"
RETRY_S: Final = 1.0

log = structlog.get_logger("ringstead.controller")


class HostList:
    """The hosts in a file, which is read again when it changes."""

    def __init__(self, path: Path | None, service_ports: tuple[int, ...] = ()) -> None:
        """`service_ports` count if the file names none."""
        self._service_ports = service_ports
        self._nodes = None if path else Nodes()
        self._path = path
        self._stamp: object = None
        self._members: list[Member] | None = None
        self._problem = "" if path else "the controller has no setting hosts_file"

    def __call__(self) -> Sequence[Member]:
        """The last list that could be read. Raises Unreachable while there has been none."""
        if self._path is not None:
            self._reread(self._path)
        if self._members is None:
            raise Unreachable(f"the cluster's hosts are not known: {self._problem}")
        return self._members

    def nodes(self) -> Nodes | None:
        """All nodes, hosts or not, as they could last be read."""
        if self._path is not None:
            self._reread(self._path)
        return self._nodes

    def _reread(self, path: Path) -> None:
        """Read the file again if it has changed. After a failure the last list stays, and a new problem is logged."""
        try:
            about = path.stat()
            if (stamp := (about.st_ino, about.st_ctime_ns, about.st_size)) != self._stamp:
                self._members = [Member(name, address) for name, address in read_hosts(path).items()]
                addresses, ports = read_nodes(path)
                self._nodes = Nodes(addresses, ports or self._service_ports, read_proxies(path))
                self._stamp = stamp
                self._problem = ""
        except (OSError, ConfigError) as error:
            problem = f"{path}: {error.strerror}" if isinstance(error, OSError) else str(error)
            if problem != self._problem:
                log.warning("the list of hosts cannot be read", reason=problem)
            self._problem = problem


async def add_pool(cloud: CloudService, hosts: HostList) -> None:
    """Wait until the cluster has a host that answers, and add the pool of its own hosts. Returns when the pool is there."""
    problem, is_added = "", False

    async def run_once() -> None:
        nonlocal problem, is_added
        try:
            with suppress(Unreachable):
                if hosts():
                    await _add_pool(cloud)
                    is_added = True
        except ServiceError as error:
            if str(error) != problem:
                log.info("the hosts are not a pool yet", reason=str(error))
            problem = str(error)

    await cloud.tools.jobs.repeat("first-host", run_once, RETRY_S, is_wanted=lambda: not is_added)


async def _add_pool(cloud: CloudService) -> None:
    if any(is_own_nodes(pool.record.url) for pool in await cloud.ask(OPERATOR, ListPools())):
        return
    await cloud.ask(OPERATOR, AddPool(POOL, LIBVIRT.url))
    log.info("the hosts are added as a pool", pool=POOL)
