"""How a command line reaches a cluster: the same store and clients as the services, for the time of one command.

With `--data DIR` it is the one-machine cluster there; with `--config FILE` whatever a proxy of this machine has in its
settings. Commands draw their writer number at random from a range that no service uses: two that run in the same
microsecond would have to draw the same of 512 to disturb each other.
"""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

import click
import trio

from ringstead.errors import ClusterDown, RingsteadError, UsageError
from ringstead.one_machine.layout import DataDirectory, load_shape, service_names
from ringstead.settings.config import COMMAND_WRITER_FIRST, COMMAND_WRITER_LAST, ProxyConfig, ServiceConfig

if TYPE_CHECKING:
    from proxy.identity.identity import Identity
    from proxy.store.replicas.cluster import Cluster
    from proxy.store.store import ObjectStore

T = TypeVar("T")


@dataclass(frozen=True)
class Target:
    """The cluster that a command is about, as `--data` or `--config` names it."""

    data: Path
    config: Path | None = None
    """A proxy's settings, instead of a data directory."""

    def settings(self) -> ProxyConfig:
        """Load the settings of one of the cluster's proxies. Raises RingsteadError."""
        from ringstead.settings.config_file import load

        if self.config is not None:
            return load(ProxyConfig, self.config)
        directory = DataDirectory(self.data.absolute())
        name = service_names(load_shape(directory))["proxy"][0]
        return load(ProxyConfig, directory.config_file(name))


def service_settings(data: Path, config: Path | None, name: str) -> ServiceConfig:
    """Load the service settings in `config`, or else those of the service `name` of the cluster in `data`.

    For commands that speak to processes of this machine. Raises RingsteadError.
    """
    from ringstead.settings.config_file import load_any

    if config is not None:
        return load_any(config)
    directory = DataDirectory(data.absolute())
    load_shape(directory)
    if not directory.config_file(name).exists():
        raise UsageError(f"the cluster in {data} has no service {name!r}; `ringstead status` shows what it has")
    return load_any(directory.config_file(name))


def cluster_settings(data: Path, config: Path | None) -> ProxyConfig:
    """Return the settings for reaching the cluster, from those of any service of this machine. Raises RingsteadError."""
    settings = service_settings(data, config, "proxy-1")
    if isinstance(settings, ProxyConfig):
        return settings
    return ProxyConfig(
        ring_file=settings.ring_file,
        cluster_key_file=settings.cluster_key_file,
        node=settings.node,
        socket_dir=settings.socket_dir,
    )


def _guard_copy(settings: ProxyConfig) -> None:
    """Keep the rest of this command from the network if it works on a copy. Raises ConfigError for a node's copy."""
    from ringstead.one_machine.copies import check_node_folder
    from ringstead.settings.isolation import isolated

    if (directory := DataDirectory(settings.ring_file.parent)).member_file.exists():
        check_node_folder(directory)
    if (context := click.get_current_context(silent=True)) is not None:
        context.with_resource(isolated(settings.cluster_key_file))


@asynccontextmanager
async def open_cluster(settings: ProxyConfig) -> AsyncIterator[Cluster]:
    """Connect to every device, as a proxy does, and yield the cluster."""
    from proxy.store.replicas.cluster import Cluster
    from ringstead.rings.following import RingFollower
    from ringstead.rings.in_force import addresses
    from ringstead.rings.spread import sources_of
    from ringstead.settings.cluster_key import is_copy, load_wire_key
    from ringstead.settings.wire_tls import client_context
    from storage_node.cluster_time import MajorityClock

    _guard_copy(settings)
    follower = RingFollower(settings)
    clock = MajorityClock(random.SystemRandom().randint(COMMAND_WRITER_FIRST, COMMAND_WRITER_LAST))
    cluster = Cluster(
        follower.rings,
        load_wire_key(settings.cluster_key_file),
        clock,
        addresses(settings),
        follower.local_devices(),
        is_copy=is_copy(settings.cluster_key_file),
        ssl_context=client_context(settings.cluster_key_file),
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(cluster.run)
        await follower.catch_up((cluster,), lambda: sources_of(cluster.replicas))
        yield cluster
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def open_store(settings: ProxyConfig) -> AsyncIterator[ObjectStore]:
    """Open and yield the store of a running cluster. Raises ClusterDown if too few devices are up to read or write."""
    from proxy.store.model import Unavailable
    from proxy.store.store import ObjectStore
    from ringstead.settings.master_keys import MasterKeyFile

    async with open_cluster(settings) as cluster:
        if not any(replica.reachable for replica in cluster.replicas.values()):
            command = "node start" if DataDirectory(settings.ring_file.parent).member_file.exists() else "up"
            raise ClusterDown(f"no device answers; is the cluster running? (`ringstead {command}`)")
        try:
            yield ObjectStore(cluster, master_keys=lambda: MasterKeyFile(settings).load())
        except Unavailable as error:
            raise ClusterDown(f"too few devices answer: {error}") from error


@asynccontextmanager
async def open_identity(settings: ProxyConfig) -> AsyncIterator[Identity]:
    """Open and yield the users of a running cluster. Raises what `open_store` does."""
    from proxy.identity.identity import Identity
    from ringstead.settings.cluster_key import cluster_keys

    async with open_store(settings) as store:
        yield Identity(store, cluster_keys(settings.cluster_key_file))


def run_command(command: Callable[[], Awaitable[T]]) -> T:
    """Run a command's asynchronous part; failures that have an explanation come out as RingsteadError."""
    from proxy.identity.users import IdentityError
    from proxy.store.model import StoreError
    from ringstead.processes import logs
    from ringstead.processes.life import one_failure

    logs.set_up("command", "error")
    try:
        with one_failure():
            return trio.run(_call, command)
    except (IdentityError, StoreError) as error:
        raise RingsteadError(str(error) or type(error).__name__) from error


async def _call(command: Callable[[], Awaitable[T]]) -> T:
    return await command()


def with_store(data: Path, config: Path | None, work: Callable[[ObjectStore], Awaitable[T]]) -> T:
    """Run `work` with the store of a running cluster, and return its result. Raises RingsteadError."""
    settings = Target(data, config).settings()

    async def run() -> T:
        async with open_store(settings) as store:
            return await work(store)

    return run_command(run)
