"""The settings of the cloud's services: controller, api and compute."""

# ruff: noqa: RUF009 (`setting` makes dataclass fields, which is what the rule wants)

from __future__ import annotations

import re
import socket
from dataclasses import dataclass
from ipaddress import IPv4Address, ip_address
from pathlib import Path
from typing import ClassVar

from ringstead.errors import ConfigError
from ringstead.settings.common_config import (
    API_WRITER,
    COMMAND_WRITER_FIRST,
    CONTROLLER_WRITER,
    ServiceConfig,
    check_public_url,
    setting,
)
from ringstead_common.messages import short

NETWORK_SOCKET = Path("/run/ringstead-network.sock")
NETWORK_STATE = Path("/var/lib/ringstead-network")
"""The network agent's folder."""
USER_NETWORK = "user-mode-network"
"""Stands for QEMU's own network among a host's bridges. It is too long to be the name of a real one."""
RING_DISKS = "ring-disks"
"""A host's disk service. It has no settings of its own, and reads those of `compute`."""
RING_PORT = 6301
"""The port of the disk service beside an agent that listens at a Unix socket."""
_SOCKET_PATH_BYTES_MAX = 107
_DNS_LABEL = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")


def _multiplier(default: float, value: str) -> float:
    """The setting of a weigher of placement; `scheduler.placement.settings` says what each is."""
    return setting(
        default, f"In a host's placement score, the weight of {value}.", minimum=-1_000_000.0, maximum=1_000_000.0
    )


def _check_domain(domain: str) -> None:
    """A host name of 63 characters must fit before it."""
    if len(domain) > 189 or not all(_DNS_LABEL.fullmatch(label) for label in domain.split(".")):
        raise ValueError(f"{short(domain)!r} is not a DNS domain in lower case, such as cloud.example.com")


def _check_allow_list(entries: tuple[str, ...]) -> None:
    if entries:  # every command loads the settings, and few need the scheduler
        from scheduler.images.allow_list import AllowList

        AllowList.parse(entries)


def _check_recipients(patterns: tuple[str, ...]) -> None:
    for pattern in patterns:
        if not re.fullmatch(r"[\w.+'=*-]+@[\w.*-]+", pattern, re.ASCII):
            raise ValueError(f"{short(pattern)!r} is not an address like ops@example.org or *@example.org")


def _check_forwarders(addresses: tuple[str, ...]) -> None:
    if len(addresses) > 3:
        raise ValueError("name at most 3 DNS servers")
    for address in addresses:
        ip_address(address)
        if "%" in address:
            raise ValueError(f"{address!r} has a scope; use an address that all hosts reach")


def _check_metadata_address(text: str) -> None:
    if text and ((address := IPv4Address(text)).is_loopback or not 0 < address.packed[0] < 224):
        raise ValueError(f"guests cannot send to {address}; use a unicast address")


