"""A server as Nova shows it.

Nova has a status, a VM state, a task state and a power state. All four follow from the record and its open task.

A list keeps each server's JSON text with its summary. The text has two parts. The larger one says what the server is and
where, and is used again when only its state, labels or lock have changed.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final, NamedTuple

from orjson import Fragment, dumps

from ringstead.api.compute.flavors import all_specs
from ringstead.api.compute.versions import at_least, links, reference, since
from ringstead.api.core.call import Call, Json, time_us, time_z
from ringstead.api.core.cloud import (
    gibibytes,
    zone_label,
)
from scheduler.drivers.hypervisor import PowerAction
from scheduler.first_boot.guest import hostname_for
from scheduler.lifecycle.servers.summaries import ServerSummary
from scheduler.records.types import (
    MARKED_FAILED,
    ServerRecord,
    ServerState,
)
from scheduler.transactions.display_names import displayed

FORMS_MAX: Final = 4
"""Kept for one server; they differ by microversion, role and URL."""
_WITH_PROGRESS: Final = frozenset(("ACTIVE", "BUILD", "REBUILD", "RESIZE", "VERIFY_RESIZE", "MIGRATING"))
_EXTENDED: Final = ("OS-EXT-", "OS-SRV-USG:", "os-extended-volumes:", "config_drive", "key_name", "security_groups")
"""How the names of the fields begin that answers to an update or a rebuild have only from 2.75 on."""
_STATES: Final = {
    ServerState.BUILDING: ("BUILD", "building", 0),
    ServerState.ACTIVE: ("ACTIVE", "active", 1),
    ServerState.STOPPED: ("SHUTOFF", "stopped", 4),
    ServerState.PAUSED: ("PAUSED", "paused", 3),
    ServerState.SUSPENDED: ("SUSPENDED", "suspended", 7),
    ServerState.ERROR: ("ERROR", "error", 0),
    ServerState.DELETING: ("ACTIVE", "active", 0),  # Nova has only a task state for this; DELETED means gone
}


class NovaTaskNames(NamedTuple):
    """Nova's words for a kind of task: in the list of actions, as task state, and as status if that changes meanwhile."""

    action: str
    task_state: str | None = None
    status: str = ""


WORK: Final = {
    "build": NovaTaskNames("create", "spawning"),
    "delete": NovaTaskNames("delete", "deleting"),
    "migrate": NovaTaskNames("live-migration", "migrating", "MIGRATING"),
    "evacuate": NovaTaskNames("evacuate", "rebuilding", "REBUILD"),
    "failover": NovaTaskNames("evacuate", "rebuilding", "REBUILD"),
    "resize": NovaTaskNames("resize", "resize_migrating", "RESIZE"),
    "rebuild": NovaTaskNames("rebuild", "rebuilding", "REBUILD"),
    "unshelve": NovaTaskNames("unshelve", "unshelving"),
    "rescue": NovaTaskNames("rescue", "rescuing"),
    "unrescue": NovaTaskNames("unrescue", "unrescuing", "RESCUE"),
    "capture": NovaTaskNames("createImage", "image_uploading"),
    "backup": NovaTaskNames("createBackup", "image_backup"),
    "restart": NovaTaskNames("start", "powering-on"),
    "nic-add": NovaTaskNames("attach_interface"),
    "nic-remove": NovaTaskNames("detach_interface"),
    PowerAction.START.name: NovaTaskNames("start", "powering-on"),
    PowerAction.SHUT_DOWN.name: NovaTaskNames("stop", "powering-off"),
    PowerAction.CUT.name: NovaTaskNames("stop", "powering-off"),
    PowerAction.REBOOT.name: NovaTaskNames("reboot", "rebooting", "REBOOT"),
    PowerAction.RESET.name: NovaTaskNames("reboot", "rebooting_hard", "HARD_REBOOT"),
    PowerAction.PAUSE.name: NovaTaskNames("pause", "pausing"),
    PowerAction.UNPAUSE.name: NovaTaskNames("unpause", "unpausing"),
    PowerAction.SUSPEND.name: NovaTaskNames("suspend", "suspending"),
    PowerAction.RESUME.name: NovaTaskNames("resume", "resuming"),
}
_NO_TEXT: Final = Fragment(b"")
_NO_WORK: Final = NovaTaskNames("")
_SETTLED: Final = (ServerState.ACTIVE, ServerState.STOPPED)


