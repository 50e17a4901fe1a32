"""GET /extensions. Since v2.1 the list is fixed, but older clients look in it before they use a feature.

Nova lists every extension that it ever had. This list has only those whose routes and fields work here.
"""

from __future__ import annotations

from typing import Final

from ringstead.api.compute.versions import PREFIX, UPDATED
from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.routes import Routes, Rule

_EXTENSIONS: Final = {
    "OS-DCF": ("DiskConfig", "The disk configuration of a server."),
    "OS-EXT-AZ": ("ExtendedAvailabilityZone", "The zone of a server."),
    "OS-EXT-IMG-SIZE": ("ImageSize", "The size of an image."),
    "OS-EXT-IPS": ("ExtendedIps", "Whether an address is fixed or floating."),
    "OS-EXT-IPS-MAC": ("ExtendedIpsMac", "The MAC that belongs to an address."),
    "OS-EXT-SRV-ATTR": ("ExtendedServerAttributes", "The host of a server."),
    "OS-EXT-STS": ("ExtendedStatus", "VM state, task state and power state."),
    "OS-SCH-HNT": ("SchedulerHints", "Hints for the placement of a new server."),
    "OS-SRV-USG": ("ServerUsage", "When a server was launched."),
    "os-access-ips": ("AccessIPs", "The access addresses of a server."),
    "os-admin-actions": ("AdminActions", "Reset the state of a server."),
    "os-aggregates": ("Aggregates", "Host aggregates."),
    "os-attach-interfaces": ("AttachInterfaces", "Attach and detach ports."),
    "os-availability-zone": ("AvailabilityZone", "List and choose zones."),
    "os-block-device-mapping-v2-boot": ("BlockDeviceMappingV2Boot", "Create a server with volumes."),
    "os-config-drive": ("ConfigDrive", "Config drives."),
    "os-console-output": ("ConsoleOutput", "The console log of a server on a libvirt host."),
    "os-consoles": ("Consoles", "VNC and serial consoles."),
    "os-evacuate": ("Evacuate", "Evacuate a server from a failed host."),
    "os-extended-volumes": ("ExtendedVolumes", "The volumes of a server."),
    "os-flavor-access": ("FlavorAccess", "Private flavors."),
    "os-flavor-extra-specs": ("FlavorExtraSpecs", "Extra specs of flavors."),
    "os-flavor-manage": ("FlavorManage", "Create and delete flavors."),
    "os-floating-ip-pools": ("FloatingIpPools", "List external networks."),
    "os-floating-ips": ("FloatingIps", "Floating IPs."),
    "os-hypervisors": ("Hypervisors", "Hosts and their capacity."),
    "os-instance-actions": ("InstanceActions", "What was done with a server."),
    "os-keypairs": ("Keypairs", "Key pairs."),
    "os-lock-server": ("LockServer", "Lock and unlock a server."),
    "os-migrate-server": ("MigrateServer", "Move a server to another host."),
    "os-migrations": ("Migrations", "List migrations."),
    "os-multiple-create": ("MultipleCreate", "Create several servers with one request."),
    "os-networks": ("Networks", "List networks."),
    "os-pause-server": ("PauseServer", "Pause and unpause a server."),
    "os-quota-sets": ("Quotas", "Quotas of projects."),
    "os-rescue": ("Rescue", "Boot a server from a rescue image."),
    "os-security-groups": ("SecurityGroups", "Security groups and their rules."),
    "os-server-diagnostics": ("ServerDiagnostics", "The load of a server."),
    "os-server-groups": ("ServerGroups", "Server groups."),
    "os-server-password": ("ServerPassword", "The encrypted password of a server."),
    "os-server-sort-keys": ("ServerSortKeys", "Sort a list of servers."),
    "os-server-start-stop": ("ServerStartStop", "Start and stop a server."),
    "os-services": ("Services", "Enable and disable hosts."),
    "os-shelve": ("Shelve", "Shelve and unshelve a server."),
    "os-simple-tenant-usage": ("SimpleTenantUsage", "The usage of projects."),
    "os-suspend-server": ("SuspendServer", "Suspend and resume a server."),
    "os-tenant-networks": ("OSTenantNetworks", "List the networks that a project can use."),
    "os-used-limits": ("UsedLimits", "How much of each limit is used."),
    "os-user-data": ("UserData", "User data for a new server."),
    "os-volumes": ("Volumes", "Attach and detach volumes."),
}

routes = Routes(f"{PREFIX}/extensions")


def _view(alias: str) -> Json:
    name, description = _EXTENSIONS[alias]
    namespace = "http://docs.openstack.org/compute/ext/fake_xml"
    return {
        "alias": alias,
        "name": name,
        "description": description,
        "namespace": namespace,
        "updated": UPDATED,
        "links": [],
    }


@routes.get("", Rule.READER)
async def _list(call: Call) -> Json:
    return {"extensions": [_view(alias) for alias in _EXTENSIONS]}


@routes.get("/{alias}", Rule.READER)
async def _show(call: Call) -> Json:
    if call.path("alias") not in _EXTENSIONS:
        raise ApiError(404, f"there is no extension {call.path('alias')!r}")
    return {"extension": _view(call.path("alias"))}
