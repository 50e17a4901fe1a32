"""The hosts in a one-machine cluster's folder, and their settings.

    config/compute-N.toml   the settings of each agent and its disk service, made once and then the operator's to edit
    hosts/hosts.toml        the controller's list of them
    hosts/host-N/compute/   a host's servers and local disks
    hosts/host-N/system/    its libvirt's own files
    hosts/shared/           shared storage
    hosts/switch/           DHCP leases
    hosts/ssh/              the key that servers get, and their host keys

Root gets three hosts in namespaces. Their storage is mounted at short paths there, so QEMU's user needs no right to enter
the cluster's folder, and the folder can be moved. Any other user gets one host: a libvirt session.
"""

from __future__ import annotations

import hashlib
import os
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from ringstead.errors import RingsteadError
from ringstead.one_machine.hosts import switch
from ringstead.one_machine.hosts.requirements import missing_packages
from ringstead.settings.cluster_key import write_private
from ringstead.settings.config import NETWORK_SOCKET, USER_NETWORK, ComputeConfig
from scheduler.drivers.cpus import COMMON

HOSTS: Final = "hosts"
"""The name of the service that runs them."""
SHUT_DOWN_S: Final = 45.0
"""How long guests get to shut down when the cluster stops."""
ROOT_HOST_COUNT: Final = 3
COMPUTE_INSIDE: Final = Path("/var/lib/ringstead-compute")
SHARED_INSIDE: Final = Path("/var/lib/ringstead-shared")
RESERVED_MIB_MIN: Final = 1024


@dataclass(frozen=True)
class HostsFolder:
    data: Path

    @property
    def path(self) -> Path:
        return self.data / "hosts"

    @property
    def list_file(self) -> Path:
        """See `ringstead.settings.hosts_file`."""
        return self.path / "hosts.toml"

    @property
    def switch(self) -> Path:
        return self.path / "switch"

    @property
    def shared(self) -> Path:
        """The folder of shared storage."""
        return self.path / "shared"

    @property
    def session(self) -> Path:
        """The session's files; only an ordinary user's cluster has it."""
        return self.path / "session"

    @property
    def key_file(self) -> Path:
        return self.path / "ssh/key"

    @property
    def public_key_file(self) -> Path:
        """The file with the public SSH key. It is written last."""
        return self.path / "ssh/key.pub"

    @property
    def known_hosts_file(self) -> Path:
        """The file of servers' SSH host keys."""
        return self.path / "ssh/known_hosts"

    @property
    def is_session(self) -> bool:
        """Whether an ordinary user made the hosts."""
        return self.session.is_dir()

    @property
    def numbers(self) -> range:
        """The numbers of the hosts."""
        return range(1, 1 + (1 if self.is_session else ROOT_HOST_COUNT))

    @property
    def session_sockets(self) -> Path:
        """libvirt adds 85 bytes to this path for a guest's sockets, which may have 107."""
        return Path("/tmp/rs-" + hashlib.sha256((self.session / "name").read_bytes()).hexdigest()[:10])

    def host(self, number: int) -> Path:
        return self.path / f"host-{number}"


def require_packages() -> None:
    """Check that the packages for real guests are installed. Raises RingsteadError, which names all that is missing."""
    if commands := missing_packages(as_root=os.geteuid() == 0):
        raise RingsteadError(f"real guests need more packages: {commands}")


def memory_shares(total_mib: int, host_count: int) -> tuple[int, int]:
    """A host's part of the machine's memory, and how much of that is kept for the machine: a quarter, or 1 GiB in all."""
    return total_mib // host_count, -(-max(RESERVED_MIB_MIN, total_mib // 4) // host_count)


def make_folder(folder: HostsFolder) -> None:
    """Make what is missing. Raises RingsteadError if root's hosts are to be run by another user, or the reverse."""
    is_root = os.geteuid() == 0
    if folder.is_session if is_root else folder.switch.exists():
        owner = "the ordinary user who made them" if is_root else "root"
        raise RingsteadError(f"the hosts in {folder.data} can be run only by {owner}; or choose another --data")
    folder.path.mkdir(exist_ok=True, mode=0o700)
    (folder.switch if is_root else folder.session).mkdir(exist_ok=True)
    if not is_root and not (folder.session / "name").exists():
        write_private(folder.session / "name", os.urandom(16).hex() + "\n")
    storages = [folder.host(number) / "compute" for number in folder.numbers]
    if is_root:
        storages.append(folder.shared)
    for path in storages:
        if not path.exists():
            path.mkdir(parents=True)
            path.chmod(0o755)  # for QEMU's user, whatever the umask
    if not (folder.public_key_file.exists() and folder.key_file.exists()):
        from scheduler.first_boot.keys import generate

        public, private = generate("ringstead-up")
        folder.key_file.parent.mkdir(exist_ok=True, mode=0o700)
        folder.public_key_file.unlink(missing_ok=True)
        write_private(folder.key_file, private)
        write_private(folder.public_key_file, public.line + "\n")


def compute_config(folder: HostsFolder, number: int, zone_count: int, common: dict[str, Any]) -> ComputeConfig:
    """The settings that a host's agent begins with. `common` has those of every service."""
    total_mib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") >> 20
    memory_mib, reserved_mib = memory_shares(total_mib, len(folder.numbers))
    settings = {
        **common,
        "host_name": folder.host(number).name,
        "zone": (number - 1) % zone_count + 1,
        "memory_mib": memory_mib,
        "reserved_memory_mib": reserved_mib,
        "cpu_model": COMMON,
    }
    if folder.is_session:
        return ComputeConfig(
            **settings,
            data_dir=folder.host(number) / "compute",
            libvirt_uri=f"qemu+unix:///session?socket={folder.session_sockets}/libvirt/libvirt-sock",
            bridges=(USER_NETWORK,),
            boot_file=folder.session / "boot",
        )
    settings["node"] = switch.host_address(number)
    return ComputeConfig(
        **settings,
        data_dir=COMPUTE_INSIDE,
        libvirt_uri="qemu:///system",
        bridges=(switch.BRIDGE,),
        network_socket=NETWORK_SOCKET,
        leases_file=folder.switch / "leases",
    )
