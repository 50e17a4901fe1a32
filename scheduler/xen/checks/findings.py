"""From what a pool says of itself to findings. Pure.

Invariant: no finding holds the name that a user gave to a VM, a disk or a network.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping
from datetime import datetime, timedelta
from typing import Final

from scheduler.drivers.checks import Finding, Status
from scheduler.xen.checks.remedies import FREE_SR, LOG_IN_AGAIN, PLUG_SR, SUSPEND_SR
from scheduler.xen.pool import tags
from scheduler.xen.pool.cache import PoolCache
from scheduler.xen.pool.facts import DISKLESS_SR_TYPES, mapping, network_facts, refs, sr_facts, text, uuid_of
from scheduler.xen.pool.names import METADATA_BACKUP, disk_label, metadata_backup_uuid
from scheduler.xen.pool.tags import Record

VERSION_MIN: Final = (8, 3)
"""Older releases of XCP-ng and XenServer get no updates."""
EXPIRY_NOTICE: Final = timedelta(days=30)
SR_FULL_SHARE: Final = 0.9
_GIB: Final = 1 << 30
_SR_FEATURES: Final = {"VDI_SNAPSHOT": "snapshots and backups", "VDI_CLONE": "clones", "VDI_RESIZE": "resizing"}
_NEEDS: Final = (
    (
        "vm-power-admin",
        "servers and volumes",
        Status.FAILURE,
        ("VM.create", "VDI.create", "VM.start_on", "VM.snapshot"),
    ),
    (
        "pool-operator",
        "VLANs, secure boot, disabling hosts, disowning locked servers and marks of tasks",
        Status.WARNING,
        ("VIF.set_locking_mode", "VLAN.create", "host.disable"),
    ),
    ("pool-admin", "security groups", Status.WARNING, ("host.call_plugin",)),
)
"""Role, what needs it, how bad its lack is, and messages that show whether a session has it."""


def host_name(host: Record) -> str:
    return f"host {text(host, 'name_label')}"


def versions(cache: PoolCache) -> Iterator[Finding]:
    hosts, master = cache.table("host"), text(next(iter(cache.table("pool").values()), None), "master")
    for host in hosts.values():
        software, seen = mapping(host, "software_version"), _version(host)
        number = tuple(int(part) for part in re.findall(r"[0-9]{1,9}", software.get("product_version", ""))[:2])
        status, remedy = Status.WARNING, ""
        if number < VERSION_MIN:
            remedy = "Upgrade to XCP-ng 8.3 or XenServer 8.4. Older releases lack calls that Ringstead uses."
        elif seen != _version(hosts.get(master, host)):
            seen += "; the master has another version"
            remedy = "Finish updating the pool. Until then, servers cannot move to hosts with an older version."
        yield Finding("versions", host_name(host), status if remedy else Status.OK, seen, remedy)


def _version(host: Record) -> str:
    software = mapping(host, "software_version")
    product = " ".join(software.get(key, "?") for key in ("product_brand", "product_version"))
    api = f"{host.get('API_version_major')}.{host.get('API_version_minor')}"
    return f"{product}, xapi {software.get('xapi_build') or software.get('xapi', '?')}, API {api}"


def roles(session: Record, pool: str) -> Iterator[Finding]:
    """Yield a finding for each role that we need, from the record of our own session."""
    if session.get("is_local_superuser") is True:
        yield Finding("roles", "user", Status.OK, "the local superuser, who may do everything")
        return
    permitted = {name.lower() for name in refs(session, "rbac_permissions")}
    for role, purpose, status, messages in _NEEDS:
        if missing := [name for name in messages if name.lower() not in permitted]:
            seen = f"needed for {purpose}; the user may not call {', '.join(missing)}"
            remedy = f"Run `xe subject-role-add uuid=SUBJECT role-name={role}`. {LOG_IN_AGAIN.format(pool=pool)}"
            yield Finding("roles", role, status, seen, remedy)
        else:
            yield Finding("roles", role, Status.OK, f"allows {purpose}")


def expiry(host: Record, expires: datetime, now: datetime) -> Finding:
    """A trusted certificate's expiry. A pinned one is accepted after its end, but other hosts and tools refuse it."""
    seen = f"{'expired' if expires <= now else 'trusted, expires'} on {expires:%Y-%m-%d}"
    if expires - now > EXPIRY_NOTICE:
        return Finding("certificates", host_name(host), Status.OK, seen)
    remedy = (
        f"Renew it: `xe host-reset-server-certificate host={text(host, 'uuid')}`, or"
        " `xe host-server-certificate-install host=HOST certificate=FILE private-key=FILE` for one that an authority signs."
        " Then run this check again."
    )
    return Finding("certificates", host_name(host), Status.FAILURE if expires <= now else Status.WARNING, seen, remedy)


def storage(cache: PoolCache, managers: Mapping[str, Record]) -> Iterator[Finding]:
    """The findings of each SR for disks. `managers` are the records of the class SM."""
    features = {text(each, "type"): mapping(each, "features") for each in managers.values()}
    srs = [sr for sr in cache.table("SR").values() if text(sr, "type") not in DISKLESS_SR_TYPES]
    for sr in srs:
        yield from _sr(cache, sr, features.get(text(sr, "type")))
    if not any(sr_facts(cache, sr).hosts for sr in srs):
        remedy = "Create an SR for disks with `xe sr-create`, or plug one in."
        yield Finding("storage", "SRs", Status.FAILURE, "no host has an SR for disks", remedy)
    pool = next(iter(cache.table("pool").values()), None)
    if not any(cache.record("SR", text(pool, name)) for name in ("suspend_image_SR", "default_SR")):
        hosts = cache.table("host").values()
        if lacking := [text(h, "name_label") for h in hosts if not cache.record("SR", text(h, "suspend_image_sr"))]:
            seen = f"no SR for the memory of suspended servers on {', '.join(lacking)}"
            yield Finding("storage", "suspending", Status.WARNING, seen, SUSPEND_SR)


