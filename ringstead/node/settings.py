"""node.toml: the one file of a node that its operator edits.

It has a few settings of the node, and a table for each service that takes that service's own settings. What must be unique
in the cluster or agree between services (writer numbers, addresses, paths) is assigned, and refused here.

Rejected: a file for each process (nine files for three machines, with numbers typed by hand).
"""

# ruff: noqa: RUF009 (`setting` makes dataclass fields, which is what the rule wants)

from __future__ import annotations

import dataclasses
import ipaddress
import re
import textwrap
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, TypeAlias, TypeVar

from ringstead.errors import ConfigError
from ringstead.node.location import SYSTEM_STATE
from ringstead.settings.config import CONFIG_CLASSES, NETWORK_SOCKET, ComputeConfig, ProxyConfig, ServiceConfig, setting
from ringstead.settings.config_file import COMMENT_COLUMNS, from_document, literal, read_document
from scheduler.drivers.cpus import COMMON

C = TypeVar("C", bound=ServiceConfig)
Tables: TypeAlias = Mapping[str, Mapping[str, Any]]
"""Settings by service, as TOML gives them."""

WORKERS_MAX: Final = 28
ASSIGNED: Final = frozenset(
    {"name", "node", "writer", "listen", "port", "devices", "create_devices", "topology_file"}
    | {"ring_file", "cluster_key_file", "socket_dir", "log_file", "devices_dir", "state_file", "api_file", "proxy_file"}
    | {"hosts_file"}
)
"""Settings of services that the node fills in."""
_ASSIGNED_TO_HOST: Final = frozenset({"host_name", "region", "zone"})
_HOSTNAME: Final = re.compile(r"(\*\.)?[A-Za-z0-9-]{1,63}(\.[A-Za-z0-9-]{1,63}){0,16}")


def check_hostnames(names: tuple[str, ...]) -> None:
    """Refuse what a certificate can't name. Raises ValueError."""
    for name in names:
        try:
            _HOSTNAME.fullmatch(name) or ipaddress.ip_address(name)
        except ValueError:
            raise ValueError(f"{name!r} is neither a host name in ASCII nor an IP address") from None


@dataclass(frozen=True, kw_only=True)
class NodeConfig:
    state_dir: Path = setting(
        SYSTEM_STATE, "The folder for keys, ring, certificates, sockets and logs. Objects are on the disks."
    )
    listen: str = setting("0.0.0.0", "The IP address that clients connect to.", check=ipaddress.ip_address)
    port: int = setting(8080, "The port of S3 and Swift.", minimum=1, maximum=65535)
    api_port: int = setting(8081, "The port of the console and the OpenStack APIs.", minimum=1, maximum=65535)
    hostnames: tuple[str, ...] = setting(
        (), "More names and addresses for the HTTPS certificate, such as a load balancer's.", check=check_hostnames
    )
    workers: int = setting(2, "The number of processes that serve S3 and Swift.", minimum=1, maximum=WORKERS_MAX)
    run_controller: bool = setting(
        False, "Always run a controller of servers and volumes here. Otherwise the cluster decides."
    )
    standby_controller: bool = setting(True, "Let the cluster choose this node for one of its three controllers.")
    run_compute: bool = setting(
        False, "Run servers on this machine. `ringstead node add-compute` checks it and sets this."
    )


