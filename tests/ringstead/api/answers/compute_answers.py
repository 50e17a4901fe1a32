"""What Compute answers, from Nova's API reference and response schemas. `compute.py` has the tour.

Nova removed `os-getVNCConsole` at 2.6 and the two searches of hypervisors at 2.53. Released versions of Ringstead answer
them at every microversion, so they stay.
"""

import re

from tests.ringstead.api.answers.shapes import (
    TIME_US,
    TIME_Z,
    URL,
    UUID,
    by_version,
    for_admins,
    optional,
    since,
    until,
)
from tests.ringstead.api.answers.tour import Answer

SERVER_PATH = "/v2.1/servers/{server}"
TEXT, NUMBER, MOMENT = str | None, int | None, (TIME_US, None)
LINKS = [{"rel": str, "href": URL, "type": optional(str)}]
LINKED = {"id": str, "links": LINKS}
TEXTS = {str: str}
ACCEPTED, DONE = Answer(202), Answer(204)


def ok(body, **more) -> Answer:
    return Answer(200, body, **more)


def page(name: str, item, first: int = 0, **more) -> Answer:
    return ok({name: [item], f"{name}_links": since(first, optional(LINKS))}, **more)


def metadata(path: str, **more) -> dict[str, Answer]:
    whole, one = ok({"metadata": TEXTS}, **more), ok({"meta": TEXTS}, **more)
    return {
        **{f"{method} {path}/metadata": whole for method in ("GET", "POST", "PUT")},
        **{f"{method} {path}/metadata/{{key:path}}": one for method in ("GET", "PUT")},
        f"DELETE {path}/metadata/{{key:path}}": Answer(204, **more),
    }


# ---------------------------------------------------------------------------------------------------------------- servers

