"""The settings of each service: one frozen class a service, every field with its default and its reason.

Problem: a configuration sample of a thousand lines is read by nobody, drifts from the code, and a misspelt key in it is
silently ignored.

Idea: the class is the sample. Every field carries its sentence and its limits, `ringstead config show` prints them as a
TOML file that is valid as it stands, and loading checks name, type and range of every key. Every default is good
enough to start with, so a working file may be three lines.

Paths in a file are relative to that file's folder, so that a data directory can be moved as a whole.

Rejected: environment variables beside the file (two places to look), includes and inheritance between files.
"""

# ruff: noqa: RUF009 (`setting` makes dataclass fields, which is what the rule wants)

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import ClassVar, TypeVar

from proxy.networks import PRIVATE_NETWORKS, THIS_MACHINE, parse_networks
from ringstead.errors import ConfigError

T = TypeVar("T")

_PUBLIC_URL = re.compile(r"https?://(?:[A-Za-z0-9._~-]+|\[[0-9A-Fa-f:.]+\])(?::[0-9]{1,5})?/?")

USER_NETWORK = "user-mode-network"
"""Stands for QEMU's own network among a host's bridges. It is too long to be the name of a real one."""
LOG_LEVELS = ("debug", "info", "warning", "error")
PROXY_WRITER_FIRST = 1
PROXY_WRITER_LAST = 999
BACKGROUND_WRITER_FIRST = 1000
"""Daemons: 1000..3583."""
API_WRITER = 3400
CONTROLLER_WRITER = 3500
COMMAND_WRITER_FIRST = 3584
COMMAND_WRITER_LAST = 4095
"""Short-lived command lines draw theirs at random from here; no service may be given one of these."""


def setting(
    default: T,
    text: str,
    *,
    minimum: float | None = None,
    maximum: float | None = None,
    choices: tuple[str, ...] = (),
    check: Callable[[T], object] | None = None,
) -> T:
    """A field with its explanation and limits (checked when a file is loaded). `check` raises ValueError."""
    metadata = {"text": text, "minimum": minimum, "maximum": maximum, "choices": choices, "check": check}
    return field(default=default, metadata=metadata)


def check_issuers(urls: tuple[str, ...]) -> None:
    """Raises ValueError for what is no issuer's URL."""
    for url in urls:
        if not re.fullmatch(r"https?://[\w.:\[\]-]+(/[^\s?#]*)?", url):
            raise ValueError(f"{url!r} is no issuer; write it like https://login.example.com/realms/main")


def check_collector(url: str) -> None:
    """Raises ValueError for what is no URL of a collector."""
    if url and not re.fullmatch(r"https?://[\w.:\[\]-]+(/[^\s?#]*)?", url):
        raise ValueError("write the collector's address like http://127.0.0.1:4318, without a password or query")


def check_public_url(url: str) -> None:
    """Raises ValueError for what is no scheme and host."""
    if url and not _PUBLIC_URL.fullmatch(url):
        raise ValueError(f"{url!r} is no address; write it like https://store.example.com, without a path")


@dataclass(frozen=True, kw_only=True)
class ServiceConfig:
    """What every service needs to know."""

    service: ClassVar[str] = ""

    name: str = setting("", "The name of this process in logs and `ringstead status`. Empty: the name of the service.")
    ring_file: Path = setting(
        Path("cluster.ring"), "The ring. Newer ones are stored beside it, so the folder must be writable."
    )
    cluster_key_file: Path = setting(
        Path("cluster.key"),
        "The secret that all nodes share and prove to each other; at least 32 bytes, readable by its owner only.",
    )
    node: str = setting("127.0.0.1", "This machine's address, as the ring names it.")
    socket_dir: Path = setting(
        Path("run"), "Folder of the Unix sockets by which services of one machine reach each other."
    )
    log_file: Path | None = setting(None, "Where logs go, as JSON lines. Empty: to standard error.")
    log_level: str = setting("info", "The lowest level that is logged.", choices=LOG_LEVELS)
    log_file_bytes_max: int = setting(
        16 * 1024**2,
        "A log file that grows beyond this is renamed to FILE.1, which is overwritten. Bytes.",
        minimum=64 * 1024,
    )

    @property
    def title(self) -> str:
        """The name that this process goes by."""
        return self.name or self.service


