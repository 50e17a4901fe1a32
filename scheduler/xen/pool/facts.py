"""From XenAPI's records to the facts of the interface. Pure.

Records come from other people's machines, so each field is taken with care: a number is digits in a string or a
number, a reference that points nowhere is left out, and a record without a uuid is no object. What the placement
should not know is left out here: control domains, templates, SRs that hold no disks (ISO libraries, removable media).
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from ipaddress import ip_address

from scheduler.drivers.hypervisor import (
    AttachedDisk,
    DiskFacts,
    HostFacts,
    HypervisorError,
    NetworkFacts,
    PoolInventory,
    PowerState,
    SrFacts,
    VmFacts,
)
from scheduler.formats.xapi_records import WHOLE, entry
from scheduler.formats.xapi_records import is_hvm as is_hvm
from scheduler.formats.xapi_records import mapping as mapping
from scheduler.formats.xapi_records import number as number
from scheduler.formats.xapi_records import refs as refs
from scheduler.formats.xapi_records import text as text
from scheduler.xen.api.errors import CertificateRefused
from scheduler.xen.pool import tags
from scheduler.xen.pool.cache import PoolCache
from scheduler.xen.pool.fact_cache import FactCache, vm_sources
from scheduler.xen.pool.ownership import Claim, Owned
from scheduler.xen.pool.tags import Record

NULL = "OpaqueRef:NULL"
NETWORK_TAG = "ringstead-network"
"""On a network that Ringstead created: the cluster's id and the network's."""
NO_CLAIM = Claim("", "", False)
DISKLESS_SR_TYPES = frozenset({"iso", "udev"})
_POWER = {
    "Halted": PowerState.HALTED,
    "Running": PowerState.RUNNING,
    "Paused": PowerState.PAUSED,
    "Suspended": PowerState.SUSPENDED,
}


def uuid_of(cache: PoolCache, name: str, ref: str) -> str:
    """The uuid of a reference; empty if that is null or points nowhere."""
    return text(cache.record(name, ref), "uuid")


def pool_uuid(cache: PoolCache) -> str:
    return text(next(iter(cache.table("pool").values()), {}), "uuid")


def is_arriving(cache: PoolCache, vm: Record) -> bool:
    """Whether a VM is on its way from another pool, and so not yet what its tags say. See `arrivals`."""
    written = entry(vm, "other_config", tags.MIGRATION_STATE)
    return bool(written) and written.partition(" ")[0] != pool_uuid(cache)


def is_server(vm: Record) -> bool:
    """Whether a VM record is a VM that takes up room: no template, no control domain, no snapshot."""
    return not vm.get("is_a_template") and not vm.get("is_control_domain") and not tags.is_snapshot(vm)


def is_template(vm: Record, cluster: str) -> bool:
    """Whether it is a template that a server can be made from: not a clone of one that is becoming a server."""
    return vm.get("is_a_template") is True and not tags.is_snapshot(vm) and not tags.server_of(vm, cluster)


def is_reported(vm: Record, cluster: str) -> bool:
    """Whether a VM record is in the inventory: servers, whole or begun, of ours and of others; of snapshots only
    ours."""
    if tags.is_snapshot(vm):
        return bool(tags.snapshot_of_server(vm, cluster))
    return is_server(vm) or bool(tags.server_of(vm, cluster))


def attached_hosts(cache: PoolCache, sr: Record) -> list[str]:
    """Return the references of the hosts that have an SR plugged."""
    pbds = (cache.record("PBD", ref) for ref in refs(sr, "PBDs"))
    return [text(pbd, "host") for pbd in pbds if pbd is not None and pbd.get("currently_attached") is True]


def vbds_of(cache: PoolCache, vm: Record) -> Iterator[tuple[str, Record]]:
    """The disk VBDs of a VM that hold a VDI, in order of their device numbers."""
    found = [(ref, vbd) for ref in refs(vm, "VBDs") if (vbd := cache.record("VBD", ref)) is not None]
    found.sort(key=lambda item: number(item[1], "userdevice"))
    for ref, vbd in found:
        if text(vbd, "type") == "Disk" and text(vbd, "VDI") not in ("", NULL):
            yield ref, vbd


def is_unplugged(vbd: Record) -> bool:
    """Whether a VBD is neither plugged nor being plugged. All VBDs of a halted VM are unplugged."""
    return vbd.get("currently_attached") is False and not vbd.get("current_operations")


def is_left_over(cache: PoolCache, vbd: Record) -> bool:
    """Whether a VBD is what an interrupted transfer leaves in a control domain. Nothing plugs it again."""
    return is_unplugged(vbd) and (cache.record("VM", text(vbd, "VM")) or {}).get("is_control_domain") is True


def control_domain_bytes(cache: PoolCache, host: str) -> int:
    """The memory of a host's control domain. `host.memory_overhead` is without it (squeezed, `memory_server.ml`)."""
    domains = (
        vm
        for vm in cache.table("VM").values()
        if vm.get("is_control_domain") is True and text(vm, "resident_on") == host
    )
    return sum(
        (number(vm, "memory_target") or number(vm, "memory_dynamic_max")) + number(vm, "memory_overhead")
        for vm in domains
    )