@dataclass(frozen=True)
class NodeSettings:
    """The checked contents of node.toml."""

    file: Path
    config: NodeConfig
    tables: Tables

    def service(self, config_class: type[C], **assigned: Any) -> C:
        """A service's settings: its table over `assigned` over the defaults. Raises ConfigError."""
        table = self.tables.get(config_class.service, {})
        source = f"{self.file}: [{config_class.service}]"
        is_host = config_class.service == ComputeConfig.service
        if refused := sorted((ASSIGNED | _ASSIGNED_TO_HOST if is_host else ASSIGNED).intersection(table)):
            at_top = refused[0] in ("listen", "port") and not is_host
            why = "is set at the top of the file" if at_top else "is assigned by the node"
            raise ConfigError(f"{source}: {refused[0]} {why}; remove it here")
        config = from_document(config_class, table, base=self.file.resolve().parent, source=source)
        fields = {field.name for field in dataclasses.fields(config)} - table.keys()
        return dataclasses.replace(config, **{name: value for name, value in assigned.items() if name in fields})

    def compute(self, **assigned: Any) -> ComputeConfig:
        """The host's settings. Its folder is beside the state folder, which QEMU must not enter. Raises ConfigError."""
        folder = Path(f"{self.config.state_dir}-compute")
        return self.service(ComputeConfig, data_dir=folder, network_socket=NETWORK_SOCKET, **assigned)

    def check_certificate(self) -> None:
        """Check that the operator's own certificate for HTTPS can be loaded. Raises ConfigError."""
        from proxy.certificates import CertificateError, load_certificate

        proxy = self.service(ProxyConfig)
        if proxy.tls_certificate_file is None:
            if proxy.tls_key_file is not None:
                raise ConfigError(f"{self.file}: tls_key_file is set and tls_certificate_file is not")
            return
        try:
            load_certificate(proxy.tls_certificate_file, proxy.tls_key_file)
        except CertificateError as error:
            raise ConfigError(str(error)) from error

    def render(self) -> str:
        lines = ["# This machine's Ringstead node. After a change: ringstead node restart"]
        for field in dataclasses.fields(self.config):
            if (
                field.name in ("run_compute", "standby_controller")
                and getattr(self.config, field.name) == field.default
            ):
                continue  # earlier releases refuse these names
            comment = textwrap.wrap(
                field.metadata["text"], COMMENT_COLUMNS, initial_indent="# ", subsequent_indent="# "
            )
            lines += ["", *comment, f"{field.name} = {literal(getattr(self.config, field.name))}"]
        lines += ["", "# A table for each service. `ringstead config show SERVICE` explains its settings."]
        for service in sorted(CONFIG_CLASSES):
            if service == "compute" and not self.tables.get(service):
                continue  # earlier versions refuse this table, and a node may go back to one
            lines += ["", f"[{service}]"]
            for name, value in self.tables.get(service, {}).items():
                lines.append(f"{name} = {literal(tuple(value) if isinstance(value, list) else value)}")
        return "\n".join(lines) + "\n"


def settings_of(file: Path, document: Mapping[str, Any]) -> NodeSettings:
    """Check what a node.toml says or is to say. Raises ConfigError."""
    tables = {name: value for name, value in document.items() if name in CONFIG_CLASSES and isinstance(value, dict)}
    own = {name: value for name, value in document.items() if name not in tables}
    settings = NodeSettings(file, from_document(NodeConfig, own, base=file.resolve().parent, source=str(file)), tables)
    for config_class in CONFIG_CLASSES.values():
        settings.service(config_class)
    return settings


def load_settings(file: Path) -> NodeSettings:
    """Read and check a node.toml. Raises ConfigError."""
    if not file.exists():
        raise ConfigError(f"{file} does not exist: `ringstead node init` or `ringstead node join` creates it")
    return settings_of(file, read_document(file))


def merged(*documents: Mapping[str, Any]) -> dict[str, Any]:
    """Documents laid over each other, table by table; the last one wins."""
    result: dict[str, Any] = {}
    for document in documents:
        for name, value in document.items():
            both_tables = isinstance(value, dict) and isinstance(result.get(name), dict)
            result[name] = {**result[name], **value} if both_tables else value
    return result


def inheritable(settings: NodeSettings, *, knows_common_cpu: bool = False) -> dict[str, Any]:
    """What a joining node takes over: all but what names this machine's files and addresses.

    Nodes without a controller keep its settings too, so that these outlive the machine that runs it.
    `master_key_file` is passed on, so that a node without that file refuses encrypted objects and says why.
    Release 0.4 would take the common CPU for a model, and start no guest.
    """
    tables = {
        service: {
            name: value for name, value in table.items() if name == "master_key_file" or not _is_local(name, value)
        }
        for service, table in settings.tables.items()
        if service != ComputeConfig.service
    }
    if knows_common_cpu and settings.tables.get(ComputeConfig.service, {}).get("cpu_model") == COMMON:
        tables[ComputeConfig.service] = {"cpu_model": COMMON}  # a host's other settings are its own
    return {"hostnames": list(settings.config.hostnames), **tables}


def _is_local(name: str, value: object) -> bool:
    if name == "database":
        return str(value).startswith("sqlite")
    return name.endswith(("_file", "_dir", "_listen")) or name in ("simulator", "console_address", "console_url")