@dataclass(slots=True)
class _Text:
    """A server's JSON. `changing` was made from `record` and `host_status`."""

    lasting: Fragment
    changing: Fragment = _NO_TEXT
    record: ServerRecord | None = None
    host_status: str | None = None


def server_views(call: Call, servers: Iterable[ServerSummary]) -> list[Json]:
    """Return the servers as /servers/detail shows them. Callers must not modify them."""
    admin = call.admin
    form, views = (dict, call.version, admin, call.url), []
    for server in servers:
        record, view = server.rendered.get(form, (None, None))
        if record is not server.record:
            view = _lasting_fields(call, server, admin) | _changing_fields(server, call.version[1])
            _keep(server.rendered, form, (server.record, view))
        views.append(view)
    return views


def server_texts(call: Call, host_status: Mapping[str, str] | None, servers: Iterable[ServerSummary]) -> list[Fragment]:
    """The same as JSON text. `host_status` is by the host's name, if the answer has that field.

    A server is two items, the halves of its object: the comma that orjson writes between them joins them.
    """
    admin = call.admin
    form, minor, halves = f"{call.version} {admin} {call.url}", call.version[1], list[Fragment]()
    for server in servers:
        text = server.rendered.get(form)
        if text is None:
            _keep(server.rendered, form, text := _Text(Fragment(dumps(_lasting_fields(call, server, admin))[:-1])))
        status = None if host_status is None else host_status.get(server.host, "")
        if text.record is not server.record or text.host_status != status:
            fields = _changing_fields(server, minor)
            if status is not None:
                fields["host_status"] = status
            text.changing = Fragment(dumps(fields)[1:])
            text.record = server.record
            text.host_status = status
        halves += text.lasting, text.changing
    return halves


def _keep(forms: dict[object, Any], form: object, value: object) -> None:
    forms[form] = value
    if len(forms) > FORMS_MAX:
        del forms[next(iter(forms))]


def brief_view(call: Call, record: ServerRecord) -> Json:
    """A server as /servers lists it."""
    return {"id": record.id, "name": displayed(record), "links": links(call, f"servers/{record.id}")}


def server_answer(call: Call, server: ServerSummary) -> Json:
    groups = [server.record.group_id] if server.record.group_id else []
    return {"server": server_views(call, [server])[0] | since(call, 71, server_groups=groups)}


def changed_server_view(call: Call, server: ServerSummary) -> Json:
    view: Json = server_answer(call, server)["server"]
    if at_least(call, 75):
        return view
    basic = {name: value for name, value in view.items() if not name.startswith(_EXTENDED)}
    return basic | {"addresses": plain_addresses_view(server)}


def _lasting_fields(call: Call, server: ServerSummary, admin: bool) -> Json:
    """The fields that do not depend on the record's status: see `ServerSummary.rendered`."""
    record = server.record
    host_id = "" if record.is_offloaded else record.host_id
    view: Json = {
        "id": record.id,
        "name": displayed(record),
        "tenant_id": record.project,
        "user_id": record.creator,
        "hostId": host_id and _host_id(record.project, host_id),
        "image": reference(call, "images", record.image_id) if record.image_id else "",
        "flavor": _flavor(record)
        if at_least(call, 47)
        else reference(call, "flavors", server.flavor_id or record.flavor),
        "created": time_z(record.created_s),
        "addresses": addresses_view(server),
        "accessIPv4": record.access_ipv4,
        "accessIPv6": record.access_ipv6,
        "links": links(call, f"servers/{record.id}"),
        "key_name": server.key_pairs[0] if server.key_pairs else None,
        "config_drive": "True" if server.config_drive else "",
        "OS-DCF:diskConfig": "AUTO" if record.auto_disk_config else "MANUAL",
        "OS-EXT-AZ:availability_zone": zone_label(server.zone),
        "OS-SRV-USG:launched_at": time_us(record.created_s) if record.vm_uuid else None,
        "OS-SRV-USG:terminated_at": None,
        "os-extended-volumes:volumes_attached": [
            {"id": key} | since(call, 3, delete_on_termination=deleted) for key, deleted in server.volumes.items()
        ],
    }
    if server.security_groups or call.keeps_old_forms:
        view["security_groups"] = [{"name": name} for name in server.security_groups]
    if at_least(call, 63):
        view["trusted_image_certificates"] = None
    if admin:
        view |= _for_admins(call, server)
    return view


