"""Every text field of every request, and what it refers to. A new field fails the tests until it is listed here."""

from __future__ import annotations

import dataclasses
import types
import typing
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from tests.support.resources import samples

Path = tuple[str, ...]

REFERENCES = {
    "server": "server near same_host_as different_host_from server_id vm subject ListBackups.source ScheduleSettings.servers"
    " SummarizeServers.id ListBackups.source_id ListBackupSources.source ListBackupSources.source_id",
    "volume": "volume volumes boot_volume source AdoptVolume.disk",
    "snapshot": "snapshot SetVolumeSnapshot.name ResetVolumeSnapshot.name",
    "image": "image drivers_iso",
    "backup": "ListBackups.before_id backup",
    "template": "template",
    "network": "network external pool_network ListPorts.network_id CreateDatabase.allowed UpdateDatabase.allowed",
    "router": "ListFloatingIps.router_id InterfaceDraft.router",
    "subnet": "subnet subnets subnet_id external_subnet_id SubnetDraft.key",
    "port": "port RemoveCard.card LinkDraft.target PortDraft.key",
    "floating-ip": "LinkDraft.floating",
    "security-group": "security_groups remote_group ChangeServerGroups.add ChangeServerGroups.remove",
    "qos-policy": "qos_policy",
    "subnet-pool": "subnet_pool",
    "rule": "rule AddRules.removed",
    "forwarding": "forwarding",
    **{each.kind: each.references for each in samples()},
    "listener": "listener",
    "member-pool": "member_pool",
    "member": "member",
    "group": "group",
    "keypair": "key_pairs",
    "project": "project default_of SetTemplate.add SetTemplate.remove ImageSettings.owner",
    "id": "id ids",
}
"""By kind: the names of the fields that refer to it. `Class.field` comes before a bare name."""
PLAIN = """
    add_tags address addresses checksum cidr consumer description object_name
    device dns fixed_address forbidden_traits format gateway hostname mac new_name policy
    protocol public_key public_keys range_end range_start reason remote_cidr remove_keys remove_tags required_traits restart
    algorithm allowed_cidrs codes cookie domain headers http_version NewMonitor.kind method monitor_address
    persistence provider written_headers
    state status storage tags upload_format ipv6_address_mode ipv6_ra_mode
    flavor host pool sr type zone
    StorageSpec.name StorageSpec.hosts path target initiator ceph_pool StorageSpec.user StorageChange.user secret
    access_ipv4 access_ipv6 reservation_id password for_project
    more_ranges prefixes device_id device_owner
    ListNetworks.keys ListSubnets.keys ListSubnetPools.keys ListPorts.keys ListRouters.keys ListFloatingIps.keys
    ListSecurityGroups.keys ListQosPolicies.keys
    routes ChangeRoutes.added ChangeRoutes.removed
    allow_ports revoke_ports
    keep_volumes spread_key NewServer.replaces planned_group
    SubnetDraft.label PortDraft.label InterfaceDraft.label LinkDraft.label Wiring.freed Wiring.replaced
    device_alias display_name MoveVolume.migration_policy
    tag root_tag os_type scsi_model machine_type cpu_mode
    host_name hypervisor cpu_vendor cpu_model cpu_features
    member_project member_status ImportImage.url
    NewImport.name disk_bus nic_model Machine.name Machine.source firmware firmware_state Machine.notes fingerprint
    Question.after Question.prefix
    Disk.key Disk.label Disk.bus Nic.network Nic.model
    mark settings_json buckets ShowBucket.name CheckBucket.name PutBucket.name DeleteBucket.name
    ShowBucketKey.name PutBucketKey.name DeleteBucketKey.name
    BlockDevice.id disk disks TraceConnection.target
    Notes.name ImageSettings.name NewServer.name SnapshotServer.snapshot SnapshotVolume.snapshot RestoreNewServer.server
    RestoreNewVolume.volume QueueImage.name CaptureImage.name NewClone.name
    PreviewVolume.name AdoptVm.name AdoptServer.name AdoptVolume.name
""".split()  # noqa: SIM905
"""Values; then what belongs to no project; then the disks of a backup; then the names of new things."""
PLAIN += [name for each in samples() for name in each.plain.split()]
KIND_OF = {name: kind for kind, names in REFERENCES.items() for name in names.split()} | dict.fromkeys(PLAIN, "")
assert all(KIND_OF[name] for names in REFERENCES.values() for name in names.split()), "a plain field hides a reference"


def inner(hint: Any) -> Any:
    """The type without None and without the sequence around it."""
    if typing.get_origin(hint) in (types.UnionType, tuple, Sequence):
        return inner(typing.get_args(hint)[0])
    return hint


def is_sequence(hint: Any) -> bool:
    """Whether the field holds several values."""
    return any(typing.get_origin(each) in (tuple, Sequence) for each in (hint, *typing.get_args(hint)))


def kind_of(owner: type, field: str) -> str:
    """What a text field refers to; empty for nothing that a project has."""
    qualified = f"{owner.__name__}.{field}"
    if qualified not in KIND_OF and (field == "name" or (field == "id" and owner.__name__.startswith("List"))):
        return "" if owner.__name__.startswith("Create") else owner.action.partition(".")[0]
    assert qualified in KIND_OF or field in KIND_OF, f"say in {__name__}, or in a Sample, what {qualified} refers to"
    return KIND_OF.get(qualified, KIND_OF.get(field, ""))


def references_of(owner: type) -> Iterator[tuple[Path, str]]:
    """The fields that refer to something, at any depth, each with its kind."""
    hints = typing.get_type_hints(owner)
    for field in dataclasses.fields(owner):
        value = inner(hints[field.name])
        if value is str and (kind := kind_of(owner, field.name)):
            yield (field.name,), kind
        elif dataclasses.is_dataclass(value):
            yield from (((field.name, *path), kind) for path, kind in references_of(value))


def build(owner: type, given: Mapping[Path, Any], own: Mapping[str, str]) -> Any:
    """A request with these values. Its other required fields name the caller's `own` things, by kind."""
    hints, values = typing.get_type_hints(owner), {}
    for field in dataclasses.fields(owner):
        name, value = field.name, inner(hints[field.name])
        below = {path[1:]: each for path, each in given.items() if path[0] == name}
        required = field.default is field.default_factory is dataclasses.MISSING
        if not below and not required and name != "project":
            continue
        if () in below:
            made = below[()]
        elif dataclasses.is_dataclass(value):
            made = build(value, below, own)
        elif value is str:
            made = own.get(kind_of(owner, name) or name, "new")
        else:
            made = own.get(value)
        values[name] = (made,) if is_sequence(hints[name]) else made
    return owner(**values)
