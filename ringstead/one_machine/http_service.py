"""The HTTP service of a one-machine cluster: whether it runs, and at which port.

All of it is in `config/api.toml`, which is called `api.off` while the service is switched off. Earlier versions refuse
unknown keys in the files that they read, so nothing is added to those, and a downgrade works.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from ringstead.errors import ClusterBusy
from ringstead.one_machine.layout import DataDirectory, Shape, common_settings, write_config
from ringstead.processes.sockets import is_port_free, local_url
from ringstead.settings.config import ApiConfig
from ringstead.settings.config_file import load

API: Final = "api"
PORT_LAST: Final = 65535


def set_up_api(
    directory: DataDirectory, wanted: bool | None, port: int | None, shape: Shape, renumber: bool = False
) -> list[str]:
    """Write its settings for this start; -> what to tell the operator. Raises RingsteadError.

    A port that is taken stops the start only if it was asked for now: the object store does not need this service.
    `renumber`: the port in the settings is another cluster's, so take the one after the store's.
    """
    on = directory.config_file(API)
    off = on.with_suffix(".off")
    if wanted and off.exists() and not on.exists():
        off.rename(on)
    if off.exists() and not on.exists():
        return ["--api-port has no effect while the web console is off; --api switches it on."] if port else []
    present = load(ApiConfig, on) if on.exists() else None
    config = present or ApiConfig(
        **common_settings(directory)(API), devices_dir=directory.devices_dir, port=min(shape.port + 1, PORT_LAST)
    )
    config = replace(
        config, listen=shape.host, port=port or (min(shape.port + 1, PORT_LAST) if renumber else config.port)
    )
    notes = []
    if wanted is not False and not _is_free(shape, config.port):
        free = None if port else next((p for p in range(shape.port + 1, PORT_LAST + 1) if _is_free(shape, p)), None)
        if free is None:
            raise ClusterBusy(f"port {config.port} for the web console is in use; --api-port chooses another")
        notes.append(f"port {config.port} is in use: the web console and the OpenStack APIs are at {free} from now on.")
        config = replace(config, port=free)
    if config != present:
        write_config(directory, config)
    if wanted is False:
        on.rename(off)
    return notes


def _is_free(shape: Shape, port: int) -> bool:
    return port != shape.port and is_port_free(shape.host, port)


def api_url(directory: DataDirectory) -> str:
    """Return the URL of the HTTP service; empty while it is off. Raises ConfigError."""
    path = directory.config_file(API)
    if not path.exists():
        return ""
    config = load(ApiConfig, path)
    return config.public_url.rstrip("/") or local_url(config.listen, config.port)