def _sr(cache: PoolCache, sr: Record, features: Mapping[str, str] | None) -> Iterator[Finding]:
    facts = sr_facts(cache, sr)
    hosts = {text(host, "uuid"): text(host, "name_label") for host in cache.table("host").values()}
    free_gib, size_gib = (facts.size_bytes - facts.used_bytes) / _GIB, facts.size_bytes / _GIB
    room = f"{facts.type}, {'shared' if facts.shared else 'local'}, {free_gib:.0f} of {size_gib:.0f} GiB free"
    problems = []
    if not facts.hosts:
        problems.append((Status.WARNING, "no host has it plugged in", f"Ignore this if it is not in use. {PLUG_SR}"))
    elif facts.shared and (cut_off := sorted(hosts[uuid] for uuid in hosts.keys() - facts.hosts)):
        problems.append((Status.FAILURE, f"not plugged in on {', '.join(cut_off)}", PLUG_SR))
    if facts.hosts and facts.used_bytes > SR_FULL_SHARE * facts.size_bytes:
        problems.append((Status.WARNING, f"nearly full: {room}", FREE_SR))
    if lacking := [what for name, what in _SR_FEATURES.items() if features is not None and name not in features]:
        remedy = "Keep servers and volumes that need these on other SRs."
        problems.append((Status.WARNING, f"type {facts.type} does not support {', '.join(lacking)}", remedy))
    for status, seen, remedy in problems or [(Status.OK, room, "")]:
        yield Finding("storage", facts.name, status, seen, remedy)


def metadata_disks(cache: PoolCache) -> Iterator[Finding]:
    """Each disk with Ringstead's keys that passes for the pool's metadata backup. Copies count: a user wrote them too."""
    for vdi in sorted(cache.table("VDI").values(), key=lambda each: text(each, "uuid")):
        if tags.CLUSTER not in mapping(vdi, "other_config"):
            continue
        uuid = text(vdi, "uuid")
        if uuid == metadata_backup_uuid(uuid_of(cache, "SR", text(vdi, "SR"))):
            seen = (
                f"a user's disk has the UUID of {METADATA_BACKUP!r}: hosts mount it and write the pool's database to it"
            )
            remedy = (
                "Copy the volume and delete it; a new name does not change the UUID. Until then, don't run"
                " `xe-backup-metadata` or `xe-restore-metadata`. If a metadata backup has run since the disk was made,"
                " change the secrets in the pool's database."
            )
            yield Finding("storage", f"disk {uuid}", Status.FAILURE, seen, remedy)
        elif text(vdi, "name_label") == METADATA_BACKUP:
            seen = f"a user's disk is called {METADATA_BACKUP!r}, so a copy of it can get the UUID that hosts mount"
            remedy = f'Rename it: `xe vdi-param-set uuid={uuid} name-label="{disk_label(METADATA_BACKUP)}"`.'
            yield Finding("storage", f"disk {uuid}", Status.WARNING, seen, remedy)


def networks(cache: PoolCache, pool: str) -> Iterator[Finding]:
    """The findings of each network that has interfaces, and of NBD."""
    hosts = {text(host, "uuid"): text(host, "name_label") for host in cache.table("host").values()}
    every = [(network, network_facts(cache, network)) for network in cache.table("network").values()]
    names = Counter(facts.name for _, facts in every)
    for network, facts in every:
        if not facts.hosts:
            continue
        subject = f"project network {facts.uuid[:8]}" if facts.network_id else facts.name
        if missing := sorted(hosts[uuid] for uuid in hosts.keys() - facts.hosts):
            remedy = "Servers on it cannot run there. Add the interface or VLAN on those hosts (`xe pif-list`)."
            yield Finding("networks", subject, Status.WARNING, f"no interface on {', '.join(missing)}", remedy)
        elif names[facts.name] > 1 and not facts.network_id:
            remedy = f"Rename one, or say which is meant: `ringstead pool set {pool} --network NAME={facts.uuid}`."
            yield Finding("networks", subject, Status.WARNING, f"{names[facts.name]} networks have this name", remedy)
        elif not facts.network_id:
            pifs = [cache.record("PIF", ref) or {} for ref in refs(network, "PIFs")]
            is_management = any(pif.get("management") is True for pif in pifs)
            use = ", management" if is_management else ""
            yield Finding("networks", subject, Status.OK, f"{facts.bridge}{use}")
    if any("nbd" in refs(network, "purpose") for network, _ in every):
        yield Finding("networks", "NBD", Status.OK, "backups can read changed blocks only")
    else:
        remedy = "Run `xe network-param-add uuid=NETWORK param-name=purpose param-key=nbd`."
        if any("insecure_nbd" in refs(network, "purpose") for network, _ in every):
            remedy += (
                " The pool refuses that while any network offers NBD without TLS, so first run"
                " `xe network-param-remove uuid=NETWORK param-name=purpose param-key=insecure_nbd` for each."
            )
        yield Finding("networks", "NBD", Status.WARNING, "off, so each backup reads whole disks", remedy)
