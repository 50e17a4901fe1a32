"""Starting and stopping a node from a command, and acting as the user that owns it.

The machine's own node is run by systemd where the unit is installed. Any other node runs in the background.
"""

from __future__ import annotations

import os
import pwd
import select
import signal
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, chdir, contextmanager, suppress
from dataclasses import asdict
from pathlib import Path
from typing import Final

from ringstead.errors import ClusterDown, ConfigError, ServiceFailed
from ringstead.node import network
from ringstead.node.in_place import UNIT, Program
from ringstead.node.location import NODE_VARIABLE, SYSTEM_FILE, service_user
from ringstead.node.ownership import give_tree
from ringstead.node.settings import load_settings
from ringstead.node.state import AGENT, COMPUTE, Node
from ringstead.one_machine.up import SUPERVISOR
from ringstead.processes.control import Answer, ask, control_path
from ringstead.processes.pidfd import pidfd_open, pidfd_send_signal
from ringstead.settings.cluster_key import load_key_generations
from ringstead.settings.config import NETWORK_SOCKET, RING_DISKS
from ringstead.settings.master_key_file import master_key_path, parse_master_keys, read_master_keys

NETWORK_UNIT: Final = "ringstead-network.service"
_RESTART_S_MAX: Final = 120.0
_START_S_MAX: Final = 1800.0
"""As in the systemd unit: after a crash, devices replay their logs."""
_STOP_S_MAX: Final = 300.0
_IN_PLACE_S_MAX: Final = 600.0
"""For a restart in place. The devices have stopped in order, and a package's upgrade holds dpkg's lock meanwhile."""
_HOST_START_S_MAX: Final = 300.0
"""At its first connection, libvirt starts each emulator to ask what it can do."""
_HOST_DEATHS_MAX: Final = 2
_POLL_S: Final = 0.2


def hand_over(node: Node, paths: Iterable[Path]) -> None:
    """Give what root has made for the machine's own node to the user `ringstead`, if there is one."""
    user = service_user()
    if user is None or os.geteuid() != 0 or node.settings.file != SYSTEM_FILE:
        return
    for path in paths:
        give_tree(path, user.pw_uid, user.pw_gid)


def become_owner(node: Node) -> None:
    """If this is root, go on as the owner of the cluster key, so that no file is left that the services can't write."""
    owner = node.directory.key_file.stat()
    if os.geteuid() == 0 and owner.st_uid != 0:
        os.chdir("/")
        os.setgroups([])
        with suppress(KeyError):
            os.initgroups(pwd.getpwuid(owner.st_uid).pw_name, owner.st_gid)
        os.setgid(owner.st_gid)
        os.setuid(owner.st_uid)


def as_owner(node: Node) -> AbstractContextManager[None]:
    """Run a block as the owner of the cluster key, if this is root.

    Unlike with `become_owner`, root's rights return afterwards, to start the node through systemd.
    """
    return as_owner_of(node.directory.key_file)


@contextmanager
def as_owner_of(file: Path) -> Iterator[None]:
    """If this is root, run a block as the owner of the file."""
    owner, group, groups = file.stat(), os.getegid(), os.getgroups()
    if os.geteuid() != 0 or owner.st_uid == 0:
        yield
        return
    os.chdir("/")
    with suppress(KeyError):
        os.initgroups(pwd.getpwuid(owner.st_uid).pw_name, owner.st_gid)
    os.setegid(owner.st_gid)
    os.seteuid(owner.st_uid)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(group)
        os.setgroups(groups)


def check_readable(node: Node) -> None:
    """Check that new services could read the settings and the keys. The running ones may have read them earlier.

    A master key file may be missing, as before `key master add`. Raises ConfigError.
    """
    key_file = node.directory.key_file
    custom_files = [node.proxy().master_key_file]
    if node.settings.config.run_compute and node.compute().master_key_file:
        custom_files.append(node.compute().master_key_file)
    owned = node.directory.path if has_unit(node) else key_file  # systemd does not follow the key's owner
    try:
        with chdir("/"), as_owner_of(owned):
            load_settings(node.settings.file)
            load_key_generations(key_file)
            for custom_file in custom_files:
                path = master_key_path(key_file, custom_file)
                parse_master_keys(read_master_keys(path), path)
    except (ConfigError, OSError) as error:
        raise ConfigError(f"the node was not restarted, because its user can't use a file: {error}") from error


