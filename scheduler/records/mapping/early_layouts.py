"""Where the tables of earlier releases differ from the rules of `scheduler.records.mapping.columns`.

These tables exist in users' databases, and a new database must equal an upgraded one. New tables and fields need no entry.
A new field goes after `defaults_after`: a column without a default can't be added to a table that has rows.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple


class Layout(NamedTuple):
    """The exceptions of one table.

    defaults_after   only the fields after this one give their columns a default
    lengths          of strings, in characters
    first, last      the columns that are not in the order of the fields
    """

    defaults_after: str = ""
    lengths: Mapping[str, int] = {}
    first: str = ""
    last: str = ""

    def without_defaults(self, fields: list[str]) -> list[str]:
        """The fields whose columns have no default."""
        return fields[: fields.index(self.defaults_after) + 1] if self.defaults_after else []

    def ordered(self, fields: list[str]) -> list[str]:
        """The fields in the order of their columns."""
        return sorted(fields, key=lambda name: (name not in self.first.split(), name == self.last))


_COMMON: Final = "id name created_s"
EARLY_LAYOUTS: Final = {
    "addresses": Layout(lengths={"id": 128, "address": 64}),
    "aggregates": Layout("metadata", {"zone": 32}),
    "backup_notes": Layout("image_metadata", {"zone": 32}),
    "backup_schedules": Layout("paused"),
    "backups": Layout("note"),
    "balancer_listeners": Layout("certificates", {"protocol": 64}, first=_COMMON, last="balancer_id"),
    "balancer_members": Layout(
        "monitor_port", {"address": 64, "monitor_address": 64}, first=_COMMON, last="balancer_id"
    ),
    "balancer_monitors": Layout(
        "domain", {"kind": 64, "method": 64, "http_version": 64}, first=_COMMON, last="balancer_id"
    ),
    "balancer_pools": Layout(
        "cookie", {"protocol": 64, "algorithm": 64, "persistence": 64}, first=_COMMON, last="balancer_id"
    ),
    "balancers": Layout("provider", {"address": 64, "provider": 64}, first=_COMMON, last="display_name"),
    "bandwidth_limits": Layout("burst_kbit", {"direction": 8}),
    "certificates": Layout(lengths={"fingerprint": 64}, first=_COMMON),
    "first_boots": Layout("user_data"),
    "flavors": Layout("required_tags"),
    "floating_ips": Layout("router_id", {"fixed_address": 64}),
    "guest_services": Layout("dns_forwarders", {"metadata_address": 64}),
    "host_bmcs": Layout("fence_after_s"),
    "host_failures": Layout("is_kept_out"),
    "hosts": Layout("vcpu_ratio"),
    "images": Layout(
        "fault", {"format": 8, "checksum": 64, "upload_format": 8, "upload_md5": 64, "upload_sha512": 128}
    ),
    "key_pairs": Layout(lengths={"fingerprint": 64}),
    "network_quotas": Layout(lengths={"id": 255}),
    "networks": Layout("device", {"device": 16}),
    "pool_templates": Layout("projects", {"id": 255}),
    "pools": Layout(lengths={"url": 1024}),
    "port_forwardings": Layout(lengths={"protocol": 8, "fixed_address": 64}, last="description"),
    "ports": Layout("group_ids", {"mac": 17, "device_id": 255}),
    "qos_policies": Layout("tags"),
    "qos_specs": Layout("consumer", {"consumer": 16}),
    "security_group_rules": Layout(
        "remote_group_id", {"direction": 8, "protocol": 8, "remote_cidr": 64, "given_protocol": 16, "given_cidr": 64}
    ),
    "server_groups": Layout(lengths={"policy": 32}),
    "servers": Layout("options", {"zone": 32, "access_ipv4": 64, "access_ipv6": 64, "home_host": 64}),
    "srs": Layout("enabled"),
    "subnet_pools": Layout("is_default"),
    "subnets": Layout(
        "dns",
        {"cidr": 64, "gateway": 64, "range_start": 64, "range_end": 64, "ipv6_address_mode": 16, "ipv6_ra_mode": 16},
    ),
    "tasks": Layout("finished_s", {"kind": 32, "stage": 32, "subject": 64, "state": 8, "lease_owner": 64}),
    "volume_type_limits": Layout("qos_spec_id"),
    "volume_types": Layout("tags"),
    "volumes": Layout(
        "fault", {"zone": 32, "device": 16, "source_volume_id": 255, "source_snapshot_id": 255, "reserved_for": 64}
    ),
}
