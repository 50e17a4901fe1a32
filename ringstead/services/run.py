"""Each service, built from its settings: what is opened, in which order, and when it counts as ready.

Problem: ten processes run on a small machine, and a device's process needs neither numpy nor an HTTP parser.

Idea: one function a service, that imports what it needs and no more; `run_service` does what all of them share: die with
the supervisor, logs, signals, the garbage collector, the control socket. A failure that has an explanation ends in one
line on standard error (which the supervisor shows) and in the log; one that has none is logged with its trace-back.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from typing import Any

from ringstead.errors import ConfigError, RingsteadError
from ringstead.processes import logs
from ringstead.processes.file_limit import raise_file_limit
from ringstead.processes.life import Stop, one_failure, run_until_stopped, settle, take_ready_pipe, tie_to_supervisor
from ringstead.settings.cluster_key import is_copy
from ringstead.settings.config import (
    RING_DISKS,
    ApiConfig,
    ComputeConfig,
    ControllerConfig,
    DaemonsConfig,
    ProxyConfig,
    ServiceConfig,
    StorageConfig,
)
from ringstead.settings.isolation import PROMOTE, isolated, service_runs

Ready = Callable[[], None]


def run_service(
    config: ServiceConfig, read_settings: Callable[[], ServiceConfig] | None = None, service: str = ""
) -> int:
    """Run one service until it is told to stop; -> the exit code. `read_settings` reads `config` again from its file.

    `service` is needed only for one that reads another's settings.
    """
    service = service or config.service
    if service == RING_DISKS:
        assert isinstance(config, ComputeConfig)
        name = config.ring_title
        config = replace(config, name=name, log_file=config.log_file and config.log_file.with_name(f"{name}.log"))

    async def main(stop: Stop, ready: Ready) -> None:
        if not service_runs(service, in_copy=is_copy(config.cluster_key_file)):
            raise ConfigError(f"this cluster is a copy, so no {service} runs here; {PROMOTE}")
        with isolated(config.cluster_key_file):
            await _SERVICES[service](config, stop, ready)

    return run_process(config, main, read_settings)


def run_process(
    config: ServiceConfig,
    main: Callable[[Stop, Ready], Awaitable[None]],
    read_settings: Callable[[], ServiceConfig] | None = None,
) -> int:
    """Run `main` as a service, with the name and log of `config`; -> the exit code."""
    tie_to_supervisor()
    raise_file_limit()
    ready = take_ready_pipe()
    logs.set_up(config.title, config.log_level, config.log_file, config.log_file_bytes_max)
    import structlog

    from storage_node.native import extensions

    log = structlog.get_logger("ringstead.services")
    log.info("starting", request_path=extensions.status())

    def announce() -> None:
        settle()
        log.info("ready")
        ready()

    try:
        with one_failure():
            run_until_stopped(lambda stop: main(stop, announce), read_settings or (lambda: config))
    except RingsteadError as error:
        log.error("service ends", reason=str(error))
        print(f"ringstead: {error}", file=sys.stderr)
        return error.exit_code
    except Exception as error:
        log.exception("service failed")
        print(f"ringstead: {config.title} failed: {type(error).__name__}: {error}", file=sys.stderr)
        return 1
    log.info("stopped")
    return 0


def _load_storage() -> None:
    logs.load_structlog()
    import ringstead.services.storage.service
    import ringstead.settings.config_file  # noqa: F401


def _load_others() -> None:
    """All but what parses HTTP, which is the proxies' alone."""
    _load_storage()
    import proxy.monitoring.metrics
    import proxy.s3.app
    import proxy.swift.app  # noqa: F401
    import ringstead.services.daemons.service  # noqa: F401


def _load_node() -> None:
    """Import the code of a node's services and build their tables, so that the processes forked later share them."""
    _load_others()
    import ringstead.api.service
    import ringstead.node.agent
    import ringstead.services.proxy  # noqa: F401
    from proxy.store.encryption.sealing import Sealer
    from proxy.version import installed_version
    from ringstead_common.tls import unchecked_context

    # Each of these builds tables at its first use, of 1 to 2 MB. Built here, they are shared.
    unchecked_context()
    Sealer(bytes(32), b"")
    installed_version()


def _load_host() -> None:
    """Import the disk service too. Guests wait while it starts."""
    _load_node()
    import ringstead.services.ring_disks  # noqa: F401


LOADS: Mapping[str, Callable[[], None]] = {
    "storage": _load_storage,
    "daemons": _load_others,
    "proxy": _load_others,
    "api": _load_others,
    "controller": _load_others,
}
"""Each service's preload: imports what one of that kind needs, opens nothing and starts no thread."""
NODE_LOADS: Mapping[str, Callable[[], None]] = dict.fromkeys(LOADS, _load_node)
"""Like `LOADS`, for a node. Its supervisor needs half of it anyway, so one fork server for all takes the least memory."""
HOST_LOADS: Mapping[str, Callable[[], None]] = dict.fromkeys((*LOADS, RING_DISKS), _load_host)
"""Like `NODE_LOADS`, for a node that runs servers."""


# --------------------------------------------------------------------------------------------------------------- storage


async def _run_storage(config: StorageConfig, stop: Stop, ready: Ready) -> None:
    from ringstead.services.storage.service import run_storage

    await run_storage(config, stop, ready)


# ----------------------------------------------------------------------------------------------------------------- proxy


async def _run_proxy(config: ProxyConfig, stop: Stop, ready: Ready) -> None:
    from ringstead.services.proxy import run_proxy

    await run_proxy(config, stop, ready)


# --------------------------------------------------------------------------------------------------------------- daemons


async def _run_daemons(config: DaemonsConfig, stop: Stop, ready: Ready) -> None:
    from ringstead.services.daemons.service import run_daemons

    await run_daemons(config, stop, ready)


# ------------------------------------------------------------------------------------------------------------ controller


async def _run_controller(config: ControllerConfig, stop: Stop, ready: Ready) -> None:
    from ringstead.services.controller.service import run_controller

    await run_controller(config, stop, ready)


async def _run_api(config: ApiConfig, stop: Stop, ready: Ready) -> None:
    from ringstead.api.service import run_api

    await run_api(config, stop, ready)


async def _run_compute(config: ComputeConfig, stop: Stop, ready: Ready) -> None:
    from ringstead.services.compute import run_compute

    await run_compute(config, stop, ready)


async def _run_ring_disks(config: ComputeConfig, stop: Stop, ready: Ready) -> None:
    from ringstead.services.ring_disks import run_ring_disks

    await run_ring_disks(config, stop, ready)


_SERVICES: dict[str, Callable[[Any, Stop, Ready], Awaitable[None]]] = {
    "api": _run_api,
    "compute": _run_compute,
    "controller": _run_controller,
    "daemons": _run_daemons,
    "proxy": _run_proxy,
    RING_DISKS: _run_ring_disks,
    "storage": _run_storage,
}