@dataclass(frozen=True, kw_only=True)
class ControllerConfig(ServiceConfig):
    """Looks after servers and volumes in pools of hosts. Several may share a database, each with a name of its own."""

    service: ClassVar[str] = "controller"

    database: str = setting(
        "",
        "The database of servers, volumes and tasks. For several active controllers, use "
        "postgresql+psycopg://USER@HOST/NAME. Empty: SQLite, in `data_dir`.",
    )
    data_dir: Path = setting(Path("scheduler"), "The folder of the SQLite file, readable only by its owner.")
    devices_dir: Path = setting(
        Path("devices"), "The folder of this machine's devices. The controller reads images from the object store."
    )
    writer: int = setting(
        CONTROLLER_WRITER,
        "The writer ID of this process. It must be unique in the cluster.",
        minimum=1,
        maximum=COMMAND_WRITER_FIRST - 1,
    )
    lease_s: float = setting(
        20.0,
        "How long until another controller takes over the tasks of a failed one. Seconds.",
        minimum=1.0,
        maximum=3600.0,
    )
    failover: str = setting(
        "manual",
        "How a standby controller takes over, using the copy of SQLite in the object store. manual: on `ringstead "
        "controller promote`. automatic: after `lease_s`; changes are then on a majority of the store before they are "
        "answered, and a controller without a majority stops. "
        "off: no copy is kept.",
        choices=("manual", "automatic", "off"),
    )
    console_address: str = setting(
        "127.0.0.1", "The address to listen on for server consoles, which are WebSockets without TLS."
    )
    console_port: int = setting(0, "The port for server consoles. 0: any free port.", minimum=0, maximum=65535)
    console_url: str = setting(
        "",
        "The URL of server consoles behind a reverse proxy, such as wss://cloud.example.com/console. Empty: "
        "browsers connect directly.",
    )
    look_s: float = setting(2.0, "How often the pools are polled. Seconds.", minimum=0.1, maximum=3600.0)
    vcpu_ratio: float = setting(
        4.0,
        "The CPU overcommit ratio: vCPUs per host processor. Use the same value on all controllers of a database.",
        minimum=0.1,
        maximum=64.0,
    )
    thin_ratio: float = setting(
        1.0,
        "The overcommit ratio of thin storage. Above 1, monitor free space: guests see a failed disk when the "
        "storage is full. Use the same value on all controllers of a database.",
        minimum=0.1,
        maximum=100.0,
    )
    keep_room_for: str = setting(
        "none",
        "Refuse new and larger servers unless the servers of any one host, or zone, would still fit on the other hosts of "
        "their pool. Failover and migrations may use that room. Use the same value on all controllers.",
        choices=("none", "host", "zone"),
    )
    placement_spread: float = _multiplier(
        1.0, "its free capacity, as a fraction. A positive weight spreads servers over hosts, a negative one packs them"
    )
    placement_ring: float = _multiplier(1.0, "its rank in the ring's order for the server")
    placement_image: float = _multiplier(0.25, "reaching storage that already has the image")
    placement_volume: float = _multiplier(0.5, "the fraction of the server's volumes that it reaches")
    placement_copy: float = _multiplier(2.0, "the fraction of the server's ring disks that have a copy on it")
    placement_failure: float = _multiplier(1.0, "its recent failed builds, which lower the score")
    placement_soft_affinity: float = _multiplier(
        2.0, "the fraction of the server group that it runs. Soft anti-affinity subtracts it"
    )
    placement_choice_count: int = setting(
        4,
        "Placement picks at random among this many of the best hosts, so that controllers rarely collide.",
        minimum=1,
        maximum=16,
    )
    placement_choice_margin: float = setting(
        0.03,
        "Placement picks only among hosts whose score is within this margin of the best.",
        minimum=0.0,
        maximum=1_000_000.0,
    )
    project_vlan_first: int = setting(
        0,
        "The first VLAN for networks that projects create themselves. Your switches must carry these VLANs between all "
        "hosts, and use them for nothing else. 0: only administrators create networks.",
        minimum=0,
        maximum=4094,
    )
    project_vlan_count: int = setting(
        100, "The number of VLANs for project networks, starting at project_vlan_first.", minimum=1, maximum=4094
    )
    project_vlan_device: str = setting("eth0", "The host NIC that carries the VLANs of project networks.")
    project_protection: str = setting(
        "security-groups",
        "The protection of networks that are created with port security through the Network API.",
        choices=("security-groups", "anti-spoofing"),
    )
    vxlan_port: int = setting(
        4789, "The UDP port for VXLAN overlay traffic between libvirt hosts.", minimum=1, maximum=65535
    )
    lease_port: int = setting(
        4788,
        "The UDP port on which libvirt hosts agree who runs each router and load balancer.",
        minimum=1,
        maximum=65535,
    )
    project_images_gib: int = setting(
        100,
        "The limit on the total size of a project's images. Further uploads are refused. GiB.",
        minimum=0,
        maximum=1 << 20,
    )
    image_import_allow: tuple[str, ...] = setting(
        (),
        "URL prefixes from which projects may import images, such as https://cloud.debian.org/images/. If such a "
        "host has no public address, also list its network. Empty: imports from URLs are refused.",
        check=_check_allow_list,
    )
    alarm_webhook_allow: tuple[str, ...] = setting(
        (),
        "URL prefixes that projects' alarms may call, such as https://hooks.example.org/. If such a host has no "
        "public address, also list its network. Empty: webhooks are refused.",
        check=_check_allow_list,
    )
    alarm_mail_allow: tuple[str, ...] = setting(
        (),
        "Addresses to which projects' alarms may send mail, such as ops@example.org or *@example.org. It goes through "
        "the mail server of the cluster's alerts. Empty: mail is refused.",
        check=_check_recipients,
    )
    router_image: str = setting(
        "",
        "The default public image, or else pool template, for router VMs. Empty: the Network API creates no router "
        "VMs.",
    )
    router_flavor: str = setting("small", "The flavor of router VMs that use router_image.")
    dns_domain: str = setting(
        "cloud.internal",
        "The DNS domain of server names. It applies to subnets with DHCP on libvirt hosts.",
        check=_check_domain,
    )
    dns_forwarders: tuple[str, ...] = setting(
        (),
        "Up to 3 addresses of DNS servers to which libvirt hosts forward guests' queries. Empty: those in each "
        "host's /etc/resolv.conf.",
        check=_check_forwarders,
    )
    metadata_address: str = setting(
        "169.254.169.254",
        "The IPv4 address of the metadata service, for subnets with DHCP on libvirt hosts. Empty: no metadata service.",
        check=_check_metadata_address,
    )
    topology_file: Path | None = setting(
        None,
        "The ring's topology file, to which this controller adds hosts and SRs. Set it on one controller only.",
    )
    simulator: str = setting(
        "",
        "The URL of a `ringstead xensim`. Its pools are added at the first start, one per zone. Empty: no simulator.",
    )
    default_ssh_key_file: Path | None = setting(
        None, "A file of public SSH keys that are added to every new server that is created from an image."
    )
    hosts_file: Path | None = setting(
        None,
        'The list of compute hosts: a table [hosts] with lines NAME = "IP:PORT". It is read again when it changes, and its '
        "hosts become the pool `hosts`. `ringstead up` and `ringstead node` write it.",
    )
    api_file: Path = setting(
        Path("api.toml"), "The settings file of the service `api`. If it exists, this process also runs that service."
    )

    @property
    def serves_api_port(self) -> bool:
        """Whether this process opens the port of `api`. On a node, that service relays requests to it instead."""
        return self.api_file.exists() and not is_on_node(self)


