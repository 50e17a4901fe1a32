"""The file that tells a controller the cluster's compute hosts.

    [hosts]
    "node-1" = "192.0.2.11:6300"
    "host-2" = "unix:../run/compute-2.sock"     # relative to this file

Invariant: only an empty table means that there are no hosts. A missing, empty or damaged file is an error.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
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


def _address(path: Path, name: str, address: object) -> str:
    if not address or not isinstance(address, str):
        raise ConfigError(f'{path}: {name}: expected "IP:PORT" or "unix:PATH", got {address!r}')
    if address.startswith(_UNIX):
        return _UNIX + os.path.normpath(path.resolve().parent / address.removeprefix(_UNIX))
    try:
        check_agent_address(address)
    except ValueError as error:
        raise ConfigError(f"{path}: {name}: {error}") from None
    return address


def write_hosts(path: Path, addresses: Mapping[str, str]) -> None:
    """Replace the file, unless it says that already."""
    lines = ["# The compute hosts, and where their agents listen.", "[hosts]"]
    lines += [f"{literal(name)} = {literal(address)}" for name, address in sorted(addresses.items())]
    text = "\n".join(lines) + "\n"
    if not path.exists() or path.read_bytes() != text.encode():
        write_private(path, text)
