"""A guest's TPM 2.0: its first state, the swtpm of each domain, and noticing changes.

Problem: libvirt can run swtpm, but keeps the state from an agent that is not root. A child of the agent would end with its
systemd unit, and would parse a guest's commands as the user that has the cluster key.

Idea: libvirt's `external` backend. systemd starts a sandboxed `tpm_launcher` for each connection to LAUNCHER_SOCKET. See
`docs/decisions/the-tpm-travels-with-the-nvram.md`.

Invariant: a state is made only when a VM gets its TPM, before the record says so. A start never makes one.
"""

from __future__ import annotations

import os
import secrets
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Final
from xml.etree.ElementTree import fromstring

import trio

from scheduler.drivers.hypervisor import NextHost, Refused
from scheduler.libvirt.agent import tpm_launcher
from scheduler.libvirt.agent.domain_xml import add, text_of
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.socket_folders import make_sockets_folder
from scheduler.libvirt.agent.tpm_files import TpmFiles
from scheduler.libvirt.agent.volatile import MEMORY
from scheduler.libvirt.model import Vm
from scheduler.libvirt.nvram import lost_tpm
from scheduler.records.types import Firmware

LAUNCHER_SOCKET: Final = Path("/run/ringstead-tpm.sock")
LAUNCH_S_MAX: Final = 60.0
WATCH_S: Final = 0.5
_TICK_NS_MAX: Final = 20_000_000
"""Two writes within a tick of the kernel leave the same time, so a file that was so fresh is read once more."""
_LIBVIRT_MIN: Final = 9_000_000
"""The first version with the `external` backend."""


async def obstacle(host: Host) -> str:
    """Why this host cannot give guests a TPM; empty if it can."""
    machine = await host.machine()
    if machine.is_xen or machine.libvirt_version < _LIBVIRT_MIN:
        return "it needs QEMU, and libvirt 9.0 or later"
    if not (shutil.which("swtpm") and shutil.which("swtpm_setup")):
        return "install the packages swtpm and swtpm-tools there"
    # Root's launcher drops its rights, and in a user's session QEMU has the agent's rights anyway.
    if os.geteuid() and not _is_session(host) and not os.access(LAUNCHER_SOCKET, os.W_OK):
        return "run `systemctl start ringstead-tpm.socket` there"
    return ""


def _is_session(host: Host) -> bool:
    return "///session" in host.settings.libvirt_uri


async def require(host: Host, vm: Vm) -> None:
    """Raise NextHost if the VM has a TPM that this host cannot run."""
    if vm.hardware.has_tpm and (reason := await obstacle(host)):
        raise NextHost(f"host {host.name} offers no TPM: {reason}")


async def create(host: Host, vm: Vm) -> None:
    """Make the state of a VM's new TPM, unless one was kept or restored. Raises NextHost."""
    await require(host, vm)
    files = host.vms.files(vm.server_id).tpm
    if await trio.to_thread.run_sync(files.read):
        return
    is_sealed = await trio.to_thread.run_sync(files.sealer.master_id)
    with tempfile.TemporaryDirectory(dir=MEMORY if is_sealed else None) as folder:
        options = ("--tpm2", "--createek", "--pcr-banks", "sha256", "--config", os.devnull, "--tpmstate", folder)
        done = await trio.run_process(["swtpm_setup", *options], capture_stdout=True, capture_stderr=True, check=False)
        if done.returncode:
            said = " ".join(done.stderr.decode(errors="replace").split())
            raise NextHost(f"swtpm_setup fails on host {host.name}: {said[:300]}")
        state = await trio.Path(folder, tpm_launcher.STATE_NAME).read_bytes()
    await trio.to_thread.run_sync(files.write, state)


@asynccontextmanager
async def attached(host: Host, vm: Vm, xml: str) -> AsyncIterator[str]:
    """Start the VM's TPM with `attach` for the block that makes the domain, and yield the domain's XML.

    Other guests' QEMUs cannot guess the socket's path.
    """
    if not vm.hardware.has_tpm:
        yield xml
        return
    parent = Path(tempfile.gettempdir()) if _is_session(host) else host.settings.migration_folder
    folder = await make_sockets_folder(host, parent / secrets.token_hex(8))
    try:
        yield await attach(host, vm, xml, folder)
    finally:
        shutil.rmtree(folder, ignore_errors=True)