def is_on_node(config: ServiceConfig) -> bool:
    """Whether the service belongs to a node that `ringstead node` has set up."""
    return config.ring_file.with_name("node.json").exists()


@dataclass(frozen=True, kw_only=True)
class ApiConfig(ServiceConfig):
    """The web console and the OpenStack and EC2 APIs. A controller runs it; alone, it offers users and buckets."""

    service: ClassVar[str] = "api"

    listen: str = setting("127.0.0.1", "The address to listen on. 0.0.0.0 or :: means all addresses.")
    port: int = setting(8081, "The port to listen on.", minimum=1, maximum=65535)
    public_url: str = setting(
        "",
        "The public URL of the console and APIs, such as https://cloud.example.com. Empty: the scheme and host of "
        "each request.",
        check=check_public_url,
    )
    region: str = setting("one", "The region in OpenStack's catalog.")
    enable_instance_password: bool = setting(
        False,
        "Generate and return a password when the Compute API creates, rebuilds or rescues a server without "
        "adminPass, as Nova does.",
    )
    proxy_file: Path = setting(
        Path("proxy-1.toml"),
        "The settings file of a proxy on this machine. This service takes the S3 address, master keys, "
        "trusted_proxies and plain_http_networks from it.",
    )
    tls_certificate_file: Path | None = setting(
        None,
        "A PEM file with the certificate for HTTPS. Reloaded on SIGHUP. Empty: the proxy's certificate, if it has one.",
    )
    tls_key_file: Path | None = setting(
        None, "A PEM file with the certificate's private key. Empty: the key is in tls_certificate_file."
    )
    devices_dir: Path = setting(Path("devices"), "The folder of this machine's devices.")
    writer: int = setting(
        API_WRITER,
        "The writer ID of this service when it runs as a separate process. It must be unique in the cluster.",
        minimum=1,
        maximum=COMMAND_WRITER_FIRST - 1,
    )
    ldap_url: str = setting(
        "", "An LDAP server whose users can log in, such as ldaps://ldap.example.com. Empty: no LDAP."
    )
    ldap_start_tls: bool = setting(
        True, "Require StartTLS with an ldap:// URL. Without it, passwords are sent unencrypted."
    )
    ldap_ca_file: Path | None = setting(None, "A PEM file with the LDAP server's CA. Empty: the system's CAs.")
    ldap_bind_dn: str = setting("", "The DN of the account that searches for users and groups. Empty: anonymous bind.")
    ldap_bind_password_file: Path | None = setting(None, "A file with the password of ldap_bind_dn.")
    ldap_user_base: str = setting("", "The base DN of users, such as ou=people,dc=example,dc=com.")
    ldap_user_filter: str = setting("(objectClass=person)", "The LDAP filter that selects the users who may log in.")
    ldap_name_attribute: str = setting("uid", "The attribute with the login name.")
    ldap_group_base: str = setting("", "The base DN of groups. Empty: groups are not read.")


