"""How a host's backup worker reaches the object store: as the proxy of its machine does.

Problem: the hosts of a one-machine cluster have no route to its devices, and their settings have no writer number. Release
0.4 would refuse a file that had one.

Idea: the proxy's settings lead to the devices' Unix sockets, which all hosts see. The writer number follows from the host's
place in the cluster.

Rejected: reading the machine's devices without their processes. LMDB tells its readers by process id, and hosts in
namespaces have ids of their own.
"""

from __future__ import annotations

import os
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio

from proxy.store.replicas.cluster import Cluster
from proxy.store.store import ObjectStore
from ringstead.node.state import backup_writer
from ringstead.one_machine.hosts.folder import HostsFolder
from ringstead.one_machine.layout import DataDirectory
from ringstead.rings.following import RingFollower
from ringstead.rings.in_force import addresses
from ringstead.rings.spread import sources_of
from ringstead.services.controller.backup_store import StoreBackups
from ringstead.settings.cluster_key import is_copy, load_wire_key
from ringstead.settings.common_config import COMMAND_WRITER_FIRST, COMMAND_WRITER_LAST, HOST_WRITER_FIRST
from ringstead.settings.config import ComputeConfig, ProxyConfig
from ringstead.settings.config_file import load
from ringstead.settings.master_keys import MasterKeyFile
from ringstead.settings.wire_tls import client_context
from storage_node.cluster_time import MajorityClock


def writer_number(config: ComputeConfig) -> int:
    """Return the writer number of the host's worker. Raises ConfigError.

    A host that was set up by hand has none assigned, and draws one as commands do.
    """
    directory = DataDirectory(config.ring_file.parent)
    if directory.member_file.exists():
        return backup_writer(directory)
    hosts = HostsFolder(directory.path)
    for index, number in enumerate(hosts.numbers):
        if hosts.host(number).name == config.host and hosts.host(number).is_dir():
            return HOST_WRITER_FIRST + index
    return random.SystemRandom().randint(COMMAND_WRITER_FIRST, COMMAND_WRITER_LAST)


@asynccontextmanager
async def open_backups(config: ComputeConfig) -> AsyncIterator[StoreBackups]:
    """Connect to the devices, and yield the store of backups. It follows the rings and the keys. Raises ConfigError."""
    proxy = replace(load(ProxyConfig, config.proxy_file), devices_dir=Path(os.devnull))
    key_file = proxy.cluster_key_file
    follower = RingFollower(proxy)
    cluster = Cluster(
        follower.rings,
        load_wire_key(key_file),
        MajorityClock(writer_number(config)),
        addresses(proxy),
        is_copy=is_copy(key_file),
        ssl_context=client_context(key_file),
    )
    sources = partial(sources_of, cluster.replicas)
    async with trio.open_nursery() as nursery:
        await nursery.start(cluster.run)
        await follower.catch_up((cluster,), sources)
        nursery.start_soon(partial(follower.run, connectivity=cluster.connectivity), (cluster,), sources)
        yield StoreBackups(ObjectStore(cluster, master_keys=MasterKeyFile(proxy).load))
        nursery.cancel_scope.cancel()