async def attach(host: Host, vm: Vm, xml: str, sockets: Path) -> str:
    """Have a swtpm wait in that folder, and return the domain's description with it. Raises NextHost, Refused.

    The caller holds the lock of the VM, which has no domain here. Saved or migrated memory brings its own TPM state.
    """
    if not vm.hardware.has_tpm:
        return xml
    await require(host, vm)
    files = host.vms.files(vm.server_id).tpm
    if not await trio.to_thread.run_sync(files.prepare):
        raise lost_tpm(vm.name)
    try:
        await trio.to_thread.run_sync(_launch, files, sockets / "tpm")
    except (OSError, subprocess.CalledProcessError) as error:
        advice = "see `journalctl -u 'ringstead-tpm*'` there"
        raise NextHost(f"swtpm does not start on host {host.name} ({error}); {advice}") from error
    return _with_socket(xml, sockets / "tpm")


def _with_socket(xml: str, path: Path) -> str:
    domain = fromstring(xml)
    if (source := domain.find("devices/tpm/backend/source")) is None:
        (devices,) = domain.findall("devices")
        backend = add(add(devices, "tpm", model="tpm-tis"), "backend", type="external")
        source = add(backend, "source", type="unix", mode="connect")
    source.set("path", str(path))
    return text_of(domain)


def _launch(files: TpmFiles, path: Path) -> None:
    with ExitStack() as stack:
        listener = stack.enter_context(socket.socket(socket.AF_UNIX))
        listener.bind(str(path))
        path.chmod(0o666)
        listener.listen()
        stack.callback(os.close, folder := os.open(files.working.parent, os.O_RDONLY))
        if os.access(LAUNCHER_SOCKET, os.W_OK):
            launcher = stack.enter_context(socket.socket(socket.AF_UNIX))
            launcher.connect(str(LAUNCHER_SOCKET))
        else:
            launcher, other = map(stack.enter_context, socket.socketpair())
            command = ("setsid", "--fork", sys.executable, "-I", "-S", tpm_launcher.__file__)
            with other, (files.folder / "log").open("wb") as log:
                environment = {"PATH": os.environ.get("PATH", os.defpath)}
                subprocess.run(command, stdin=other.fileno(), stdout=log, stderr=log, env=environment, check=True)
        launcher.settimeout(LAUNCH_S_MAX)
        message, descriptors = tpm_launcher.READY, [folder, listener.fileno()]
        if key := files.key():
            stack.callback(os.close, pipe := _pipe_with(key))
            message, descriptors = tpm_launcher.WITH_KEY, [*descriptors, pipe]
        socket.send_fds(launcher, [message], descriptors)
        if launcher.recv(1) != tpm_launcher.READY:
            raise ConnectionError("its launcher has ended")


def _pipe_with(content: bytes) -> int:
    """Return a descriptor from which these few bytes can be read once."""
    reading, writing = os.pipe()
    with open(writing, "wb") as pipe:
        pipe.write(content)
    return reading


async def watch_nvram(host: Host) -> None:
    """Make each change of TPM state or UEFI variables durable, and announce it. Runs until cancelled.

    libvirt has no event for it.
    """
    seen: dict[Path, tuple[int, int, bool]] = {}

    def poll(vms: list[Vm]) -> dict[Path, tuple[int, int, bool]]:
        found = {}
        for vm in vms:
            files = host.vms.files(vm.server_id)
            for path in (files.nvram, files.rescue_nvram, files.tpm.working):
                with suppress(OSError, Refused):
                    about = path.stat(follow_symlinks=path != files.tpm.working)
                    is_fresh = abs(time.time_ns() - about.st_mtime_ns) < _TICK_NS_MAX
                    found[path] = about.st_ino, about.st_mtime_ns, is_fresh
                    if found[path] == seen.get(path):
                        continue
                    if path == files.rescue_nvram:
                        files.rescue_variables.read()
                    else:
                        host.vms.read_nvram(vm.server_id)
        return found

    def watched() -> list[Vm]:
        return [vm for vm in host.vms if vm.firmware is not Firmware.BIOS or vm.hardware.has_tpm]

    try:
        while True:
            if not (vms := watched()):
                await host.next_change.wait()
                continue
            if (now := await trio.to_thread.run_sync(poll, vms)) != seen:
                seen = now
                host.changed()
            await trio.sleep(WATCH_S)
    finally:
        poll(watched())  # the host may be shutting down, which ends the variables that are only in memory