ADDRESS = {"addr": str, "version": (4, 6)}
FULL_ADDRESS = ADDRESS | {"OS-EXT-IPS:type": ("fixed", "floating"), "OS-EXT-IPS-MAC:mac_addr": str}
EMBEDDED_FLAVOR = dict.fromkeys(("vcpus", "ram", "disk", "ephemeral", "swap"), int) | {
    "original_name": str,
    "extra_specs": TEXTS,
}
BASIC_SERVER = {
    **dict.fromkeys(("name", "status", "tenant_id", "user_id", "hostId", "accessIPv4", "accessIPv6"), str),
    "id": UUID,
    "metadata": TEXTS,
    "image": ("", LINKED),
    "flavor": by_version({0: LINKED, 47: EMBEDDED_FLAVOR}),
    "created": TIME_Z,
    "updated": TIME_Z,
    "addresses": {str: [ADDRESS]},
    "links": LINKS,
    "OS-DCF:diskConfig": ("AUTO", "MANUAL"),
    "progress": optional(int),
    "fault": optional({"code": int, "message": str, "created": TIME_Z}),
    "locked": since(9, bool),
    "description": since(19, TEXT),
    "tags": since(26, [str]),
    "trusted_image_certificates": since(63, ([str], None)),
    "locked_reason": since(73, TEXT),
}
SERVER = BASIC_SERVER | {
    "addresses": {str: [FULL_ADDRESS]},
    "key_name": TEXT,
    "config_drive": ("", "True"),
    "security_groups": optional([{"name": str}]),
    "OS-EXT-AZ:availability_zone": str,
    "OS-EXT-STS:vm_state": str,
    "OS-EXT-STS:task_state": TEXT,
    "OS-EXT-STS:power_state": int,
    "OS-SRV-USG:launched_at": MOMENT,
    "OS-SRV-USG:terminated_at": MOMENT,
    "os-extended-volumes:volumes_attached": [{"id": UUID, "delete_on_termination": since(3, bool)}],
    "OS-EXT-SRV-ATTR:host": for_admins(TEXT),
    "OS-EXT-SRV-ATTR:hypervisor_hostname": for_admins(TEXT),
    "OS-EXT-SRV-ATTR:instance_name": for_admins(str),
    "OS-EXT-SRV-ATTR:hostname": for_admins(since(3, str)),
    "OS-EXT-SRV-ATTR:launch_index": for_admins(since(3, int)),
    **{
        f"OS-EXT-SRV-ATTR:{name}": for_admins(since(3, TEXT))
        for name in ("kernel_id", "ramdisk_id", "reservation_id", "root_device_name", "user_data")
    },
    "host_status": for_admins(since(16, ("UP", "DOWN", "MAINTENANCE", "UNKNOWN", ""))),
}
GROUPS = {"server_groups": since(71, [UUID])}
REBUILT = GROUPS | {"key_name": since(54, TEXT), "user_data": since(57, TEXT), "adminPass": optional(str)}
REBUILT_WHOLE = {name: shape for name, shape in SERVER.items() if name != "OS-EXT-SRV-ATTR:user_data"} | REBUILT
CREATED = LINKED | {"OS-DCF:diskConfig": str, "security_groups": [{"name": str}], "adminPass": optional(str)}
EVENT = {
    "event": str,
    "start_time": TIME_US,
    "finish_time": MOMENT,
    "result": TEXT,
    "traceback": for_admins(TEXT),
    "hostId": since(62, str),
    "host": for_admins(since(62, optional(str))),
}
ACTION = {
    "action": str,
    "instance_uuid": UUID,
    "request_id": re.compile(f"req-{UUID.pattern}"),
    "start_time": TIME_US,
    **dict.fromkeys(("message", "project_id", "user_id"), TEXT),
    "updated_at": since(58, MOMENT),
}
INTERFACE = {
    **dict.fromkeys(("port_id", "net_id", "mac_addr", "port_state"), str),
    "fixed_ips": [{"subnet_id": UUID, "ip_address": str}],
    "tag": since(70, TEXT),
}
ATTACHMENT = {
    **dict.fromkeys(("id", "volumeId", "serverId"), UUID),
    "device": TEXT,
    "tag": since(70, TEXT),
    "delete_on_termination": since(79, bool),
}
COUNTERS = [f"{way}_{what}" for way in ("rx", "tx") for what in ("octets", "packets", "errors", "drop", "rate")]
DIAGNOSTICS = {
    "state": str,
    "driver": ("libvirt", "xenapi"),
    "hypervisor": TEXT,
    "hypervisor_os": TEXT,
    "config_drive": bool,
    **dict.fromkeys(("uptime", "num_cpus", "num_disks", "num_nics"), NUMBER),
    "memory_details": {"maximum": NUMBER, "used": NUMBER},
    "cpu_details": [dict.fromkeys(("id", "time", "utilisation"), NUMBER)],
    "disk_details": [
        dict.fromkeys(("read_bytes", "read_requests", "write_bytes", "write_requests", "errors_count"), NUMBER)
    ],
    "nic_details": [{"mac_address": TEXT} | dict.fromkeys(COUNTERS, NUMBER)],
}
RULE = {
    "id": UUID,
    "parent_group_id": UUID,
    "ip_protocol": TEXT,
    "from_port": NUMBER,
    "to_port": NUMBER,
    "ip_range": ({}, {"cidr": str}),
    "group": ({}, {"name": str, "tenant_id": str}),
}
SECURITY_GROUP = {"id": UUID, "name": str, "description": TEXT, "tenant_id": str, "rules": [RULE]}
SERVER_ACTIONS = {
    "rebuild": Answer(202, {"server": by_version({0: BASIC_SERVER | REBUILT, 75: REBUILT_WHOLE})}, {"location": URL}),
    "createImage": by_version({0: Answer(202, None, {"location": URL}), 45: Answer(202, {"image_id": UUID})}),
    "os-getVNCConsole": ok({"console": {"type": "novnc", "url": URL}}),
    **dict.fromkeys(("lock", "unlock", "addSecurityGroup", "removeSecurityGroup"), ACCEPTED),
    **dict.fromkeys(("os-stop", "os-start", "pause", "unpause", "suspend", "resume", "reboot"), ACCEPTED),
    **dict.fromkeys(("resize", "revertResize", "unrescue", "shelve", "unshelve", "forceDelete"), ACCEPTED),
    **dict.fromkeys(("migrate", "os-migrateLive", "shelveOffload", "os-resetState"), ACCEPTED),
    "confirmResize": DONE,
    "rescue": ok({"adminPass": optional(str)}),
    "os-getSerialConsole": ok({"console": {"type": "serial", "url": re.compile(r"wss?://\S+")}}),
    "os-getConsoleOutput": ok({"output": str}),
    **dict.fromkeys(("addFloatingIp", "removeFloatingIp"), Answer(202, last=43)),
}
EVACUATE = by_version({0: ok({"adminPass": optional(str)}), 14: ok(None)})
"""Apart from the other actions, because it needs a cloud with a dead host."""
MOVE = {
    **dict.fromkeys(("source_compute", "source_node", "dest_compute", "dest_node", "dest_host"), TEXT),
    "id": int,
    "status": str,
    "created_at": TIME_US,
    "updated_at": MOMENT,
    "uuid": since(59, UUID),
}
MIGRATION = MOVE | {
    "instance_uuid": UUID,
    "old_instance_type_id": NUMBER,
    "new_instance_type_id": NUMBER,
    "migration_type": since(23, ("live-migration", "migration", "resize", "evacuation")),
    "links": since(23, optional(LINKS)),
}
BYTES = [f"{of}_{part}_bytes" for of in ("disk", "memory") for part in ("processed", "remaining", "total")]
LIVE_MIGRATION = MOVE | {"server_uuid": UUID} | dict.fromkeys(BYTES, NUMBER)
NOT_IMPLEMENTED = {"notImplemented": {"code": 501, "message": str}}
MIGRATIONS = {
    "GET /v2.1/os-migrations": page("migrations", MIGRATION, 59),
    f"GET {SERVER_PATH}/migrations": ok({"migrations": [LIVE_MIGRATION]}, first=23),
    f"GET {SERVER_PATH}/migrations/{{migration}}": ok({"migration": LIVE_MIGRATION}, first=23),
    f"POST {SERVER_PATH}/migrations/{{migration}}/action": Answer(501, NOT_IMPLEMENTED, first=22),
    f"DELETE {SERVER_PATH}/migrations/{{migration}}": Answer(202, first=24),
}
SERVERS = {
    "GET /v2.1/servers": page("servers", LINKED | {"name": str}),
    "GET /v2.1/servers/detail": page("servers", SERVER),
    "POST /v2.1/servers": Answer(202, {"server": CREATED}, {"location": URL}),
    f"GET {SERVER_PATH}": ok({"server": SERVER | GROUPS}),
    f"PUT {SERVER_PATH}": ok({"server": by_version({0: BASIC_SERVER | GROUPS, 75: SERVER | GROUPS})}),
    f"DELETE {SERVER_PATH}": DONE,
    **{f"POST {SERVER_PATH}/action {name}": answer for name, answer in SERVER_ACTIONS.items()},
    f"GET {SERVER_PATH}/ips": ok({"addresses": {str: [ADDRESS]}}),
    f"GET {SERVER_PATH}/ips/{{label}}": ok({str: [ADDRESS]}),
    **metadata(SERVER_PATH),
    f"GET {SERVER_PATH}/tags": ok({"tags": [str]}, first=26),
    f"PUT {SERVER_PATH}/tags": ok({"tags": [str]}, first=26),
    f"DELETE {SERVER_PATH}/tags": Answer(204, first=26),
    f"GET {SERVER_PATH}/tags/{{tag}}": Answer(204, first=26),
    f"PUT {SERVER_PATH}/tags/{{tag}}": Answer(201, None, {"location": URL}, first=26),
    f"DELETE {SERVER_PATH}/tags/{{tag}}": Answer(204, first=26),
    f"GET {SERVER_PATH}/diagnostics": ok(by_version({0: dict, 48: DIAGNOSTICS})),
    f"GET {SERVER_PATH}/topology": ok({"nodes": [dict], "pagesize_kb": NUMBER}, first=78),
    f"GET {SERVER_PATH}/os-server-password": ok({"password": str}),
    f"DELETE {SERVER_PATH}/os-server-password": DONE,
    f"GET {SERVER_PATH}/os-security-groups": ok({"security_groups": [SECURITY_GROUP]}),
    f"GET {SERVER_PATH}/os-instance-actions": ok({"instanceActions": [ACTION], "links": since(58, optional(LINKS))}),
    f"GET {SERVER_PATH}/os-instance-actions/{{request}}": ok(
        {"instanceAction": by_version({0: ACTION | {"events": for_admins([EVENT])}, 51: ACTION | {"events": [EVENT]}})}
    ),
    f"POST {SERVER_PATH}/remote-consoles": ok({"remote_console": {"protocol": str, "type": str, "url": str}}, first=6),
    f"GET {SERVER_PATH}/os-interface": ok({"interfaceAttachments": [INTERFACE]}),
    f"POST {SERVER_PATH}/os-interface": ok({"interfaceAttachment": INTERFACE}),
    f"GET {SERVER_PATH}/os-interface/{{port}}": ok({"interfaceAttachment": INTERFACE}),
    f"DELETE {SERVER_PATH}/os-interface/{{port}}": ACCEPTED,
    f"GET {SERVER_PATH}/os-volume_attachments": ok({"volumeAttachments": [ATTACHMENT]}),
    f"POST {SERVER_PATH}/os-volume_attachments": ok({"volumeAttachment": ATTACHMENT}),
    f"GET {SERVER_PATH}/os-volume_attachments/{{volume}}": ok({"volumeAttachment": ATTACHMENT}),
    f"PUT {SERVER_PATH}/os-volume_attachments/{{volume}}": ACCEPTED,
    f"DELETE {SERVER_PATH}/os-volume_attachments/{{volume}}": ACCEPTED,
}

