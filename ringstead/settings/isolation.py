"""What may run in a copy of a cluster, and how its processes are kept from the network.

Problem: a copy has the original's rules, remotes and credentials. Its daemons would delete the file that somebody has opened
it for, and write to the real second site. Each new feature would have to remember that.

Idea: one switch, `is_copy`, and lists of what is allowed.

- Only the services and daemons that are named here run. They serve and repair data.
- Its store expires nothing (`Cluster.is_copy`).
- Its processes open no network connection: an audit hook refuses each one. Devices are reached by Unix sockets, and the keys
  of encrypted objects are in the folder, so fetching a file needs none. Users of LDAP and OIDC can't log in.

Rejected: a check in each client. The next client would lack it. A network namespace needs privileges, and clients must
still reach the copy's port.

Limit: the hook sees only Python's sockets. PostgreSQL's driver has its own, so its callers ask `is_copy`.
"""

from __future__ import annotations

import errno
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Any, Final

from ringstead.settings.cluster_key import is_copy

SERVICES_IN_COPY: Final = frozenset({"storage", "proxy", "daemons", "api"})
DAEMONS_IN_COPY: Final = frozenset({"replicator", "rebuilder", "auditor", "updater"})
OFF_IN_COPY: Final = "nothing expires or is replicated, no other server is contacted, and no controller runs"
PROMOTE: Final = "to make it the real cluster, stop both and run `ringstead promote-copy`"

_SENDING: Final = frozenset({"socket.connect", "socket.sendto", "socket.sendmsg"})
_copies: list[Path] = []
"""The key files of the copies that this process works on now."""


def daemon_runs(name: str, *, in_copy: bool) -> bool:
    return not in_copy or name in DAEMONS_IN_COPY


def service_runs(kind: str, *, in_copy: bool) -> bool:
    return not in_copy or kind in SERVICES_IN_COPY


@contextmanager
def isolated(key_file: Path) -> Iterator[None]:
    """Keep all threads of this process from connecting to network addresses in the block, if the key is that of a copy."""
    if not is_copy(key_file):
        yield
        return
    _install_hook()
    _copies.append(key_file)
    try:
        yield
    finally:
        _copies.remove(key_file)


@cache
def _install_hook() -> None:
    """An audit hook can't be removed, and slows its process down a little. So only copies get one."""
    sys.addaudithook(_refuse_connections)


def _refuse_connections(event: str, arguments: tuple[Any, ...]) -> None:
    if event in _SENDING and _copies:
        sender, address = arguments
        if sender.family != socket.AF_UNIX and address is not None:  # without an address it answers a client
            raise PermissionError(errno.EPERM, "this cluster is a copy, and contacts no other server")
