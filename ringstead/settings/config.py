"""The settings of each service: one frozen class a service, every field with its default and its reason.

Problem: a configuration sample of a thousand lines is read by nobody, drifts from the code, and a misspelt key in it is
silently ignored.

Idea: the class is the sample. Every field carries its sentence and its limits, `ringstead config show` prints them as a
TOML file that is valid as it stands, and loading checks name, type and range of every key. Every default is good
enough to start with, so a working file may be three lines.

The classes are in `store_config.py` and `cloud_config.py`, on top of `common_config.py`. Import them from here.

Paths in a file are relative to that file's folder, so that a data directory can be moved as a whole.

Rejected: environment variables beside the file (two places to look), includes and inheritance between files.
"""

from __future__ import annotations

from old_imports import renamed_in
from ringstead.errors import ConfigError
from ringstead.settings.cloud_config import (
    NETWORK_SOCKET,
    NETWORK_STATE,
    RING_DISKS,
    USER_NETWORK,
    ApiConfig,
    ComputeConfig,
    ControllerConfig,
    check_agent_address,
    split_port,
)
from ringstead.settings.common_config import (
    API_WRITER,
    BACKGROUND_WRITER_FIRST,
    COMMAND_WRITER_FIRST,
    COMMAND_WRITER_LAST,
    CONTROLLER_WRITER,
    LOG_LEVELS,
    PROXY_WRITER_FIRST,
    PROXY_WRITER_LAST,
    ServiceConfig,
    check_public_url,
    setting,
)
from ringstead.settings.store_config import DaemonsConfig, ProxyConfig, StorageConfig, check_collector, check_issuers

__getattr__ = renamed_in(__name__)

__all__ = [
    "API_WRITER",
    "BACKGROUND_WRITER_FIRST",
    "COMMAND_WRITER_FIRST",
    "COMMAND_WRITER_LAST",
    "CONFIG_CLASSES",
    "CONTROLLER_WRITER",
    "LOG_LEVELS",
    "NETWORK_SOCKET",
    "NETWORK_STATE",
    "PROXY_WRITER_FIRST",
    "PROXY_WRITER_LAST",
    "RING_DISKS",
    "SERVICES",
    "USER_NETWORK",
    "ApiConfig",
    "ComputeConfig",
    "ControllerConfig",
    "DaemonsConfig",
    "ProxyConfig",
    "ServiceConfig",
    "StorageConfig",
    "check_agent_address",
    "check_collector",
    "check_issuers",
    "check_public_url",
    "config_class_of",
    "setting",
    "split_port",
]

CONFIG_CLASSES: dict[str, type[ServiceConfig]] = {
    config_class.service: config_class
    for config_class in (ApiConfig, ComputeConfig, ControllerConfig, DaemonsConfig, ProxyConfig, StorageConfig)
}
SERVICES: dict[str, type[ServiceConfig]] = {**CONFIG_CLASSES, RING_DISKS: ComputeConfig}
"""What `ringstead serve` runs, and whose settings each reads."""


def config_class_of(service: str) -> type[ServiceConfig]:
    try:
        return CONFIG_CLASSES[service]
    except KeyError:
        raise ConfigError(f"there is no service {service!r}; there are {', '.join(sorted(CONFIG_CLASSES))}") from None