def _changing_fields(server: ServerSummary, minor: int) -> Json:
    record = server.record
    status, vm_state, task_state, power_state = states_of(server)
    view: Json = {
        "metadata": record.metadata,
        "updated": time_z(record.updated_s or record.created_s),
        "status": status,
        "OS-EXT-STS:vm_state": vm_state,
        "OS-EXT-STS:task_state": task_state,
        "OS-EXT-STS:power_state": power_state,
    }
    if status in _WITH_PROGRESS:
        view["progress"] = int(server.progress * 100)
    if record.fault:
        view["fault"] = {"code": 500, "message": record.fault, "created": view["updated"]}
    if minor >= 9:
        view["locked"] = bool(record.locked_by)
    if minor >= 19:
        view["description"] = record.description or None
    if minor >= 26:
        view["tags"] = record.tags
    if minor >= 73:
        view["locked_reason"] = record.locked_reason or None
    return view


@lru_cache(1 << 14)
def _host_id(project: str, host_id: str) -> str:
    return hashlib.sha224((project + host_id).encode()).hexdigest()


def states_of(server: ServerSummary) -> tuple[str, str, str | None, int]:
    """Return a server's status, VM state, task state and power state."""
    record, work = server.record, WORK.get(server.work, _NO_WORK)
    status, vm_state, power_state = _STATES[record.state]
    if server.is_stalled and record.state is ServerState.ACTIVE:
        status, vm_state, power_state = _STATES[ServerState.PAUSED]
    if record.state in _SETTLED:
        if record.rescue_image and server.work != "rescue":
            status, vm_state = "RESCUE", "rescued"
        elif record.is_offloaded:
            status, vm_state = "SHELVED_OFFLOADED", "shelved_offloaded"
        elif record.shelved and record.state is ServerState.STOPPED:
            status, vm_state = "SHELVED", "shelved"
        elif record.resized_from:
            status, vm_state = "VERIFY_RESIZE", "resized"
    if record.fault == MARKED_FAILED:
        status, vm_state = "ERROR", "error"
    return work.status or status, vm_state, work.task_state, power_state


def hostname_of(server: ServerSummary) -> str:
    return server.hostname or hostname_for(server.record.name)


def _for_admins(call: Call, server: ServerSummary) -> Json:
    record, host = server.record, server.host or None
    found: Json = {
        "OS-EXT-SRV-ATTR:host": host,
        "OS-EXT-SRV-ATTR:hypervisor_hostname": host,
        "OS-EXT-SRV-ATTR:instance_name": record.name,
    }
    if at_least(call, 3):
        found |= {
            "OS-EXT-SRV-ATTR:hostname": hostname_of(server),
            "OS-EXT-SRV-ATTR:root_device_name": server.traits.root_device,
            "OS-EXT-SRV-ATTR:kernel_id": "",
            "OS-EXT-SRV-ATTR:ramdisk_id": "",
            "OS-EXT-SRV-ATTR:launch_index": record.launch_index,
            "OS-EXT-SRV-ATTR:reservation_id": record.reservation_id or None,
            "OS-EXT-SRV-ATTR:user_data": None,  # it often holds secrets, so only the answer for one server has it
        }
    return found


def _flavor(record: ServerRecord) -> Json:
    return {
        "original_name": record.flavor,
        "vcpus": record.vcpus,
        "ram": record.memory_mib,
        "disk": 0 if record.boots_from_volume else gibibytes(record.disk_bytes),
        "ephemeral": gibibytes(record.options.ephemeral_bytes),
        "swap": record.options.swap_bytes >> 20,
        "extra_specs": all_specs(record.options),
    }


def addresses_view(server: ServerSummary) -> Json:
    """The addresses by the name of the network."""
    found: Json = {}
    for each in server.addresses:
        found.setdefault(each.network, []).append(
            {
                "addr": each.address,
                "version": 6 if ":" in each.address else 4,
                "OS-EXT-IPS:type": "floating" if each.floating else "fixed",
                "OS-EXT-IPS-MAC:mac_addr": each.mac,
            }
        )
    return found


def plain_addresses_view(server: ServerSummary) -> Json:
    """Return `addresses_view` without type and MAC."""
    return {
        network: [{"addr": each["addr"], "version": each["version"]} for each in addresses]
        for network, addresses in addresses_view(server).items()
    }