@dataclass(frozen=True, kw_only=True)
class StorageConfig(ServiceConfig):
    """A process that owns devices and serves them to proxies and replicators."""

    service: ClassVar[str] = "storage"

    devices_dir: Path = setting(Path("devices"), "The folder in which each device has its folder (or mount point).")
    devices: tuple[str, ...] = setting(
        (), "Names of the devices to serve, as the ring has them. Empty: all that the ring has for this node."
    )
    listen: str = setting("", "IP:PORT to serve the devices at. Empty: the addresses that the ring names for them.")
    create_devices: bool = setting(
        True,
        "Make a device where its folder is empty or missing. False: refuse, so that a disk that is not mounted is not "
        "taken for an empty one.",
    )
    inline_bytes_max: int = setting(
        512 * 1024,
        "Objects up to this size live in the log; longer ones get a file each. Bytes.",
        minimum=0,
        maximum=4 * 1024**2,
    )
    direct_writes: bool = setting(
        True,
        "Write large objects past the page cache (O_DIRECT). False: uploads cost more processor time, but "
        "the first read comes from memory.",
    )
    free_bytes_min: int = setting(
        512 * 1024**2,
        "With less free space than this on its file system a device takes no more data. Bytes.",
        minimum=16 * 1024**2,
    )
    free_bytes_min_delete: int = setting(
        256 * 1024**2,
        "With less free space than this it takes no deletions either: the rest is for compaction. Bytes.",
        minimum=8 * 1024**2,
    )


def _master_key_file() -> Path | None:
    """The setting is the same for all that write objects into buckets."""
    return setting(
        None,
        "The master keys of encrypted objects, readable by its owner only. Empty: master.keys beside the cluster key, "
        "and until that exists a key derived from the cluster key.",
    )


def _lifecycle_day() -> float:
    """The setting is the same for whoever deletes by lifecycle rules, and whoever tells clients when that will be."""
    return setting(
        86400.0,
        "How long a day of lifecycle rules lasts, from one `midnight` to the next. Shorten it for tests only, and alike for "
        "all proxies and daemons. Seconds.",
        minimum=1.0,
        maximum=86400.0,
    )


@dataclass(frozen=True, kw_only=True)
class ProxyConfig(ServiceConfig):
    """One HTTP worker. Several share a port: a file each, that differ in `name` and `writer`."""

    service: ClassVar[str] = "proxy"

    listen: str = setting("127.0.0.1", "The address to serve HTTP at. 0.0.0.0 or :: for all.")
    port: int = setting(8080, "The port to serve HTTP at.", minimum=1, maximum=65535)
    writer: int = setting(
        PROXY_WRITER_FIRST,
        "This process's number in the cluster. Two processes that write must never share one.",
        minimum=PROXY_WRITER_FIRST,
        maximum=COMMAND_WRITER_FIRST - 1,
    )
    devices_dir: Path = setting(
        Path("devices"), "Where this machine's devices are. The proxy reads them directly, and others over the network."
    )
    s3_region: str = setting("us-east-1", "The region that S3 signatures must name.")
    public_url: str = setting(
        "",
        "Where clients reach the cluster, such as https://store.example.com. Swift's X-Storage-Url names it. "
        "Empty: the scheme and host of each client's request.",
        check=check_public_url,
    )
    trusted_proxies: tuple[str, ...] = setting(
        THIS_MACHINE,
        "Addresses and networks of reverse proxies. X-Forwarded-Proto, -Host and -For count only from these.",
        check=parse_networks,
    )
    metrics_networks: tuple[str, ...] = setting(
        PRIVATE_NETWORKS,
        "Addresses and networks that may read /metrics. Behind a reverse proxy the client's own address counts.",
        check=parse_networks,
    )
    server_metrics_networks: tuple[str, ...] = setting(
        THIS_MACHINE,
        "Those of metrics_networks that also get the series of servers, which name all projects. Add your Prometheus.",
        check=parse_networks,
    )
    s3_domains: tuple[str, ...] = setting(
        ("localhost",),
        'Domains under which buckets are host names: "s3.example.com" makes BUCKET.s3.example.com work.',
    )
    website_domains: tuple[str, ...] = setting(
        ("s3-website.localhost",),
        'Domains of websites: with "example.org", BUCKET.example.org shows that bucket, and example.org the bucket '
        "`example.org`. The APIs need a host name outside of these.",
    )
    bucket_log_interval_s: float = setting(
        60.0, "How often buckets' access logs are stored. Seconds.", minimum=0.1, maximum=3600.0
    )
    tls_certificate_file: Path | None = setting(
        None,
        "A PEM file with the certificate for HTTPS and those of its issuers. With it, `port` takes HTTPS from everybody, "
        'and plain HTTP from plain_http_networks. Read again on SIGHUP. "": no HTTPS.',
    )
    tls_key_file: Path | None = setting(
        None,
        'The PEM file with the certificate\'s private key, without a passphrase. "": it is in tls_certificate_file.',
    )
    plain_http_networks: tuple[str, ...] = setting(
        THIS_MACHINE,
        "Addresses and networks that may use plain HTTP where there is a certificate; others must use HTTPS. Without a "
        "certificate all may.",
        check=parse_networks,
    )
    customer_key_http_networks: tuple[str, ...] = setting(
        THIS_MACHINE,
        "Addresses and networks that may send their own encryption keys (SSE-C) over plain HTTP; others must use HTTPS.",
        check=parse_networks,
    )
    oidc_issuers: tuple[str, ...] = setting(
        (),
        "URLs of the OpenID Connect issuers that projects may register. The proxy fetches signing keys from their hosts "
        "and no others.",
        check=check_issuers,
    )
    oidc_ca_file: Path | None = setting(
        None, 'A PEM file with the authorities that sign the certificates of oidc_issuers. "": those of the system.'
    )
    connections_max: int = setting(
        8192,
        "HTTP connections at a time. Beyond that, the longest idle one is closed for a new one. Fewer if the "
        "system's hard limit of open files is low.",
        minimum=1,
    )
    idle_timeout_s: float = setting(
        60.0, "A connection that is silent for this long is closed. Seconds.", minimum=1.0, maximum=3600.0
    )
    download_pause_s: float = setting(
        600.0,
        "How long a client may stop reading in the middle of a download, as a restore does while its database is "
        "busy. Seconds.",
        minimum=1.0,
        maximum=86400.0,
    )
    lifecycle_day_s: float = _lifecycle_day()
    master_key_file: Path | None = _master_key_file()
    access_log: bool = setting(False, "Log every request. Rejected ones are always logged.")
    tracing_endpoint: str = setting(
        "",
        "An OpenTelemetry collector that takes OTLP over HTTP, such as http://127.0.0.1:4318. Empty: no tracing.",
        check=check_collector,
    )
    tracing_ratio: float = setting(
        0.01, "The share of requests that are traced, of those without a `traceparent`.", minimum=0.0, maximum=1.0
    )