# ------------------------------------------------------------------------------------------- what servers are made with

BRIEF_FLAVOR = LINKED | {"name": str, "description": since(55, TEXT)}
FLAVOR = BRIEF_FLAVOR | {
    **dict.fromkeys(("ram", "vcpus", "disk", "OS-FLV-EXT-DATA:ephemeral"), int),
    "swap": by_version({0: (int, ""), 75: int}),
    "rxtx_factor": float,
    "os-flavor-access:is_public": bool,
    "OS-FLV-DISABLED:disabled": bool,
    "extra_specs": since(61, TEXTS),
}
ACCESS = ok({"flavor_access": [{"flavor_id": str, "tenant_id": str}]})
KEY_PAIR = {"name": str, "public_key": str, "fingerprint": str, "type": since(2, ("ssh", "x509"))}
NEW_KEY_PAIR = {"keypair": KEY_PAIR | {"user_id": str, "private_key": optional(str)}}
ROW = {"id": int, "created_at": TIME_US, "updated_at": MOMENT, "deleted_at": MOMENT, "deleted": False}
SERVER_GROUP = {
    "id": UUID,
    "name": str,
    "members": [UUID],
    "policies": until(63, [str]),
    "metadata": until(63, {}),
    "policy": since(64, str),
    "rules": since(64, {"max_server_per_host": optional(int)}),
    "project_id": since(13, str),
    "user_id": since(13, str),
}
PARTS = {
    "GET /v2.1/flavors": page("flavors", BRIEF_FLAVOR),
    "GET /v2.1/flavors/detail": page("flavors", FLAVOR),
    "POST /v2.1/flavors": ok({"flavor": FLAVOR}),
    "GET /v2.1/flavors/{flavor}": ok({"flavor": FLAVOR}),
    "PUT /v2.1/flavors/{flavor}": ok({"flavor": FLAVOR}, first=55),
    "DELETE /v2.1/flavors/{flavor}": ACCEPTED,
    "POST /v2.1/flavors/{flavor}/action": ACCESS,
    "GET /v2.1/flavors/{flavor}/os-flavor-access": ACCESS,
    "GET /v2.1/flavors/{flavor}/os-extra_specs": ok({"extra_specs": TEXTS}),
    "POST /v2.1/flavors/{flavor}/os-extra_specs": ok({"extra_specs": TEXTS}),
    "GET /v2.1/flavors/{flavor}/os-extra_specs/{key}": ok(TEXTS),
    "PUT /v2.1/flavors/{flavor}/os-extra_specs/{key}": ok(TEXTS),
    "DELETE /v2.1/flavors/{flavor}/os-extra_specs/{key}": ok(None),
    "GET /v2.1/os-keypairs": page("keypairs", {"keypair": KEY_PAIR}, 35),
    "POST /v2.1/os-keypairs": by_version({0: ok(NEW_KEY_PAIR), 2: Answer(201, NEW_KEY_PAIR)}),
    "GET /v2.1/os-keypairs/{keypair}": ok({"keypair": KEY_PAIR | ROW | {"user_id": str}}),
    "DELETE /v2.1/os-keypairs/{keypair}": by_version({0: ACCEPTED, 2: DONE}),
    "GET /v2.1/os-server-groups": ok({"server_groups": [SERVER_GROUP]}),
    "POST /v2.1/os-server-groups": ok({"server_group": SERVER_GROUP}),
    "GET /v2.1/os-server-groups/{server_group}": ok({"server_group": SERVER_GROUP}),
    "DELETE /v2.1/os-server-groups/{server_group}": DONE,
}

