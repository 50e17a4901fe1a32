"""The settings of the cloud's services: controller, api and compute."""

# ruff: noqa: RUF009 (`setting` makes dataclass fields, which is what the rule wants)

from __future__ import annotations

import re
from dataclasses import dataclass
from ipaddress import IPv4Address, ip_address
from pathlib import Path
from typing import ClassVar

from ringstead.settings.common_config import (
    API_WRITER,
    COMMAND_WRITER_FIRST,
    CONTROLLER_WRITER,
    ServiceConfig,
    check_public_url,
    setting,
)

NETWORK_SOCKET = Path("/run/ringstead-network.sock")
NETWORK_STATE = Path("/var/lib/ringstead-network")
"""The network agent's folder."""
USER_NETWORK = "user-mode-network"
"""Stands for QEMU's own network among a host's bridges. It is too long to be the name of a real one."""
_DNS_LABEL = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")


def _multiplier(default: float, value: str) -> float:
    """The setting of a weigher of placement; `scheduler.placement.settings` says what each is."""
    return setting(default, f"Choice of hosts: weight of {value}.", minimum=-1_000_000.0, maximum=1_000_000.0)


def _check_domain(domain: str) -> None:
    """A host name of 63 characters must fit before it."""
    if len(domain) > 189 or not all(_DNS_LABEL.fullmatch(label) for label in domain.split(".")):
        raise ValueError(f"{domain[:60]!r} is not a DNS domain in lower case, such as cloud.example.com")