def promised_bytes(cache: PoolCache) -> Counter[str]:
    """Return, by host reference, what `host.compute_free_memory` subtracts for the VMs on the host or on their way to it."""
    promised: Counter[str] = Counter()
    for vm in cache.table("VM").values():
        for host in {text(vm, "resident_on"), text(vm, "scheduled_to_be_resident_on")} - {"", NULL}:
            promised[host] += number(vm, "memory_dynamic_min") + number(vm, "memory_overhead")
    return promised


def host_facts(
    cache: PoolCache, ref: str, host: Record, *, free_bytes: int, live: bool, problem: HypervisorError | None = None
) -> HostFacts:
    """One host; `problem` is why it fails its probes."""
    metrics = cache.record("host_metrics", text(host, "metrics"))
    cpu = mapping(host, "cpu_info").get("cpu_count", "0")
    masters = {text(pool, "master") for pool in cache.table("pool").values()}
    return HostFacts(
        uuid=text(host, "uuid"),
        name=text(host, "name_label"),
        address=text(host, "address"),
        memory_total_bytes=number(metrics, "memory_total"),
        memory_free_bytes=free_bytes,
        memory_overhead_bytes=number(host, "memory_overhead") + control_domain_bytes(cache, ref),
        vcpu_count=int(cpu) if WHOLE.fullmatch(cpu) else len(refs(host, "host_CPUs")),
        enabled=host.get("enabled") is True,
        live=live,
        is_master=ref in masters,
        tags=frozenset(refs(host, "tags")),
        booted_s=_seconds(mapping(host, "other_config").get("boot_time", "")),
        problem=str(problem or ""),
        unverified=isinstance(problem, CertificateRefused),
    )


def _seconds(written: str) -> float:
    """A time as xapi writes it into `other_config`: "1766000000."; 0 for anything else."""
    return float(written) if re.fullmatch(r"[0-9]{1,12}(\.[0-9]*)?", written) else 0.0


def sr_facts(cache: PoolCache, sr: Record) -> SrFacts:
    hosts = (uuid_of(cache, "host", ref) for ref in attached_hosts(cache, sr))
    return SrFacts(
        uuid=text(sr, "uuid"),
        name=text(sr, "name_label"),
        type=text(sr, "type"),
        shared=sr.get("shared") is True,
        size_bytes=number(sr, "physical_size"),
        used_bytes=number(sr, "physical_utilisation"),
        virtual_bytes=number(sr, "virtual_allocation"),
        hosts=frozenset(uuid for uuid in hosts if uuid),
        tags=frozenset(refs(sr, "tags")),
    )