# -------------------------------------------------------------------------------------------------------------- the cloud

VERSION = {"id": "v2.1", "status": "CURRENT", "version": str, "min_version": "2.1", "updated": TIME_Z, "links": LINKS}
OLD_VERSION = VERSION | {"id": "v2.0", "status": str, "version": "", "min_version": ""}
EXTENSION = dict.fromkeys(("alias", "name", "description", "namespace"), str) | {"updated": TIME_Z, "links": LINKS}
HOST_ID = by_version({0: int, 53: UUID})
CONDITION = {"state": ("up", "down"), "status": ("enabled", "disabled")}
HYPERVISOR = CONDITION | {"id": HOST_ID, "hypervisor_hostname": str}
ON_HOST = {"servers": optional([{"uuid": UUID, "name": str}])}
CAPACITY = dict.fromkeys(
    (
        "current_workload", "disk_available_least", "free_disk_gb", "free_ram_mb", "local_gb", "local_gb_used",
        "memory_mb", "memory_mb_used", "running_vms", "vcpus", "vcpus_used",
    ),
    int,
)  # fmt: skip
WHOLE_HYPERVISOR = {
    **HYPERVISOR,
    **CAPACITY,
    "cpu_info": by_version({0: str, 28: dict}),
    "host_ip": TEXT,
    "hypervisor_type": str,
    "hypervisor_version": int,
    "service": {"id": HOST_ID, "host": str, "disabled_reason": TEXT},
}
SERVICE = CONDITION | {
    **dict.fromkeys(("binary", "host", "zone"), str),
    "id": HOST_ID,
    "disabled_reason": TEXT,
    "updated_at": MOMENT,
    "forced_down": since(11, bool),
}
NEW_AGGREGATE = ROW | {"name": str, "availability_zone": TEXT, "uuid": since(41, UUID)}
AGGREGATE = NEW_AGGREGATE | {"hosts": [str], "metadata": TEXTS}
ZONE = {"zoneName": str, "zoneState": {"available": bool}}
ZONE_HOSTS = {str: {str: {"active": bool, "available": bool, "updated_at": MOMENT}}}
LIMITS = {
    **dict.fromkeys(("maxServerMeta", "maxServerGroups", "maxServerGroupMembers", "maxTotalKeypairs"), int),
    **dict.fromkeys(("maxTotalCores", "maxTotalInstances", "maxTotalRAMSize"), int),
    **dict.fromkeys(("totalCoresUsed", "totalInstancesUsed", "totalRAMUsed", "totalServerGroupsUsed"), int),
    **dict.fromkeys(("maxSecurityGroups", "maxSecurityGroupRules", "maxTotalFloatingIps"), until(35, int)),
    **dict.fromkeys(("totalFloatingIpsUsed", "totalSecurityGroupsUsed"), until(35, int)),
    "maxImageMeta": until(38, int),
    **dict.fromkeys(("maxPersonality", "maxPersonalitySize"), until(56, int)),
}
SERVER_USAGE = {
    **dict.fromkeys(("instance_id", "name", "tenant_id", "flavor", "state"), str),
    **dict.fromkeys(("vcpus", "memory_mb", "local_gb", "uptime"), int),
    "hours": float,
    "started_at": TIME_US,
    "ended_at": MOMENT,
}
USAGE = {
    **dict.fromkeys(("total_hours", "total_vcpus_usage", "total_memory_mb_usage", "total_local_gb_usage"), float),
    "tenant_id": str,
    "start": TIME_US,
    "stop": TIME_US,
    "server_usages": [SERVER_USAGE],
}


