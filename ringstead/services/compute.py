"""The service `compute`: the agent that runs this machine's servers through libvirt.

It runs on every host beside the guests, so it imports nothing of the object store or the controller.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path

import structlog
import trio

from ringstead.drives.kernel import Kernel
from ringstead.drives.sharing import key_places
from ringstead.errors import ConfigError, RingsteadError
from ringstead.processes.control import control_path, serve_control
from ringstead.processes.life import PARENT_VARIABLE, SETTINGS_VARIABLE, Stop
from ringstead.settings.cluster_key import load_wire_key
from ringstead.settings.config import ComputeConfig, ProxyConfig
from ringstead.settings.config_file import load, render
from ringstead.settings.master_key_file import derived_masters_by_id, master_key_path, masters_by_id
from ringstead.settings.wire_tls import client_context, server_context
from scheduler.drivers.hypervisor import HypervisorError, Refused
from scheduler.libvirt.agent.settings import AgentSettings, WorkerCommand
from scheduler.libvirt.calls.checks import KeyDrive
from scheduler.libvirt.master_keys import LoadMasterKeys, MasterKeys, PartialKeys
from scheduler.libvirt.ring_disks.settings import DiskServiceSettings
from scheduler.libvirt.wire import Access

log = structlog.get_logger("ringstead.compute")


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
        find_key_drives=partial(find_key_drives, config, Kernel()),
        load_master_keys=master_key_loader(config),
        backup_worker=_backup_worker_command(config),
    )


def _backup_worker_command(config: ComputeConfig) -> WorkerCommand | None:
    """Return how the agent starts its backup worker; None without a proxy, whose settings lead to the store."""
    if not config.proxy_file.exists():
        return None
    return WorkerCommand(module_command("ringstead.services.backup_worker"), child_environment(config))


def module_command(module: str) -> tuple[str, ...]:
    """Return the command line that runs a module with this process's Python and search path."""
    options = ("-I",) if sys.flags.isolated else ("-P",) if sys.flags.safe_path else ()
    return sys.executable, *options, "-m", module


def child_environment(config: ComputeConfig) -> dict[str, str]:
    """Return the variables that give a child this process's settings, and end it with this process."""
    return {SETTINGS_VARIABLE: render(config, defaults=False), PARENT_VARIABLE: str(os.getpid())}


def master_key_loader(config: ComputeConfig) -> LoadMasterKeys:
    """Return what reads this host's master keys, anew at each call. Raises ConfigError for bad settings of the proxy.

    While the master key file is unusable, the host still has the keys that derive from the cluster key.
    """
    custom_file = _custom_master_key_file(config)
    logged = ""

    def load_usable_keys() -> MasterKeys:
        nonlocal logged
        try:
            keys = masters_by_id(config.cluster_key_file, custom_file)
        except ConfigError as error:
            derived = derived_masters_by_id(config.cluster_key_file)
            if str(error) != logged:
                logged = str(error)
                log.error("the master key file is unusable", reason=logged)
            return PartialKeys(derived, str(error))
        logged = ""
        return keys

    def load_master_keys() -> MasterKeys:
        try:
            return load_usable_keys()
        except ConfigError as error:
            raise Refused(str(error)) from error

    return load_master_keys


def find_key_drives(config: ComputeConfig, kernel: Kernel, folders: Sequence[Path]) -> tuple[KeyDrive, ...]:
    """Compare the drives of this host's key files with those of the folders and the devices. Blocks. Raises Refused."""
    try:
        master_file = master_key_path(config.cluster_key_file, _custom_master_key_file(config))
        proxy = _proxy_beside(config)
    except ConfigError as error:
        raise Refused(str(error)) from error
    devices = sorted(proxy.devices_dir.glob("[!.]*")) if proxy else []
    key_files = [path.resolve() for path in (config.cluster_key_file, master_file) if os.path.exists(path)]
    places = key_places(kernel, key_files, [path.resolve() for path in (*folders, *devices)])
    return tuple(KeyDrive(str(one.key_file), tuple(map(str, one.folders)), one.drives, one.is_known) for one in places)


def _proxy_beside(config: ComputeConfig) -> ProxyConfig | None:
    """Load the settings of this machine's proxy, if it has one. Raises ConfigError."""
    return load(ProxyConfig, config.proxy_file) if config.proxy_file.exists() else None


def _custom_master_key_file(config: ComputeConfig) -> Path | None:
    """Return the host's own setting, or else the proxy's. Raises ConfigError.

    The proxy's is not copied into the host's settings, because release 0.4 would refuse that file.
    """
    if config.master_key_file or (proxy := _proxy_beside(config)) is None:
        return config.master_key_file
    return proxy.master_key_file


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
