"""The settings of the object store's services: storage, proxy and daemons."""

# ruff: noqa: RUF009 (`setting` makes dataclass fields, which is what the rule wants)

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any, ClassVar, Final

from proxy.networks import PRIVATE_NETWORKS, THIS_MACHINE, parse_networks
from ringstead.settings.common_config import (
    BACKGROUND_WRITER_FIRST,
    COMMAND_WRITER_FIRST,
    PROXY_WRITER_FIRST,
    ServiceConfig,
    check_public_url,
    setting,
)


def check_issuers(urls: tuple[str, ...]) -> None:
    """Refuse what is no issuer's URL. Raises ValueError."""
    for url in urls:
        if not re.fullmatch(r"https?://[\w.:\[\]-]+(/[^\s?#]*)?", url):
            raise ValueError(f"{url!r} is not an issuer; write it like https://login.example.com/realms/main")


def check_collector(url: str) -> None:
    """Refuse what is no URL of a collector. Raises ValueError."""
    if url and not re.fullmatch(r"https?://[\w.:\[\]-]+(/[^\s?#]*)?", url):
        raise ValueError("write the collector's address like http://127.0.0.1:4318, without a password or query")


@dataclass(frozen=True, kw_only=True)
class StorageConfig(ServiceConfig):
    """A process that owns devices and serves them to proxies and replicators."""

    service: ClassVar[str] = "storage"

    devices_dir: Path = setting(Path("devices"), "The folder that contains a folder or mount point for each device.")
    devices: tuple[str, ...] = setting(
        (), "The devices to serve, by their names in the ring. Empty: all devices of this node."
    )
    listen: str = setting("", "The IP:PORT to listen on. Empty: the devices' addresses in the ring.")
    create_devices: bool = setting(
        True,
        "Create a device if its folder is empty or missing. False: refuse, so that an unmounted disk is not mistaken "
        "for an empty one; `ringstead device replace` then takes a new disk. New clusters set it to false.",
    )
    inline_bytes_max: int = setting(
        512 * 1024,
        "Objects up to this size are stored in the log; each larger one gets its own file. Bytes.",
        minimum=0,
        maximum=4 * 1024**2,
    )
    direct_writes: bool = setting(
        True,
        "Bypass the page cache when writing large objects (O_DIRECT). False: uploads use more CPU, but the first "
        "read comes from memory.",
    )
    free_bytes_min: int = setting(
        512 * 1024**2,
        "A device refuses new data when its file system has less free space than this. Bytes.",
        minimum=16 * 1024**2,
    )
    free_bytes_min_delete: int = setting(
        256 * 1024**2,
        "A device also refuses deletions below this much free space, which is reserved for compaction. Bytes.",
        minimum=8 * 1024**2,
    )


def _master_key_file() -> Path | None:
    """The setting is the same for all that write objects into buckets."""
    return setting(
        None,
        "The file with the master keys of encrypted objects. Only its owner may read it. Empty: master.keys beside "
        "the cluster key. Until that file exists, a key is derived from the cluster key.",
    )


def _lifecycle_day() -> float:
    """The setting is the same for whoever deletes by lifecycle rules, and whoever tells clients when that will be."""
    return setting(
        86400.0,
        "The length of a day in lifecycle rules. Shorten it only for tests, and use the same value on all proxies "
        "and daemons. Seconds.",
        minimum=1.0,
        maximum=86400.0,
    )