def network_facts(cache: PoolCache, network: Record) -> NetworkFacts:
    pifs = (cache.record("PIF", ref) for ref in refs(network, "PIFs"))
    hosts = (uuid_of(cache, "host", text(pif, "host")) for pif in pifs)
    return NetworkFacts(
        uuid=text(network, "uuid"),
        name=text(network, "name_label"),
        bridge=text(network, "bridge"),
        network_id=mapping(network, "other_config").get(NETWORK_TAG, "").rpartition(" ")[2],
        hosts=frozenset(uuid for uuid in hosts if uuid),
        has_host_address=has_host_address(cache, network),
    )


def has_host_address(cache: PoolCache, network: Record) -> bool:
    """Whether a host has an IPv4 address on a network, or waits for one from DHCP."""
    pifs = (cache.record("PIF", ref) for ref in refs(network, "PIFs"))
    return any(text(pif, "IP") or text(pif, "ip_configuration_mode") in ("DHCP", "Static") for pif in pifs)


def _claim(cache: PoolCache, ref: str) -> Claim:
    """What the tags of an object say that are not true of it."""
    return cache.claims.get(ref, NO_CLAIM) if isinstance(cache, Owned) else NO_CLAIM


def disk_facts(cache: PoolCache, vdi: Record, cluster: str, ref: str = "") -> DiskFacts:
    claim = _claim(cache, ref)
    return DiskFacts(
        uuid=text(vdi, "uuid"),
        sr=uuid_of(cache, "SR", text(vdi, "SR")),
        name=text(vdi, "name_label"),
        size_bytes=number(vdi, "virtual_size"),
        disk_id=tags.disk_of(vdi, cluster),
        server_id=tags.owner_of(vdi, cluster),
        snapshot_of=tags.origin_of(vdi, cluster),
        unfinished=tags.is_unfinished(vdi, cluster),
        copy_of=claim.disk_id,
        unnamed=claim.unnamed,
        used_bytes=number(vdi, "physical_utilisation"),
        frozen=tags.is_snapshot(vdi) or vdi.get("managed") is False,
        internal=vdi.get("managed") is False,
        has_data=text(vdi, "type") != "cbt_metadata",
    )


_DEVICE_NAMES = {str(position): f"xvd{chr(ord('a') + position)}" for position in range(26)}


def attached_disk(cache: PoolCache, vbd: Record, cluster: str) -> AttachedDisk:
    vdi = cache.record("VDI", text(vbd, "VDI"))
    return AttachedDisk(
        disk=text(vdi, "uuid"),
        device=text(vbd, "device"),
        plugged=vbd.get("currently_attached") is True,
        disk_id=tags.disk_of(vdi, cluster) if vdi is not None else "",
        next_device=_DEVICE_NAMES.get(text(vbd, "userdevice"), ""),
    )


def vm_facts(cache: PoolCache, vm: Record, cluster: str, ref: str = "") -> VmFacts:
    """One VM or snapshot of one. `fact_cache.vm_sources` lists the records that are read here."""
    claim = _claim(cache, ref)
    power = _POWER.get(text(vm, "power_state"), PowerState.HALTED)
    vifs = sorted(filter(None, (cache.record("VIF", at) for at in refs(vm, "VIFs"))), key=lambda v: number(v, "device"))
    return VmFacts(
        uuid=text(vm, "uuid"),
        name=text(vm, "name_label"),
        power=power,
        host=uuid_of(cache, "host", text(vm, "resident_on"))
        if power in (PowerState.RUNNING, PowerState.PAUSED)
        else "",
        memory_bytes=number(vm, "memory_static_max"),
        vcpu_count=number(vm, "VCPUs_max"),
        server_id="" if is_arriving(cache, vm) else tags.server_of(vm, cluster),
        snapshot_id=tags.snapshot_of_server(vm, cluster),
        build=tags.build_of(vm, cluster),
        unfinished=tags.is_unfinished(vm, cluster),
        disks=tuple(attached_disk(cache, vbd, cluster) for _, vbd in vbds_of(cache, vm)),
        networks=tuple(
            uuid_of(cache, "network", text(cache.record("VIF", vif), "network")) for vif in refs(vm, "VIFs")
        ),
        cards=tuple((text(vif, "MAC").lower(), uuid_of(cache, "network", text(vif, "network"))) for vif in vifs),
        copy_of=claim.server_id,
        unnamed=claim.unnamed,
        addresses=_addresses(cache, vm, vifs) if power in (PowerState.RUNNING, PowerState.PAUSED) else (),
        memory_overhead_bytes=number(vm, "memory_overhead"),
    )