def quotas(shape, **more) -> Answer:
    lasting = ("cores", "instances", "key_pairs", "metadata_items", "ram", "server_groups", "server_group_members")
    network = ("fixed_ips", "floating_ips", "security_groups", "security_group_rules")
    files = ("injected_files", "injected_file_content_bytes", "injected_file_path_bytes")
    ended = dict.fromkeys(network, until(35, shape)) | dict.fromkeys(files, until(56, shape))
    return ok({"quota_set": dict.fromkeys(lasting, shape) | ended | more})


CLOUD = {
    "GET /": ok({"versions": [(VERSION, OLD_VERSION)]}),
    "GET /v2": ok({"version": OLD_VERSION | {"media-types": [{"base": str, "type": str}]}}),
    "GET /v2.1": ok({"version": VERSION | {"media-types": [{"base": str, "type": str}]}}),
    "GET /v2.1/extensions": ok({"extensions": [EXTENSION]}),
    "GET /v2.1/extensions/{alias}": ok({"extension": EXTENSION}),
    "GET /v2.1/limits": ok({"limits": {"rate": [None], "absolute": LIMITS}}),
    "GET /v2.1/os-quota-sets/{project}": quotas(int, id=str),
    "GET /v2.1/os-quota-sets/{project}/defaults": quotas(int, id=str),
    "GET /v2.1/os-quota-sets/{project}/detail": quotas(dict.fromkeys(("limit", "in_use", "reserved"), int), id=str),
    "PUT /v2.1/os-quota-sets/{project}": quotas(int),
    "DELETE /v2.1/os-quota-sets/{project}": ACCEPTED,
    "GET /v2.1/os-simple-tenant-usage": page("tenant_usages", USAGE, 40),
    "GET /v2.1/os-simple-tenant-usage/{project}": ok({"tenant_usage": ({}, USAGE)}),
    "GET /v2.1/os-availability-zone": ok({"availabilityZoneInfo": [ZONE | {"hosts": None}]}),
    "GET /v2.1/os-availability-zone/detail": ok({"availabilityZoneInfo": [ZONE | {"hosts": ZONE_HOSTS}]}),
    "GET /v2.1/os-hypervisors": page("hypervisors", HYPERVISOR, 33),
    "GET /v2.1/os-hypervisors/detail": page("hypervisors", WHOLE_HYPERVISOR, 33),
    "GET /v2.1/os-hypervisors/statistics": ok({"hypervisor_statistics": CAPACITY | {"count": int}}),
    "GET /v2.1/os-hypervisors/{host}": ok({"hypervisor": WHOLE_HYPERVISOR}),
    "GET /v2.1/os-hypervisors/{host}/search": ok({"hypervisors": [HYPERVISOR]}),
    "GET /v2.1/os-hypervisors/{host}/servers": ok({"hypervisors": [HYPERVISOR | ON_HOST]}),
    "GET /v2.1/os-hypervisors/{host}/uptime": ok({"hypervisor": HYPERVISOR | {"uptime": str}}),
    "GET /v2.1/os-services": ok({"services": [SERVICE]}),
    "PUT /v2.1/os-services/{service}": ok(
        {"service": by_version({0: dict.fromkeys(("binary", "host", "status"), str), 53: SERVICE})}
    ),
    "GET /v2.1/os-aggregates": ok({"aggregates": [AGGREGATE]}),
    "POST /v2.1/os-aggregates": ok({"aggregate": NEW_AGGREGATE}),
    "GET /v2.1/os-aggregates/{aggregate}": ok({"aggregate": AGGREGATE}),
    "PUT /v2.1/os-aggregates/{aggregate}": ok({"aggregate": AGGREGATE}),
    "POST /v2.1/os-aggregates/{aggregate}/action": ok({"aggregate": AGGREGATE}),
    "DELETE /v2.1/os-aggregates/{aggregate}": ok(None),
}

