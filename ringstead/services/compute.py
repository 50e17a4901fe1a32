"""The service `compute`: the agent that runs this machine's servers through libvirt.

It runs on every host beside the guests, so it imports nothing of the object store or the controller.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path

import trio

from ringstead.errors import ConfigError, RingsteadError
from ringstead.processes.control import control_path, serve_control
from ringstead.processes.life import Stop
from ringstead.settings.cluster_key import load_wire_key
from ringstead.settings.config import ComputeConfig, ProxyConfig
from ringstead.settings.config_file import load
from ringstead.settings.master_key_file import master_key_path, masters_by_id
from ringstead.settings.wire_tls import client_context, server_context
from scheduler.drivers.hypervisor import HypervisorError, Refused
from scheduler.libvirt.agent.settings import AgentSettings
from scheduler.libvirt.master_keys import LoadMasterKeys, MasterKeys
from scheduler.libvirt.ring_disks.settings import DiskServiceSettings
from scheduler.libvirt.wire import Access


def agent_settings(config: ComputeConfig) -> AgentSettings:
    return AgentSettings(
        name=config.host,
        folder=config.data_dir,
        listen=config.address,
        zone=(config.region, config.zone),
        address=config.node,
        libvirt_uri=config.libvirt_uri,
        hypervisor="" if config.hypervisor == "auto" else config.hypervisor,
        cpu_model=config.cpu_model,
        bridges=config.bridges,
        network_socket=config.network_socket,
        ring_address=config.ring_address,
        memory_mib=config.memory_mib,
        reserved_memory_mib=config.reserved_memory_mib,
        user_mode_outbound=config.user_mode_outbound,
        leases_file=config.leases_file,
        boot_file=config.boot_file,
        socket_folder=config.socket_dir.absolute(),
        key_file=config.cluster_key_file.absolute(),
        master_key_file=master_key_path(config.cluster_key_file, _custom_master_key_file(config)).absolute(),
        load_master_keys=master_key_loader(config),
    )


def master_key_loader(config: ComputeConfig) -> LoadMasterKeys:
    """Return what reads this host's master keys, anew at each call. Raises ConfigError for bad settings of the proxy."""
    custom_file = _custom_master_key_file(config)

    def load_master_keys() -> MasterKeys:
        try:
            return masters_by_id(config.cluster_key_file, custom_file)
        except ConfigError as error:
            raise Refused(str(error)) from error

    return load_master_keys


def _custom_master_key_file(config: ComputeConfig) -> Path | None:
    """Return the host's own setting, or else the proxy's. Raises ConfigError.

    The proxy's is not copied into the host's settings, because release 0.4 would refuse that file.
    """
    if config.master_key_file or not config.proxy_file.exists():
        return config.master_key_file
    return load(ProxyConfig, config.proxy_file).master_key_file


async def run_compute(config: ComputeConfig, stop: Stop, ready: Callable[[], None]) -> None:
    """Answer the controller until told to stop. Guests keep running. Raises RingsteadError if it cannot begin."""
    try:
        import libvirt  # noqa: F401
    except ImportError as error:
        raise RingsteadError(
            f"the Python package libvirt-python cannot be loaded ({error}); install gcc, pkg-config, libvirt-dev and "
            "python3-dev, then run `pip install libvirt-python`"
        ) from error
    from scheduler.libvirt.agent.service import serve

    await serve_host(config, serve, agent_settings(config), stop, ready)


async def serve_host(
    config: ComputeConfig,
    serve: Callable[..., Awaitable[None]],
    settings: AgentSettings | DiskServiceSettings,
    stop: Stop,
    ready: Callable[[], None],
) -> None:
    """Run the agent or the disk service with the cluster's key. Raises RingsteadError if it cannot begin."""
    key_file = config.cluster_key_file
    access = Access(load_wire_key(key_file), client_context(key_file), server_context(key_file))
    async with trio.open_nursery() as nursery:
        try:
            config.socket_dir.mkdir(parents=True, exist_ok=True, mode=0o700)
            await nursery.start(serve, settings, access)
        except HypervisorError as error:
            raise RingsteadError(str(error)) from error
        except OSError as error:
            raise RingsteadError(f"{error.filename or settings.listen}: {error.strerror or error}") from error
        await nursery.start(serve_control, control_path(config.socket_dir, config.title), {})
        ready()
        await stop.wait()
        nursery.cancel_scope.cancel()