def _addresses(cache: PoolCache, vm: Record, vifs: Sequence[Record]) -> tuple[tuple[str, str, str], ...]:
    reported = mapping(cache.record("VM_guest_metrics", text(vm, "guest_metrics")), "networks")
    return tuple(
        (text(cache.record("network", text(vif, "network")), "name_label"), text(vif, "MAC").lower(), address)
        for vif in vifs
        for address in dict.fromkeys(reported_addresses(reported, text(vif, "device")))
    )


def reported_addresses(reported: Mapping[str, str], device: str) -> Iterator[str]:
    """The valid addresses that a guest reports for a NIC. Keys are `0/ip`, `0/ipv4/0`, `0/ipv6/1`."""
    for key, value in sorted(reported.items()):
        if key.startswith(f"{device}/ip"):
            yield from _routable(value.partition("%")[0][:64])


@lru_cache(1 << 14)
def _routable(written: str) -> tuple[str, ...]:
    try:
        address = ip_address(written)
    except ValueError:
        return ()
    return () if address.is_link_local else (str(address),)


class InventoryCache:
    """What one inventory of a pool leaves for the next."""

    def __init__(self) -> None:
        self.disks = FactCache(disk_facts)
        self.vms = FactCache(vm_facts, vm_sources)


def inventory(
    cache: PoolCache, cluster: str, hosts: tuple[HostFacts, ...], fact_cache: InventoryCache | None = None
) -> PoolInventory:
    """All that the pool holds, with the hosts as they were computed."""
    fact_cache = fact_cache or InventoryCache()
    pool: Record = next(iter(cache.table("pool").values()), {})
    master = cache.record("host", text(pool, "master"))
    vms = cache.table("VM")
    srs = [sr for sr in cache.table("SR").values() if text(sr, "type") not in DISKLESS_SR_TYPES]
    templates = [vm for vm in vms.values() if is_template(vm, cluster)]
    custom = {text(vm, "name_label") for vm in templates if not vm.get("is_default_template") or vm.get("VBDs")}
    diskless = {ref for ref, sr in cache.table("SR").items() if text(sr, "type") in DISKLESS_SR_TYPES}
    disks = {ref: vdi for ref, vdi in cache.table("VDI").items() if text(vdi, "SR") not in diskless}
    servers = {ref: vm for ref, vm in vms.items() if is_server(vm) or tags.snapshot_of_server(vm, cluster)}
    return PoolInventory(
        pool=text(pool, "uuid"),
        name=text(pool, "name_label"),
        version=mapping(master, "software_version").get("product_version", ""),
        hosts=hosts,
        srs=tuple(sr_facts(cache, sr) for sr in srs),
        networks=tuple(network_facts(cache, network) for network in cache.table("network").values()),
        disks=fact_cache.disks.facts(cache, cluster, disks),
        vms=fact_cache.vms.facts(cache, cluster, servers),
        templates=tuple(sorted(text(vm, "name_label") for vm in templates)),
        blank_templates=tuple(sorted({text(vm, "name_label") for vm in templates} - custom)),
        task_marks=tags.task_marks(pool, cluster),
    )