# ---------------------------------------------------------------------------------------------------------------- proxies

BRIEF_IMAGE = LINKED | {"name": TEXT}
IMAGE = BRIEF_IMAGE | {
    **dict.fromkeys(("minDisk", "minRam", "progress", "OS-EXT-IMG-SIZE:size"), int),
    "status": ("ACTIVE", "SAVING", "ERROR", "DELETED", "UNKNOWN"),
    "created": TIME_Z,
    "updated": TIME_Z,
    "metadata": TEXTS,
    "server": optional(LINKED),
}
NETWORK = {"id": UUID, "label": str} | dict.fromkeys(
    (
        "bridge", "bridge_interface", "broadcast", "cidr", "cidr_v6", "created_at", "deleted", "deleted_at",
        "dhcp_server", "dhcp_start", "dns1", "dns2", "enable_dhcp", "gateway", "gateway_v6", "host", "injected", "mtu",
        "multi_host", "netmask", "netmask_v6", "priority", "project_id", "rxtx_base", "share_address", "updated_at",
        "vlan", "vpn_private_address", "vpn_public_address", "vpn_public_port",
    )
)  # fmt: skip
TENANT_NETWORK = {"id": UUID, "label": str, "cidr": str}
FLOATING_IP = {"id": UUID, "ip": str, "pool": str, "fixed_ip": TEXT, "instance_id": TEXT}
PROXIES = {
    "GET /v2.1/images": page("images", BRIEF_IMAGE, last=35),
    "GET /v2.1/images/detail": page("images", IMAGE, last=35),
    "GET /v2.1/images/{image}": ok({"image": IMAGE}, last=35),
    "DELETE /v2.1/images/{image}": Answer(204, last=35),
    **metadata("/v2.1/images/{image}", last=38),
    "GET /v2.1/os-security-groups": ok({"security_groups": [SECURITY_GROUP]}, last=35),
    "POST /v2.1/os-security-groups": ok({"security_group": SECURITY_GROUP}, last=35),
    "GET /v2.1/os-security-groups/{security_group}": ok({"security_group": SECURITY_GROUP}, last=35),
    "PUT /v2.1/os-security-groups/{security_group}": ok({"security_group": SECURITY_GROUP}, last=35),
    "DELETE /v2.1/os-security-groups/{security_group}": Answer(202, last=35),
    "POST /v2.1/os-security-group-rules": ok({"security_group_rule": RULE}, last=35),
    "DELETE /v2.1/os-security-group-rules/{security_group_rule}": Answer(202, last=35),
    "GET /v2.1/os-networks": ok({"networks": [NETWORK]}, last=35),
    "GET /v2.1/os-networks/{network}": ok({"network": NETWORK}, last=35),
    "GET /v2.1/os-tenant-networks": ok({"networks": [TENANT_NETWORK]}, last=35),
    "GET /v2.1/os-tenant-networks/{network}": ok({"network": TENANT_NETWORK}, last=35),
    "GET /v2.1/os-floating-ip-pools": ok({"floating_ip_pools": [{"name": str}]}, last=35),
    "GET /v2.1/os-floating-ips": ok({"floating_ips": [FLOATING_IP]}, last=35),
    "POST /v2.1/os-floating-ips": ok({"floating_ip": FLOATING_IP}, last=35),
    "GET /v2.1/os-floating-ips/{floatingip}": ok({"floating_ip": FLOATING_IP}, last=35),
    "DELETE /v2.1/os-floating-ips/{floatingip}": Answer(202, last=35),
}
ANSWERS = SERVERS | MIGRATIONS | PARTS | CLOUD | PROXIES