def is_running(node: Node) -> bool:
    """Whether its supervisor answers."""
    return bool(_supervisor(node))


def has_unit(node: Node, unit: str = UNIT) -> bool:
    """Whether systemd runs this node, and has that unit."""
    if node.settings.file != SYSTEM_FILE or not Path("/run/systemd/system").is_dir():
        return False
    return subprocess.run(["systemctl", "cat", unit], capture_output=True, check=False).returncode == 0


def start(node: Node) -> None:
    """Start it unless it runs, and wait until it is ready. Raises ServiceFailed."""
    network_socket = node.compute().network_socket if node.settings.config.run_compute else None
    if has_unit(node, NETWORK_UNIT):
        _systemctl("enable" if network_socket else "disable", "--now", unit=NETWORK_UNIT)
    elif network_socket == NETWORK_SOCKET and os.geteuid() == 0:
        network.start_agent(node.directory.key_file.stat().st_gid)
    if has_unit(node):
        _systemctl("enable", "--now")
        return
    if _supervisor(node).get("ready"):
        return
    node.directory.logs_dir.mkdir(exist_ok=True)
    output = node.directory.logs_dir / "node.err"
    output.unlink(missing_ok=True)
    program = _program(node)
    with output.open("xb") as file:
        process = subprocess.Popen(
            program.command,
            stdin=subprocess.DEVNULL,
            stdout=file,
            stderr=file,
            start_new_session=True,
            env=program.environment,
        )
    try:
        _await_ready(node, process.pid, _START_S_MAX)
    finally:
        process.poll()


def _await_ready(node: Node, pid: int, timeout_s: float) -> None:
    """Wait until the supervisor with that pid is ready. Raises ServiceFailed if it ends, or takes longer."""
    deadline_s = time.monotonic() + timeout_s
    try:
        handle = pidfd_open(pid)
    except ProcessLookupError:
        raise _start_failure(node) from None
    try:
        while not _supervisor(node).get("ready"):
            if _ends_within(handle, _POLL_S):
                raise _start_failure(node)
            if time.monotonic() > deadline_s:
                raise ServiceFailed(f"the node is not ready after {timeout_s:.0f} s; see {node.directory.logs_dir}")
    finally:
        os.close(handle)


def _ends_within(handle: int, timeout_s: float) -> bool:
    """Wait for the end of the process with that pidfd, and return whether it has ended."""
    ended, _, _ = select.select([handle], [], [], timeout_s)
    return bool(ended)


def _program(node: Node) -> Program:
    """Return how this command starts a supervisor where systemd does not."""
    command = [sys.executable, "-m", "ringstead", "node", "run"]
    return Program(command, {**os.environ, NODE_VARIABLE: str(node.settings.file)}, os.path.realpath("/proc/self/cwd"))


def _start_failure(node: Node) -> ServiceFailed:
    """Return the error for a supervisor that has ended before it was ready, with its last words."""
    why = f"see `journalctl -u {UNIT}`" if has_unit(node) else "see the output of `ringstead node run`"
    output = node.directory.logs_dir / "node.err"
    if not has_unit(node) and output.exists():
        why = output.read_text(errors="replace").strip().rpartition("\n")[2].removeprefix("ringstead: ")
    return ServiceFailed(f"the node does not start: {why}")


def obstacle_to_restart(node: Node) -> str:
    """Return why the node can't restart in place, which keeps its disk service running. Empty if it can."""
    if not node.settings.config.run_compute or not node.compute().ring_address:
        return "the node's settings have no disk service"
    try:
        answer = ask(control_path(node.directory.run_dir, SUPERVISOR), "may_restart")
    except ClusterDown:
        return "the node does not answer"
    if error := str(answer.get("error", "")):
        return "the node runs an earlier release" if error.startswith("no such operation") else error
    if _new_groups(node) not in (None, set(answer["groups"])):
        return "the groups of the node's user have changed"
    return ""


