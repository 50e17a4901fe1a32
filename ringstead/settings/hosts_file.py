"""The file that tells a controller the cluster's compute hosts.

    [hosts]
    "node-1" = "192.0.2.11:6300"
    "host-2" = "unix:../run/compute-2.sock"     # relative to this file

    [nodes]                                     # optional: what guests are kept from
    service_ports = [8080, 8081]
    proxies = [["192.0.2.11", 8080]]            # where hosts relay databases to, if their own proxies fail
    addresses."node-1" = ["192.0.2.11", "2001:db8::11"]

Invariant: only an empty table means that there are no hosts. A missing, empty or damaged file is an error.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from ringstead.errors import ConfigError
from ringstead.settings.cluster_key import write_private
from ringstead.settings.config import check_agent_address
from ringstead.settings.config_file import literal, read_document

_UNIX: Final = "unix:"


def read_hosts(path: Path) -> dict[str, str]:
    """The agents' addresses by host name. Raises ConfigError."""
    table = read_document(path).get("hosts")
    if not isinstance(table, dict):
        raise ConfigError(f"{path}: there is no table [hosts]")
    return {name: _address(path, name, address) for name, address in table.items()}


def read_nodes(path: Path) -> tuple[dict[str, tuple[str, ...]], tuple[int, ...]]:
    """All addresses of each node by its name, and the ports that nodes serve clients at. Raises ConfigError."""
    table = read_document(path).get("nodes", {})
    try:
        addresses = {name: tuple(str(ip_address(a)) for a in each) for name, each in table.get("addresses", {}).items()}
        ports = tuple(map(int, table.get("service_ports", ())))
    except (AttributeError, TypeError, ValueError) as error:
        raise ConfigError(f"{path}: [nodes] needs lists of addresses and ports: {error}") from None
    if not all(0 < each < 1 << 16 for each in ports):
        raise ConfigError(f"{path}: service_ports are from 1 to 65535")
    return addresses, ports


def read_proxies(path: Path) -> tuple[tuple[str, int], ...]:
    """The address and port of S3 on each node. Raises ConfigError."""
    try:
        listed = read_document(path).get("nodes", {}).get("proxies", ())
        proxies = tuple((str(ip_address(address.partition("%")[0])), int(port)) for address, port in listed)
        if all(0 < port < 1 << 16 for _, port in proxies):
            return proxies
    except (AttributeError, TypeError, ValueError):
        pass
    raise ConfigError(f'{path}: write proxies like [["192.0.2.11", 8080]]')


def _address(path: Path, name: str, address: object) -> str:
    """Check a host's address from the file, and return it; a socket's path is made absolute. Raises ConfigError."""
    if not address or not isinstance(address, str):
        raise ConfigError(f'{path}: {name}: expected "IP:PORT" or "unix:PATH", got {address!r}')
    if address.startswith(_UNIX):
        return _UNIX + os.path.normpath(path.resolve().parent / address.removeprefix(_UNIX))
    try:
        check_agent_address(address)
    except ValueError as error:
        raise ConfigError(f"{path}: {name}: {error}") from None
    return address


def write_hosts(
    path: Path,
    addresses: Mapping[str, str],
    nodes: Mapping[str, Sequence[str]] | None = None,
    service_ports: Sequence[int] = (),
    proxies: Sequence[tuple[str, int]] = (),
) -> None:
    """Replace the file, unless it says that already."""
    lines = ["# The compute hosts, and where their agents listen.", "[hosts]"]
    lines += [f"{literal(name)} = {literal(address)}" for name, address in sorted(addresses.items())]
    if nodes:
        lines += ["", "[nodes]", f"service_ports = {list(service_ports)}"]
        lines += [f"proxies = {json.dumps(sorted(proxies))}"] if proxies else []
        lines += [f"addresses.{literal(name)} = {literal(tuple(each))}" for name, each in sorted(nodes.items())]
    text = "\n".join(lines) + "\n"
    if not path.exists() or path.read_bytes() != text.encode():
        write_private(path, text)