@dataclass(frozen=True, kw_only=True)
class DaemonsConfig(ServiceConfig):
    """The background work of one node: replicator, auditor, updater and the others, in one process."""

    service: ClassVar[str] = "daemons"

    writer: int = setting(
        BACKGROUND_WRITER_FIRST,
        "This process's number in the cluster. Two processes that write must never share one.",
        minimum=1,
        maximum=COMMAND_WRITER_FIRST - 1,
    )
    devices_dir: Path = setting(Path("devices"), "Where this machine's devices are.")
    state_file: Path = setting(
        Path("daemons.json"),
        "Where pauses and rates of `ringstead daemon` are kept. They override the rates here.",
    )
    metrics_listen: str = setting(
        "",
        "IP:PORT to show this node's metrics at, for a machine without a proxy. Empty: its proxies show them at /metrics.",
    )
    server_metrics_networks: tuple[str, ...] = setting(
        THIS_MACHINE, "Addresses and networks that get the series of servers at metrics_listen.", check=parse_networks
    )
    replicator_interval_s: float = setting(
        10.0, "How often all replicas are compared. Seconds.", minimum=0.1, maximum=86400.0
    )
    replicator_bytes_per_s: float = setting(
        256.0 * 1024**2, "What replication copies to all devices together. Bytes a second.", minimum=1.0
    )
    replicator_device_bytes_per_s: float = setting(
        128.0 * 1024**2, "What replication copies to one device. Bytes a second.", minimum=1.0
    )
    replicator_move_s: float = setting(
        30.0,
        "How long the old ring stays in force after every node has the new one, so that all processes follow. Less than 10 "
        "counts as 10; less than 20 is safe only while all clocks agree. Seconds.",
        minimum=0.0,
        maximum=86400.0,
    )
    auditor_interval_s: float = setting(7 * 86400.0, "How often everything on a device is read. Seconds.", minimum=1.0)
    auditor_bytes_per_s: float = setting(
        32.0 * 1024**2, "What the auditor reads from all devices of this node together. Bytes a second.", minimum=1.0
    )
    auditor_entries_per_s: float = setting(
        2_000.0, "How many objects and rows the auditor looks at in a second, over all devices.", minimum=0.1
    )
    updater_interval_s: float = setting(
        1.0,
        "How often the containers of each device are compared with their accounts. Seconds.",
        minimum=0.05,
        maximum=3600.0,
    )
    updater_containers_per_s: float = setting(
        10_000.0, "How many containers the updater compares in a second, over all devices.", minimum=1.0
    )
    updater_updates_per_s: float = setting(
        1_000.0, "How many account rows the updater writes in a second.", minimum=0.1
    )
    reclaimer_interval_s: float = setting(3600.0, "How often old tombstones are looked for. Seconds.", minimum=1.0)
    reclaimer_age_s: float = setting(
        14 * 86400.0,
        "How old a tombstone must be before it is removed, once every device has confirmed it. Keep it above "
        "`auditor_interval_s`, so that an audit has compared it with the listing. Seconds.",
        minimum=0.0,
    )
    reclaimer_entries_per_s: float = setting(
        5_000.0, "How many entries and rows the reclaimer looks at in a second.", minimum=0.1
    )
    expirer_interval_s: float = setting(
        5.0,
        "How often expired objects are looked for. Seconds.",
        minimum=0.1,
        maximum=3600.0,
    )
    expirer_objects_per_s: float = setting(200.0, "How many expired objects are deleted in a second.", minimum=0.1)
    lifecycle_interval_s: float = setting(
        10.0,
        "How often new lifecycle rules and inventories are looked for. Seconds.",
        minimum=0.1,
        maximum=3600.0,
    )
    lifecycle_objects_per_s: float = setting(
        200.0, "How many objects lifecycle rules delete in a second, for each node.", minimum=0.1
    )
    lifecycle_rows_per_s: float = setting(
        20_000.0, "How many names are read in a second from the listings of buckets with lifecycle rules.", minimum=1.0
    )
    lifecycle_day_s: float = _lifecycle_day()
    master_key_file: Path | None = _master_key_file()
    notifier_interval_s: float = setting(
        0.5, "How often the queues of notification targets are looked at. Seconds.", minimum=0.05, maximum=60.0
    )
    notifier_events_per_s: float = setting(1_000.0, "How many events a node sends in a second.", minimum=0.1)
    inventory_rows_per_s: float = setting(5_000.0, "How many objects inventory reports list in a second.", minimum=1.0)
    aborter_age_s: float = setting(
        7 * 86400.0,
        "How long a multipart upload may go without a new part before it is aborted. Seconds.",
        minimum=1.0,
    )
    aborter_interval_s: float = setting(
        10.0,
        "How often unfinished uploads are counted for the accounts' totals. Seconds.",
        minimum=0.1,
        maximum=3600.0,
    )
    aborter_uploads_per_s: float = setting(200.0, "How many unfinished uploads are looked at in a second.", minimum=0.1)
    reaper_delay_s: float = setting(
        86400.0,
        "How long after an account's deletion its content is removed. Seconds.",
        minimum=10.0,
    )
    reaper_interval_s: float = setting(30.0, "How often deleted accounts are looked for. Seconds.", minimum=0.1)
    reaper_objects_per_s: float = setting(
        100.0, "How many objects of deleted accounts are removed in a second.", minimum=0.1
    )


def _multiplier(default: float, value: str) -> float:
    """The setting of a weigher of placement; `scheduler.placement.settings` says what each is."""
    return setting(default, f"Choice of hosts: weight of {value}.", minimum=-1_000_000.0, maximum=1_000_000.0)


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
    project_images_gib: int = setting(
        100, "What the images of one project may take before its uploads are refused. GiB.", minimum=0, maximum=1 << 20
    )
    router_image: str = setting(
        "",
        "The public image, or else the pools' template, for routers that name none. Empty: the Network API creates none.",
    )
    router_flavor: str = setting("small", "The flavor of those routers.")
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


CONFIG_CLASSES: dict[str, type[ServiceConfig]] = {
    config_class.service: config_class
    for config_class in (ApiConfig, ComputeConfig, ControllerConfig, DaemonsConfig, ProxyConfig, StorageConfig)
}


def config_class_of(service: str) -> type[ServiceConfig]:
    """The class that holds a service's settings."""
    try:
        return CONFIG_CLASSES[service]
    except KeyError:
        raise ConfigError(f"there is no service {service!r}; there are {', '.join(sorted(CONFIG_CLASSES))}") from None