def _check_allow_list(entries: tuple[str, ...]) -> None:
    if entries:  # every command loads the settings, and few need the scheduler
        from scheduler.images.allow_list import AllowList

        AllowList.parse(entries)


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
        "Where servers, volumes and work are recorded: postgresql+psycopg://USER@HOST/NAME where several controllers run. "
        "Empty: SQLite, in `data_dir`.",
    )
    data_dir: Path = setting(Path("scheduler"), "Where the SQLite file is, readable by its owner only.")
    devices_dir: Path = setting(Path("devices"), "Where this machine's devices are: images are read from the store.")
    writer: int = setting(
        CONTROLLER_WRITER,
        "This process's number in the cluster. Two processes that write must never share one.",
        minimum=1,
        maximum=COMMAND_WRITER_FIRST - 1,
    )
    lease_s: float = setting(
        20.0,
        "How long the work of a dead controller waits for another one. Seconds.",
        minimum=1.0,
        maximum=3600.0,
    )
    failover: str = setting(
        "manual",
        "SQLite is copied into the store, and further controllers stand by. manual: one takes over on `ringstead controller "
        "promote`. automatic: after `lease_s`, and a controller stops when it cannot write to the store. off: no copy.",
        choices=("manual", "automatic", "off"),
    )
    console_address: str = setting("127.0.0.1", "Where servers' consoles are served, as WebSockets without TLS.")
    console_port: int = setting(0, "The port for that. 0: any free one.", minimum=0, maximum=65535)
    console_url: str = setting(
        "", "Where browsers reach it through a reverse proxy: wss://cloud.example.com/console. Empty: directly."
    )
    look_s: float = setting(2.0, "How often the pools are looked at. Seconds.", minimum=0.1, maximum=3600.0)
    vcpu_ratio: float = setting(
        4.0,
        "vCPUs that a host gives out for each of its processors. The same for all controllers of a database.",
        minimum=0.1,
        maximum=64.0,
    )
    thin_ratio: float = setting(
        1.0,
        "Bytes of disks that are given out for each byte of thin storage. Above 1, watch how full it is: a guest "
        "whose write finds no space sees a broken disk. The same for all controllers of a database.",
        minimum=0.1,
        maximum=100.0,
    )
    placement_spread: float = _multiplier(
        1.0, "the share of a host that is free: positive spreads servers over hosts, negative packs them"
    )
    placement_ring: float = _multiplier(1.0, "how early a host comes in the ring's order for the server")
    placement_image: float = _multiplier(0.25, "whether a host reaches storage that has the image")
    placement_volume: float = _multiplier(0.5, "the share of the server's volumes that a host reaches")
    placement_failure: float = _multiplier(1.0, "recent failed builds on a host; subtracted")
    placement_soft_affinity: float = _multiplier(
        2.0, "the share of the group that is on a host; subtracted for soft anti-affinity"
    )
    placement_choice_count: int = setting(
        4,
        "The host is drawn from this many of the best, so that controllers rarely collide.",
        minimum=1,
        maximum=16,
    )
    placement_choice_margin: float = setting(
        0.03,
        "Only hosts whose score is less than this below the best are drawn from.",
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
    project_vlan_count: int = setting(100, "How many VLANs there are for that.", minimum=1, maximum=4094)
    project_vlan_device: str = setting("eth0", "The hosts' interface that carries them.")
    project_protection: str = setting(
        "security-groups",
        "What hosts enforce on networks that are created with port security through the Network API.",
        choices=("security-groups", "anti-spoofing"),
    )
    vxlan_port: int = setting(
        4789, "The UDP port on which libvirt hosts carry overlay networks to each other.", minimum=1, maximum=65535
    )
    lease_port: int = setting(
        4788,
        "The UDP port on which libvirt hosts agree who runs each router and load balancer.",
        minimum=1,
        maximum=65535,
    )
    project_images_gib: int = setting(
        100, "What the images of one project may take before its uploads are refused. GiB.", minimum=0, maximum=1 << 20
    )
    image_import_allow: tuple[str, ...] = setting(
        (),
        "URL prefixes from which projects may import images, such as https://cloud.debian.org/images/, and the networks "
        "that are not public but that their hosts may be in. Empty: imports from URLs are refused.",
        check=_check_allow_list,
    )
    router_image: str = setting(
        "",
        "The public image, or else the pools' template, for router VMs that name none. Empty: the Network API creates none.",
    )
    router_flavor: str = setting("small", "The flavor of those routers.")
    dns_domain: str = setting(
        "cloud.internal",
        "The DNS domain of servers' names on libvirt hosts' subnets with DHCP.",
        check=_check_domain,
    )
    dns_forwarders: tuple[str, ...] = setting(
        (),
        "Addresses of up to 3 DNS servers that libvirt hosts ask for guests' other names. Empty: those in each host's "
        "/etc/resolv.conf.",
        check=_check_forwarders,
    )
    metadata_address: str = setting(
        "169.254.169.254",
        'The IPv4 address at which guests on those subnets reach the metadata service. "": there is none.',
        check=_check_metadata_address,
    )
    topology_file: Path | None = setting(
        None,
        "The ring's topology file, in which this controller enters hosts and SRs. Empty on all controllers but one.",
    )
    simulator: str = setting(
        "", "URL of `ringstead xensim` whose pools are added at the first start, one a zone. Empty: none."
    )
    default_ssh_key_file: Path | None = setting(
        None, "Public SSH keys that every new server from an image gets, besides those that it is created with."
    )
    hosts_file: Path | None = setting(
        None,
        'The list of compute hosts: a table [hosts] with lines NAME = "IP:PORT". It is read again when it changes, and its '
        "hosts become the pool `hosts`. `ringstead up` and `ringstead node` write it.",
    )
    api_file: Path = setting(
        Path("api.toml"), "Settings of the service `api`. If the file is there, this process runs that service too."
    )


@dataclass(frozen=True, kw_only=True)
class ApiConfig(ServiceConfig):
    """The web console and the OpenStack and EC2 APIs. A controller runs it; alone, it offers users and buckets."""

    service: ClassVar[str] = "api"

    listen: str = setting("127.0.0.1", "The address to serve at. 0.0.0.0 or :: for all.")
    port: int = setting(8081, "The port to serve at.", minimum=1, maximum=65535)
    public_url: str = setting(
        "",
        "Where clients reach it, such as https://cloud.example.com. Empty: the scheme and host of each request.",
        check=check_public_url,
    )
    region: str = setting("one", "The region in OpenStack's catalog.")
    enable_instance_password: bool = setting(
        False,
        "As in Nova: Compute makes up a password for a server that is created, rebuilt or rescued without adminPass, "
        "and its answers have the password.",
    )
    proxy_file: Path = setting(
        Path("proxy-1.toml"),
        "Settings of a proxy of this machine. They say where S3 is, and its master keys, trusted_proxies and "
        "plain_http_networks hold here too.",
    )
    tls_certificate_file: Path | None = setting(
        None, 'A PEM file with the certificate for HTTPS. Read again on SIGHUP. "": that of the proxy, if it has one.'
    )
    tls_key_file: Path | None = setting(None, 'The PEM file with its private key. "": it is in tls_certificate_file.')
    devices_dir: Path = setting(Path("devices"), "Where this machine's devices are.")
    writer: int = setting(
        API_WRITER,
        "This process's number in the cluster, where it runs alone. Two processes that write must never share one.",
        minimum=1,
        maximum=COMMAND_WRITER_FIRST - 1,
    )
    ldap_url: str = setting("", 'An LDAP server whose users can log in, such as ldaps://ldap.example.com. "": none.')
    ldap_start_tls: bool = setting(True, "Require StartTLS with an ldap:// URL. Without it passwords travel in clear.")
    ldap_ca_file: Path | None = setting(None, """A PEM file with the server's CA. "": the system's CAs.""")
    ldap_bind_dn: str = setting("", 'The account that searches for users and groups. "": anonymous.')
    ldap_bind_password_file: Path | None = setting(None, "A file with that account's password.")
    ldap_user_base: str = setting("", "Where users are, such as ou=people,dc=example,dc=com.")
    ldap_user_filter: str = setting("(objectClass=person)", "Which entries there are users who may log in.")
    ldap_name_attribute: str = setting("uid", "The attribute with the login name.")
    ldap_group_base: str = setting("", 'Where groups are. "": groups are not read.')


def check_agent_address(address: str) -> None:
    """Raises ValueError for what is no IP:PORT."""
    found = re.fullmatch(r"[\w.:\[\]-]+:([0-9]{1,5})", address)
    if address and not (found and 1 <= int(found[1]) <= 65535):
        raise ValueError(f"{address!r} is no address; write it like 192.0.2.11:6300")


def check_bridges(names: tuple[str, ...]) -> None:
    """Raises ValueError for a name that Linux would refuse."""
    for name in names:
        if name != USER_NETWORK and not re.fullmatch(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,14}", name):
            raise ValueError(f"{name!r} is no name of a bridge; write it like br0")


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
    data_dir: Path = setting(
        Path("compute"), "Where the records of servers and the local disks are. QEMU's user must be able to reach it."
    )
    region: int = setting(1, "The host's region.", minimum=0)
    zone: int = setting(1, "The host's zone.", minimum=0)
    libvirt_uri: str = setting("", "Empty: xen:///system on a Xen host, otherwise qemu:///system.")
    hypervisor: str = setting(
        "auto", "What runs guests. auto: the best that works.", choices=("auto", "kvm", "xen", "emulation")
    )
    cpu_model: str = setting(
        "", "The CPU that guests see, by libvirt's name. Empty: the host's own, or a fixed one under emulation."
    )
    bridges: tuple[str, ...] = setting(
        (),
        f"The bridges that servers may be on. `{USER_NETWORK}` needs no root: each guest gets a network of its own, and "
        "its SSH port is forwarded from the host's loopback.",
        check=check_bridges,
    )
    network_socket: Path | None = setting(
        None, f"Where the host's network agent listens; on a node, {NETWORK_SOCKET}. Empty: no project networks."
    )
    user_mode_outbound: bool = setting(
        False, f"Let guests on `{USER_NETWORK}` connect to all that the host reaches, its loopback included."
    )
    leases_file: Path | None = setting(None, "The leases of a dnsmasq on the bridges, to show guests' addresses.")
    boot_file: Path | None = setting(
        None, "For a libvirt that is started by hand: new content in this file counts as a new boot of the host."
    )
    memory_mib: int = setting(0, "The memory that this host counts as its own. 0: all. MiB.", minimum=0)
    reserved_memory_mib: int = setting(
        1024, "Memory that is kept from guests, for the system and the object store. MiB.", minimum=0
    )

    @property
    def address(self) -> str:
        """Where the agent listens: `IP:PORT` or `unix:PATH`."""
        return self.listen or f"unix:{self.socket_dir / self.title}.sock"