@dataclass(frozen=True, kw_only=True)
class ProxyConfig(ServiceConfig):
    """One HTTP worker. Several share a port: a file each, that differ in `name` and `writer`."""

    service: ClassVar[str] = "proxy"

    listen: str = setting("127.0.0.1", "The address to listen on for HTTP. 0.0.0.0 or :: means all addresses.")
    port: int = setting(8080, "The port to listen on for HTTP.", minimum=1, maximum=65535)
    writer: int = setting(
        PROXY_WRITER_FIRST,
        "The writer ID of this process. It must be unique in the cluster.",
        minimum=PROXY_WRITER_FIRST,
        maximum=COMMAND_WRITER_FIRST - 1,
    )
    devices_dir: Path = setting(
        Path("devices"),
        "The folder of this machine's devices. The proxy reads these directly, and all others over the network.",
    )
    s3_region: str = setting("us-east-1", "The region that S3 signatures must name.")
    public_url: str = setting(
        "",
        "The public URL of the object store, such as https://store.example.com. It is used in Swift's X-Storage-Url. "
        "Empty: the scheme and host of each request.",
        check=check_public_url,
    )
    allow_open_expired: bool = setting(
        False,
        "Let Swift clients read and rescue expired objects with X-Open-Expired until they are deleted. "
        "The daemons' expirer_delay_s says how long that is.",
    )
    trusted_proxies: tuple[str, ...] = setting(
        THIS_MACHINE,
        "Addresses and networks of reverse proxies. X-Forwarded-Proto, -Host and -For are trusted only from these.",
        check=parse_networks,
    )
    metrics_networks: tuple[str, ...] = setting(
        PRIVATE_NETWORKS,
        "Addresses and networks that may read /metrics. Behind a reverse proxy the client's own address counts.",
        check=parse_networks,
    )
    server_metrics_networks: tuple[str, ...] = setting(
        THIS_MACHINE,
        "Addresses and networks within metrics_networks that also get the metrics of servers and replication links. "
        "These metrics name all projects. Add your Prometheus server.",
        check=parse_networks,
    )
    s3_domains: tuple[str, ...] = setting(
        ("localhost",),
        'Domains for virtual-hosted buckets: "s3.example.com" makes BUCKET.s3.example.com work.',
    )
    website_domains: tuple[str, ...] = setting(
        ("s3-website.localhost",),
        'Domains of websites: with "example.org", BUCKET.example.org shows that bucket, and example.org the bucket '
        "`example.org`. The APIs need a host name outside of these.",
    )
    swift_domains: tuple[str, ...] = setting(
        (),
        'Domains under which Swift\'s accounts and containers are host names: "example.com" makes '
        "CONTAINER.auth-PROJECT.example.com work.",
    )
    swift_quoted_etags: bool = setting(
        False, "Put ETags in quotes in the Swift API. A container or account can override this."
    )
    cross_domain_policy: str = setting(
        "",
        'The elements of /crossdomain.xml, such as `<allow-access-from domain="*.example.com" />`. Empty: the page '
        "is not served.",
    )
    bucket_log_interval_s: float = setting(
        60.0, "How often buckets' access logs are stored. Seconds.", minimum=0.1, maximum=3600.0
    )
    tls_certificate_file: Path | None = setting(
        None,
        "A PEM file with the certificate chain for HTTPS. `port` then accepts HTTPS from all clients, and plain HTTP "
        "from plain_http_networks. Reloaded on SIGHUP. Empty: no HTTPS.",
    )
    tls_key_file: Path | None = setting(
        None,
        "A PEM file with the certificate's private key, without a passphrase. Empty: the key is in "
        "tls_certificate_file.",
    )
    plain_http_networks: tuple[str, ...] = setting(
        THIS_MACHINE,
        "Addresses and networks that may still use plain HTTP when a certificate is set. Without a certificate, all "
        "clients may.",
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
    oidc_ca_file: Path | None = setting(None, "A PEM file with the CAs of oidc_issuers. Empty: the system's CAs.")
    connections_max: int = setting(
        8192,
        "The maximum number of HTTP connections. At the limit, a new connection replaces the one that has been idle "
        "longest. A low hard limit on open files reduces this number.",
        minimum=1,
    )
    idle_timeout_s: float = setting(
        60.0, "A connection that is idle for this long is closed. Seconds.", minimum=1.0, maximum=3600.0
    )
    download_pause_s: float = setting(
        600.0,
        "How long a client may stop reading in the middle of a download, as a restore does while its database is "
        "busy. Seconds.",
        minimum=1.0,
        maximum=86400.0,
    )
    lifecycle_day_s: float = _lifecycle_day()
    lifecycle_archives_small_objects: bool = setting(
        False,
        "New lifecycle rules also move objects below 128 KiB to `GLACIER` and `DEEP_ARCHIVE`, as in Ceph, unless the "
        "client names another minimum size.",
    )
    master_key_file: Path | None = _master_key_file()
    access_log: bool = setting(False, "Log every request. Rejected ones are always logged.")
    tracing_endpoint: str = setting(
        "",
        "An OpenTelemetry collector that takes OTLP over HTTP, such as http://127.0.0.1:4318. Empty: no tracing.",
        check=check_collector,
    )
    tracing_ratio: float = setting(
        0.01,
        "The fraction of requests to trace. It applies to requests without a `traceparent` header.",
        minimum=0.0,
        maximum=1.0,
    )


FULL_SPEED_REPAIR: Final[dict[str, Any]] = {
    "replicator_bytes_per_s": 4.0 * 1024**3,
    "replicator_device_bytes_per_s": 1.0 * 1024**3,
    "rebuilder_bytes_per_s": 4.0 * 1024**3,
    "rebuilder_device_bytes_per_s": 1.0 * 1024**3,
    "rebuilder_work_s_per_s": 1.0,
}
"""What new clusters set in `DaemonsConfig`. Its defaults stay, because the nodes of earlier clusters rely on them."""


@dataclass(frozen=True, kw_only=True)
class DaemonsConfig(ServiceConfig):
    """The background work of one node: replicator, auditor, updater and the others, in one process."""

    service: ClassVar[str] = "daemons"

    writer: int = setting(
        BACKGROUND_WRITER_FIRST,
        "The writer ID of this process. It must be unique in the cluster.",
        minimum=1,
        maximum=COMMAND_WRITER_FIRST - 1,
    )
    devices_dir: Path = setting(Path("devices"), "The folder of this machine's devices.")
    state_file: Path = setting(
        Path("daemons.json"),
        "The file in which `ringstead daemon` saves pauses and rates. Its rates override these settings.",
    )
    metrics_listen: str = setting(
        "",
        "The IP:PORT for this node's metrics, on a machine without a proxy. Empty: the node's proxies serve them at "
        "/metrics.",
    )
    server_metrics_networks: tuple[str, ...] = setting(
        THIS_MACHINE,
        "Addresses and networks that also get the metrics of servers and replication links at metrics_listen.",
        check=parse_networks,
    )
    replicator_interval_s: float = setting(
        10.0, "How often all replicas are compared. Seconds.", minimum=0.1, maximum=86400.0
    )
    replicator_bytes_per_s: float = setting(
        256.0 * 1024**2,
        "The replicator's bandwidth limit for all devices together. Bytes per second. New clusters set 4 GiB.",
        minimum=1.0,
    )
    replicator_device_bytes_per_s: float = setting(
        128.0 * 1024**2,
        "The replicator's bandwidth limit for one device. Bytes per second. New clusters set 1 GiB.",
        minimum=1.0,
    )
    replicator_move_s: float = setting(
        30.0,
        "How long the old ring stays in force after every node has the new one, so that all processes can switch. "
        "Values below 10 count as 10. Values below 20 are safe only while all clocks agree. Seconds.",
        minimum=0.0,
        maximum=86400.0,
    )
    rebuilder_interval_s: float = setting(
        10.0, "How often the fragments of all devices are compared. Seconds.", minimum=0.1, maximum=86400.0
    )
    rebuilder_delay_s: float = setting(
        900.0, "How long a device may be down before its fragments are rebuilt on other devices. Seconds.", minimum=0.0
    )
    rebuilder_critical_delay_s: float = setting(
        60.0,
        "Replaces rebuilder_delay_s for objects that would not survive the loss of another fragment. Seconds.",
        minimum=0.0,
    )
    rebuilder_bytes_per_s: float = setting(
        256.0 * 1024**2,
        "The write limit of a node's rebuilder for all devices together. Bytes per second. New clusters set 4 GiB.",
        minimum=1.0,
    )
    rebuilder_device_bytes_per_s: float = setting(
        128.0 * 1024**2,
        "The write limit of a node's rebuilder for one device. Bytes per second. New clusters set 1 GiB.",
        minimum=1.0,
    )
    rebuilder_work_s_per_s: float = setting(
        0.3,
        "The fraction of time that the rebuilder works at most. New clusters set 1, so that only clients slow it down.",
        minimum=0.01,
        maximum=1.0,
    )
    collector_interval_s: float = setting(
        86400.0, "How often the collector searches for bodies that no object uses. Seconds.", minimum=1.0
    )
    collector_grace_s: float = setting(
        600.0, "How old the fragments of an unfinished upload must be before they are freed. Seconds.", minimum=0.0
    )
    collector_bodies_per_s: float = setting(
        500.0, "How many bodies of deleted or replaced objects a node frees per second.", minimum=0.1
    )
    collector_sweep_bodies_per_s: float = setting(
        200.0, "How many bodies a node checks per second while it looks for unused ones.", minimum=0.1
    )
    auditor_interval_s: float = setting(
        7 * 86400.0, "How often the auditor verifies all data on a device. Seconds.", minimum=1.0
    )
    auditor_bytes_per_s: float = setting(
        32.0 * 1024**2, "The auditor's read limit for all devices of this node together. Bytes per second.", minimum=1.0
    )
    auditor_entries_per_s: float = setting(
        2_000.0, "How many objects and rows the auditor checks per second, on all devices together.", minimum=0.1
    )
    updater_interval_s: float = setting(
        1.0,
        "How often the containers of each device are compared with their accounts. Seconds.",
        minimum=0.05,
        maximum=3600.0,
    )
    updater_containers_per_s: float = setting(
        10_000.0, "How many containers the updater compares per second, over all devices.", minimum=1.0
    )
    updater_updates_per_s: float = setting(1_000.0, "How many account rows the updater writes per second.", minimum=0.1)
    reclaimer_interval_s: float = setting(
        3600.0, "How often the reclaimer checks for old tombstones. Seconds.", minimum=1.0
    )
    reclaimer_age_s: float = setting(
        14 * 86400.0,
        "How old a tombstone must be before it is removed, once every device has confirmed it. Keep it above "
        "`auditor_interval_s`, so that an audit has compared it with the listing. Seconds.",
        minimum=0.0,
    )
    reclaimer_entries_per_s: float = setting(
        5_000.0, "How many entries and rows the reclaimer checks per second.", minimum=0.1
    )
    expirer_interval_s: float = setting(
        5.0,
        "How often the expirer checks for expired objects. Seconds.",
        minimum=0.1,
        maximum=3600.0,
    )
    expirer_objects_per_s: float = setting(200.0, "How many expired objects are deleted per second.", minimum=0.1)
    expirer_delay_s: float = setting(
        0.0,
        "How long expired objects are kept before they are deleted. See the proxy's allow_open_expired. Seconds.",
        minimum=0.0,
        maximum=366 * 86400.0,
    )
    lifecycle_interval_s: float = setting(
        10.0,
        "How often the daemons check for new lifecycle rules and inventories. Seconds.",
        minimum=0.1,
        maximum=3600.0,
    )
    lifecycle_objects_per_s: float = setting(
        200.0, "How many objects lifecycle rules delete per second on each node.", minimum=0.1
    )
    lifecycle_bytes_per_s: float = setting(
        64.0 * 1024 * 1024,
        "How many bytes the transitions of lifecycle rules copy per second on each node.",
        minimum=1024.0,
    )
    lifecycle_rows_per_s: float = setting(
        20_000.0, "How many names are read per second from the listings of buckets with lifecycle rules.", minimum=1.0
    )
    lifecycle_day_s: float = _lifecycle_day()
    master_key_file: Path | None = _master_key_file()
    converter_interval_s: float = setting(
        5.0,
        "How often the converter checks for objects and buckets to convert. Seconds.",
        minimum=0.1,
        maximum=3600.0,
    )
    converter_bytes_per_s: float = setting(
        64.0 * 1024 * 1024, "How many bytes a node converts to another storage policy per second.", minimum=1024.0
    )
    notifier_interval_s: float = setting(
        0.5, "How often the queues of notification targets are polled. Seconds.", minimum=0.05, maximum=60.0
    )
    notifier_events_per_s: float = setting(1_000.0, "How many events a node sends per second.", minimum=0.1)
    mirror_interval_s: float = setting(
        1.0, "How often the queues of replicated buckets are polled. Seconds.", minimum=0.05, maximum=60.0
    )
    mirror_comparison_interval_s: float = setting(
        86_400.0, "How often a replicated bucket is compared with its target. Seconds.", minimum=1.0
    )
    mirror_keys_per_s: float = setting(
        5_000.0, "How many keys a node replicates to other sites, or compares, per second.", minimum=0.1
    )
    mirror_transfers: int = setting(
        64, "The number of concurrent transfers to one replication target.", minimum=1, maximum=256
    )
    inventory_rows_per_s: float = setting(5_000.0, "How many objects inventory reports list per second.", minimum=1.0)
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
    aborter_uploads_per_s: float = setting(200.0, "How many unfinished uploads are checked per second.", minimum=0.1)
    reaper_delay_s: float = setting(
        86400.0,
        "How long after an account's deletion its content is removed. Seconds.",
        minimum=10.0,
    )
    reaper_interval_s: float = setting(30.0, "How often the reaper checks for deleted accounts. Seconds.", minimum=0.1)
    reaper_objects_per_s: float = setting(
        100.0, "How many objects of deleted accounts are removed per second.", minimum=0.1
    )