def _new_groups(node: Node) -> set[int] | None:
    """Return the groups that a new supervisor would get. None if it runs as root, or its user has no name."""
    owner = node.directory.key_file.stat()
    if owner.st_uid == 0:
        return None
    if os.geteuid() != 0 and not has_unit(node):
        return {os.getgid(), *os.getgroups()}
    try:
        return set(os.getgrouplist(pwd.getpwuid(owner.st_uid).pw_name, owner.st_gid))
    except KeyError:
        return None


def restart_in_place(node: Node) -> None:
    """Have the supervisor execute its program anew, and wait until it is ready. Raises RingsteadError."""
    answer = ask(control_path(node.directory.run_dir, SUPERVISOR), "restart", program=asdict(_program(node)))
    if error := answer.get("error"):
        raise ServiceFailed(f"the node was not restarted: {error}")
    _await_ready(node, answer["pid"], _IN_PLACE_S_MAX)


def await_host(node: Node) -> None:
    """Wait for the host's agent and disk service, without which the node counts as ready. Raises ServiceFailed."""
    path = control_path(node.directory.run_dir, SUPERVISOR)
    deadline_s = time.monotonic() + _HOST_START_S_MAX
    while True:
        services = [one for one in ask(path, "status")["services"] if one["name"] in (COMPUTE, RING_DISKS)]
        waiting = [one for one in services if one["state"] not in ("ready", "held")]
        if not waiting:
            return
        dying = [one for one in waiting if one["state"] == "down" and one["deaths"] >= _HOST_DEATHS_MAX]
        if dying or time.monotonic() > deadline_s:
            service = (dying or waiting)[0]
            why = service["last_words"] or f"see {node.directory.logs_dir / service['name']}.log"
            raise ServiceFailed(f"{node.member} runs no servers, because {service['name']} does not start: {why}")
        ask(path, "wait", within_s=_POLL_S)


def stop(node: Node) -> None:
    """Stop it in order if it runs, and wait for its end. Raises ServiceFailed."""
    if has_unit(node):
        _systemctl("stop")
    if pid := _supervisor(node).get("pid"):
        with suppress(ProcessLookupError):
            handle = pidfd_open(pid)
            try:
                pidfd_send_signal(handle, signal.SIGTERM)
                if not _ends_within(handle, _STOP_S_MAX):
                    raise ServiceFailed(f"the node (process {pid}) has not stopped after {_STOP_S_MAX:.0f} s")
            finally:
                os.close(handle)


def restart_controller(node: Node) -> bool:
    """Start, restart or stop only its controller, as node.toml says. Whether one runs now. Raises RingsteadError."""
    if not is_running(node):
        raise ClusterDown(f"{node.member} is not running; `ringstead node start` starts it")
    for service, operation in ((AGENT, "reread_controller"), (SUPERVISOR, "restart_controller")):
        answer = ask(control_path(node.directory.run_dir, service), operation, _RESTART_S_MAX)
        if error := answer.get("error"):
            is_old = error.startswith("no such operation")
            raise ServiceFailed("the node runs an earlier release; restart all of it" if is_old else error)
    return bool(answer["runs"])


def _supervisor(node: Node) -> Answer:
    try:
        return ask(control_path(node.directory.run_dir, SUPERVISOR), "ready")
    except ClusterDown as error:
        if isinstance(error.__cause__, PermissionError):
            raise
        return {}


def _systemctl(*words: str, unit: str = UNIT) -> None:
    command = ["systemctl", *words, unit]
    timeout_s = _STOP_S_MAX + _START_S_MAX
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=timeout_s)
    except subprocess.TimeoutExpired:
        raise ServiceFailed(f"{' '.join(command)} has not ended after {timeout_s:.0f} s") from None
    if done.returncode:
        raise ServiceFailed(f"{' '.join(command)}: {done.stderr.strip()}")