def check_agent_address(address: str) -> None:
    """Refuse what is no IP:PORT. Raises ValueError."""
    found = re.fullmatch(r"[\w.:\[\]-]+:([0-9]{1,5})", address)
    if address and not (found and 1 <= int(found[1]) <= 65535):
        raise ValueError(f"{address!r} is not an address; write it like 192.0.2.11:6300")


def split_port(address: str) -> tuple[str, int]:
    """Host and port of what `check_agent_address` accepts."""
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


def check_ring_address(address: str) -> None:
    """Check that other hosts can connect to this IP:PORT. Raises ValueError."""
    try:
        check_agent_address(address)
        usable = not address or not ip_address(split_port(address)[0]).is_unspecified
    except ValueError:
        usable = False
    if not usable:
        raise ValueError(f"{address!r} is not one IP address with a port; write it like 198.51.100.11:{RING_PORT}")


def check_bridges(names: tuple[str, ...]) -> None:
    """Refuse a name that Linux would refuse. Raises ValueError."""
    for name in names:
        if name != USER_NETWORK and not re.fullmatch(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,14}", name):
            raise ValueError(f"{name!r} is not a bridge name; write it like br0")


@dataclass(frozen=True, kw_only=True)
class ComputeConfig(ServiceConfig):
    """The agent that runs servers on this machine, through its libvirt."""

    service: ClassVar[str] = "compute"

    host_name: str = setting("", "This host's name in the pool. Empty: the machine's host name.")
    listen: str = setting(
        "",
        "IP:PORT for the controller and the other hosts. Empty: the Unix socket NAME.sock in `socket_dir`.",
        check=check_agent_address,
    )
    ring_listen: str = setting(
        "",
        "IP:PORT for the traffic of disks on the ring, such as an address on a separate network. Empty: the agent's "
        "address, and the port after the agent's.",
        check=check_ring_address,
    )
    ring_busy_requests: int = setting(
        1000,
        "A disk on the ring gets a process of its own above so many requests a second; each 64 KiB count as one more. "
        "0: never.",
        minimum=0,
    )
    ring_quiet_s: float = setting(
        60.0, "A disk gives up its process after so many seconds below a tenth of `ring_busy_requests`.", minimum=1
    )
    data_dir: Path = setting(
        Path("compute"), "The folder for server records and local disks. QEMU's user needs access to it."
    )
    region: int = setting(1, "The host's region.", minimum=0)
    zone: int = setting(1, "The host's zone.", minimum=0)
    libvirt_uri: str = setting(
        "", "The libvirt connection URI. Empty: xen:///system on a Xen host, otherwise qemu:///system."
    )
    hypervisor: str = setting(
        "auto",
        "The hypervisor that runs guests. auto: the best one available.",
        choices=("auto", "kvm", "xen", "emulation"),
    )
    cpu_model: str = setting(
        "",
        "The guests' CPU, from their next start. common, which new clusters set: the best that all hosts can run. "
        "Empty: the host's own. Or a model, as libvirt names it. Under emulation, the first two are based on Westmere.",
    )
    bridges: tuple[str, ...] = setting(
        (),
        f"The bridges that servers may be on. `{USER_NETWORK}` needs no root: each guest gets a network of its own, and "
        "its SSH port is forwarded from the host's loopback.",
        check=check_bridges,
    )
    network_socket: Path | None = setting(
        None, f"The socket of the host's network agent; on a node, {NETWORK_SOCKET}. Empty: no project networks."
    )
    user_mode_outbound: bool = setting(
        False, f"Let guests on `{USER_NETWORK}` connect to every address that the host reaches, including its loopback."
    )
    leases_file: Path | None = setting(
        None, "The lease file of a dnsmasq that serves the bridges. It is read to show guests' addresses."
    )
    boot_file: Path | None = setting(
        None, "When the content of this file changes, the host counts as rebooted. Use it if you start libvirt by hand."
    )
    master_key_file: Path | None = setting(
        None,
        "The file with the master keys of encrypted disks. Empty: that of the proxy in `proxy_file`, or else "
        "master.keys beside the cluster key.",
    )
    proxy_file: Path = setting(Path("proxy-1.toml"), "The settings of this machine's proxy, if it has one.")
    memory_mib: int = setting(0, "The host's total memory. 0: all of the machine's memory. MiB.", minimum=0)
    reserved_memory_mib: int = setting(1024, "Memory reserved for the system and the object store. MiB.", minimum=0)

    @property
    def address(self) -> str:
        """Where the agent listens: `IP:PORT` or `unix:PATH`."""
        return self.listen or f"unix:{self.socket_dir / self.title}.sock"

    @property
    def host(self) -> str:
        """The host's name in the pool."""
        return self.host_name or socket.gethostname()

    @property
    def ring_title(self) -> str:
        """The name of the disk service's process: `ring-disks-2` beside `compute-2`."""
        return f"{RING_DISKS}-{self.title.removeprefix(self.service).lstrip('-')}".rstrip("-")

    @property
    def ring_address(self) -> str:
        """`IP:PORT` of the disk service. Empty on Xen, and if no other host could reach it."""
        is_xen = self.libvirt_uri.startswith("xen") if self.libvirt_uri else Path("/proc/xen/capabilities").exists()
        if is_xen or self.hypervisor == "xen":
            return ""
        if self.ring_listen:
            return self.ring_listen
        host, port = split_port(self.listen) if self.listen else ("", RING_PORT - 1)
        if host in ("", "0.0.0.0", "::"):
            if self.node == ServiceConfig.node:
                return ""
            host = self.node
        return f"[{host}]:{port + 1}" if ":" in host else f"{host}:{port + 1}"

    @property
    def nbd_socket(self) -> Path:
        """Where QEMU reaches the disk service. The Debian package's rule for AppArmor has this name."""
        return self.data_dir / "ring-nbd.sock"

    def check_nbd_socket(self) -> None:
        """Check that QEMU could connect to the disk service's socket. Raises ConfigError."""
        if (excess := len(bytes(self.nbd_socket)) - _SOCKET_PATH_BYTES_MAX) > 0:
            raise ConfigError(
                f"the path {self.data_dir} is too long for a socket; shorten compute.data_dir by {excess} bytes"
            )
