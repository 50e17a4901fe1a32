"""Servers.

Problem: any step may be repeated, but a rebuild erases the root disk. And a replacement may need the volumes, ports and
addresses that the old server still has.

Idea: an update waits until the server is idle, and compares it with what is wanted. `release` gives up what a replacement
names, and `reclaim` takes it back. Disks are in `server_disks.py`, and NICs in `server_nics.py`.

Invariants:
- A rebuild is sent only while the idle server has another image or other user data than is wanted. So a repeated update
  does not erase the root disk again, and neither does a new name for the same image.
- A creation saves the ids of the existing volumes that it borrows before it builds the server, so undoing it keeps them.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Iterable, Sequence, Set
from dataclasses import replace
from functools import lru_cache
from typing import Any, Final

from scheduler.drivers.hypervisor import PowerAction
from scheduler.errors import RequestError
from scheduler.first_boot.servers import FirstBoot
from scheduler.first_boot.user_data import accept_user_data, check_user_data
from scheduler.lifecycle.servers.labels import Labels, check_tags
from scheduler.lifecycle.servers.needs import Need
from scheduler.lifecycle.servers.new_server import BlockDevice, DefaultNetwork, NewServer
from scheduler.lifecycle.servers.server_notes import ServerNotes
from scheduler.lifecycle.servers.server_operations import POWER_STATES
from scheduler.networks.ports import NewNic
from scheduler.networks.trial.drafts import Draft
from scheduler.records.types import ServerRecord, ServerState, VolumeState
from scheduler.requests.guests import ShowUserData
from scheduler.requests.ports import ListPorts
from scheduler.requests.server_changes import RebuildServer, RenameServer, ResizeServer
from scheduler.requests.servers import DeleteServer, SetServer, SwitchServer
from scheduler.stacks.hot.pacing import pace
from scheduler.stacks.hot.schema import BadProperty, Values, follow
from scheduler.stacks.resource_type import Cloud, Demand, Outcome, Preview, Resource, ResourceFailed, ResourceType, Step
from scheduler.stacks.types.compute import server_disks, server_nics, steps
from scheduler.stacks.types.compute.server_schema import ATTRIBUTES, PROPERTIES, attributes_of
from scheduler.stacks.types.compute.steps import entries, idle_server, known, metadata_of, show_server
from scheduler.stacks.types.lookups import UUID, differences, find, or_none, resolve, run_task, shown_name

_OWN: Final = ("port", "floating_ip", "volume_id")
_WITHOUT_DISK: Final = (ServerState.BUILDING, ServerState.ERROR, ServerState.DELETING)

_YAML_SLOWNESS: Final = 512
"""PyYAML can't be interrupted. At worst it takes this much longer for a character than the meter assumes."""


class Server(ResourceType):
    """A virtual machine. With the deletion policy `Snapshot`, it is backed up before it is deleted.

    A replacement takes over the ports, addresses and volumes that it names. If it boots from the same volume, the old
    server is shut down and deleted first.
    """

    name = "OS::Nova::Server"
    deletion_policies = ("Delete", "Retain", "Snapshot")
    destroys_only_on_request = True
    properties = PROPERTIES
    attributes = ATTRIBUTES
    changes_attributes = {"name": ("instance_name",), "networks": ("addresses", "first_address")}

    def validate(self, properties: Values) -> None:
        """Check the block devices, networks, metadata, tags and user data, and refuse `personality`. Raises BadProperty."""
        server_disks.validate(properties)
        server_nics.validate(properties)
        steps.check_metadata(properties)
        if known(properties["personality"]):
            raise BadProperty("personality is not supported: use write_files in a cloud-config", "personality")
        try:
            tags = known(properties["tags"]) or ()
            check_tags([each for each in tags if isinstance(each, str)])
        except RequestError as error:
            raise BadProperty(str(error), "tags") from None
        _check_user_data(known(properties["user_data"]) or "")

    def waits_for(self, properties: Values) -> Iterable[Hashable]:
        """Yield the keys of the subnets that the server's ports may need, and of the routers for its floating IPs."""
        if server_nics.is_automatic(properties):  # the cloud may choose the stack's own network
            yield "subnet"
        for _, each in entries(properties, "networks"):
            yield ("subnet on", each["network"])
            if isinstance(each["port"], str):  # given by its id, so it may be on any of the stack's subnets
                yield "subnet"
            if each["floating_ip"]:
                yield from ("router interface", "router gateway")

    def replacing(self, old: Values, new: Values, changed: Set[str]) -> Set[str]:
        """Return the properties that force a replacement. For flavor, image and user data, their update policies decide."""
        in_place = ["RESIZE", "IGNORE"]
        if not server_disks.boot_indexes(new):  # a server that boots from a volume is replaced instead
            in_place.append("REBUILD")
        by_policy = {name for name in ("flavor", "image", "user_data") if new[f"{name}_update_policy"] not in in_place}
        return super().replacing(old, new, changed) | (changed & by_policy)

    def effect(self, new: Values, changed: Set[str], *, is_replaced: bool) -> str:
        """Return a plan's warning for a change: that the root disk is lost, or that the server restarts. Else empty."""
        policies = {new[f"{name}_update_policy"] for name in changed & {"flavor", "image", "user_data"}}
        if is_replaced or "REBUILD" in policies:
            return "" if server_disks.boot_indexes(new) else "the contents of its root disk are lost"
        return "it restarts" if "RESIZE" in policies else ""

    async def demand(self, preview: Preview, properties: Values, old: Resource | None) -> Demand:
        """Return the ports and the room that a creation or update takes. New servers that are alike share one answer."""
        properties = await preview.without_own_names(self, properties, old)
        key = old.id if old else _demand_key(properties)
        if key not in preview.known_demands:
            preview.known_demands[key] = await self._demand(preview, properties, old)
        return preview.known_demands[key]

    async def _demand(self, preview: Preview, properties: Values, old: Resource | None) -> Demand:
        """Check the server's ports and placement with the cloud, and work out its demand, without the cache."""
        nics = []
        if old is None or old.properties["networks"] != properties["networks"]:
            await server_nics.check_ports(preview, properties)
            nics = await server_nics.wanted_nics(preview, properties)
        if server_nics.is_automatic(properties):
            ports = len(nics)
        else:
            ports = sum(not (each["port"] or each["allocate_network"]) for _, each in entries(properties, "networks"))
        if old is None:
            need = await _new_need(preview, properties, nics)
        else:
            ports -= len(old.data.get("nics", {}).keys() & old.data.get("own_ports", {}).keys())
            need = await _changed_need(preview, properties, old)
        needs = await steps.checked(preview, need) if need else ()
        return Demand({"ports": max(ports, 0)}, needs)

    async def wiring(self, preview: Preview, properties: Values, old: Resource | None) -> Sequence[Draft]:
        """Draft the server's NICs and floating IPs for a plan. Nothing if an update leaves `networks` as it is."""
        if old and old.properties["networks"] == properties["networks"]:
            return ()
        return await server_nics.wiring(preview, properties)

    def held_ports(self, resource: Resource) -> Collection[str]:
        """Return the ids of the ports that the server has made for itself."""
        return list(resource.data.get("own_ports", ()))

    async def data_at_risk(self, resource: Resource) -> str:
        """Describe the volumes that would be deleted with the server. Empty if there are none."""
        volumes = await server_disks.volumes_to_delete(resource)
        return " and ".join(steps.volume_text(each) for each in volumes if each.state is not VolumeState.CREATING)

    async def deleted_along(self, resource: Resource) -> Collection[str]:
        """Return the ids of the volumes that would be deleted with the server."""
        return [each.id for each in await server_disks.volumes_to_delete(resource)]

    async def create(self, step: Step) -> Outcome:
        """Build the server with its ports and volumes. Existing volumes are noted first, so that undoing it keeps them."""
        devices = await server_disks.block_devices(step, step.properties)
        if borrowed := [each.volume for each in devices if each.volume]:
            await step.save(borrowed=borrowed, predecessor=step.predecessor_id)
        await _build(step, devices)
        if borrowed:
            await step.save(is_built=True)
        return await self._outcome(step)

    async def update(self, step: Step, old: Values, changed: Set[str]) -> Outcome:
        """Apply the changed labels, name, flavor and networks. Then rebuild it if its image or user data asks for that."""
        given = step.properties
        server = (await idle_server(step, step.id)).record
        if changed & {"metadata", "tags"}:
            labels = replace(_labels(given), clear_tags="tags" in changed, clear_metadata="metadata" in changed)
            await step.ask(SetServer(step.id, step.project, labels=labels))
        name = given["name"] or step.default_name
        if "name" in changed and shown_name(server) != name:
            await run_task(step, RenameServer(step.id, step.project, name, any_name=True))
        if "flavor" in changed:
            flavor = await find(step, "nova.flavor", given["flavor"])
            if not server.has_flavor(flavor):
                await run_task(step, ResizeServer(step.id, step.project, flavor.id, or_hard=True))
        if "networks" in changed:
            await server_nics.converge(step)
        await _rebuild(step, server, changed)
        return await self._outcome(step)

    async def delete(self, step: Step) -> None:
        """Delete the server with its own ports and the volumes that go with it. The policy `Snapshot` backs it up first."""
        if step.deletion_policy == "Snapshot":
            server = await or_none(show_server(step, step.id))
            if server and server.record.state not in _WITHOUT_DISK:
                await steps.back_up(step, server=step.id)
        await server_disks.delete(step)
        await server_nics.delete(step)

    async def observe(self, resource: Resource, last: Outcome) -> Outcome | None:
        """Read the server's attributes, and report its differences, a failure, or that it does not answer.

        None if it is gone.
        """
        server = await or_none(show_server(resource, resource.id))
        if server is None or server.record.state is ServerState.DELETING:
            return None
        record = server.record
        ports = await resource.ask(ListPorts(resource.project, resource.id))
        found = _differences(resource, record, last) if last.attributes and resource.data else {}
        attached = {port.record.id for port in ports}
        if missing := resource.data.get("nics", {}).keys() - attached:
            found["networks"] = f"port {min(missing)} is not attached"
        fault = server.loss
        if record.state is ServerState.ERROR:
            fault = record.fault or "the server has failed"
        doubt = f"it does not answer ({server.silence})" if server.silence else ""
        attributes = await attributes_of(resource, server, ports)
        return Outcome(attributes, differences=found, fault=fault, doubt=doubt)

    async def release(self, step: Step, successor: Values) -> None:
        """Let go of the volumes, ports and addresses that the replacement names. A failed server is deleted for that."""
        server = await or_none(idle_server(step, step.id))
        # Nothing can be unplugged from a lost server.
        if server and server.record.state is ServerState.ERROR and step.deletion_policy != "Retain":
            kept = tuple(each.volume for each in await server_disks.block_devices(step, successor))
            await run_task(step, DeleteServer(step.id, step.project, keep_volumes=kept + server_disks.protected(step)))
        await server_disks.release(step, successor)
        if not server_nics.is_automatic(successor):
            await server_nics.release(step, successor)

    async def reclaim(self, step: Step) -> None:
        """Take back the volumes and NICs that `release` gave up. If it deleted the server, build that again."""
        devices = server_disks.released(step)
        has_released_boot_volume = any(each.boot for each in devices)
        server = await or_none(idle_server(step, step.id))
        if not server and not has_released_boot_volume:
            return
        if has_released_boot_volume:
            await _build(step, devices)
            await _switch_power(step, PowerAction.START)
        for each in devices:
            await steps.attach(step, each.volume, step.id, each.delete_with_server)
        if not server_nics.is_automatic(step.properties):
            await server_nics.converge(step)
        await step.save(released=[], backup_number=step.data.get("backup_number", 0) + 1)

    async def suspend(self, step: Step) -> None:
        await _switch_power(step, PowerAction.SUSPEND)

    async def resume(self, step: Step) -> None:
        await _switch_power(step, PowerAction.RESUME)

    async def _outcome(self, step: Step) -> Outcome:
        """Read the server's attributes at the end of a step. Raises ResourceFailed if it has failed or is gone."""
        outcome = await self.observe(step, Outcome())
        if outcome is None:
            raise ResourceFailed("the server was deleted outside the stack")
        if outcome.fault:
            raise ResourceFailed(outcome.fault)
        return Outcome(outcome.attributes)


def _labels(properties: Values) -> Labels:
    """Return the tags and the metadata in a server's properties."""
    return Labels(tuple(properties["tags"] or ()), metadata_of(properties))


def _differences(resource: Resource, server: ServerRecord, last: Outcome) -> dict[str, str]:
    """Return, by property, how a server's name, metadata, tags, flavor and image differ from what is wanted.

    Flavor and image are compared with what the stack has set: their names may mean others by now.
    """
    given = resource.properties
    wanted = {
        "name": given["name"] or resource.default_name,
        "metadata": metadata_of(given),
        "tags": None if given["tags"] is None else set(given["tags"]),
        "flavor": follow(last.attributes, ("flavor", "original_name")),
        "image": follow(last.attributes, ("image", "id")),
    }
    actual = {
        "name": shown_name(server),
        "metadata": server.metadata,
        "tags": server.tags,
        "flavor": server.flavor,
        "image": server.image_id,
    }
    return differences(wanted, actual)


@lru_cache(maxsize=4)  # the members of a group share their cloud-config, and parsing it is slow
def _check_user_data(user_data: str) -> None:
    """Raise BadProperty if the cloud would refuse this user data."""
    if "cloud-config" in user_data:
        pace(len(user_data) * _YAML_SLOWNESS)
    try:
        check_user_data(user_data.encode())
    except RequestError as error:
        raise BadProperty(str(error), "user_data") from None


async def _user_data(step: Step) -> bytes:
    """Return the server's checked user data: the property's text, or that of the config that it refers to."""
    text = step.properties["user_data"] or ""
    if UUID.fullmatch(text):
        data = await step.data_of(text)
        text = data.get("config")
        if text is None:
            raise ResourceFailed("user_data refers to no config: use a SoftwareConfig, CloudConfig or MultipartMime")
    try:
        return await accept_user_data(text.encode(), step.project)
    except RequestError as error:
        raise BadProperty(str(error), "user_data") from None


async def _placement(cloud: Cloud, properties: Values, devices: Iterable[BlockDevice]) -> dict[str, Any]:
    """Return the fields that decide where a server goes, which `NewServer` and `Need` share, as far as they are known."""
    given_hints = known(properties["scheduler_hints"]) or {}
    hints = {key: known(each) for key, each in given_hints.items()}
    image = None if server_disks.boot_indexes(properties) else known(properties["image"])
    fields: dict[str, Any] = {
        "flavor": await resolve(cloud, "nova.flavor", properties["flavor"]),
        "image": await resolve(cloud, "glance.image", image),
        "zone": known(properties["availability_zone"]) or "",
        "group": await resolve(cloud, "nova.server_group", hints.get("group")),
        "storage": hints.get("storage") or "",
        "block_devices": tuple(devices),
    }
    for hint, name in (("same_host", "same_host_as"), ("different_host", "different_host_from")):
        servers = hints[hint] if isinstance(hints.get(hint), list) else [hints.get(hint)]
        ids = [await resolve(cloud, "nova.server", str(each)) for each in servers if known(each)]
        fields[name] = tuple(ids)
    return fields


def _demand_key(properties: Values) -> str:
    """Return a cache key that is equal for new servers that ask the same of the cloud.

    It is equal also if each has its own planned port, floating IP or volume.
    """
    parts = [
        properties[name] for name in ("flavor", "image", "availability_zone", "scheduler_hints", "security_groups")
    ]
    for name in ("networks", *server_disks.PROPERTIES):
        parts.append((name, bool(properties[name])))
        for _, entry in entries(properties, name):
            for key, each in entry.items():
                is_planned = key in _OWN and each and not known(each)
                parts.append(True if is_planned else each)
    return repr(parts)


async def _new_need(preview: Preview, properties: Values, nics: Iterable[server_nics.Nic]) -> Need | None:
    """Return what a new server needs of hosts and storage, for a plan. None if its flavor is not known yet."""
    if not known(properties["flavor"]):
        return None
    devices = await server_disks.block_devices(preview, properties)
    fields = await _placement(preview, properties, devices)
    group = follow(properties, ("scheduler_hints", "group"))
    if planned := preview.planned(group):
        _, group_properties = planned
        if policy := known(follow(group_properties, ("policies", 0))):
            fields |= {"planned_group": group.resource, "policy": policy}
    return Need(
        cards=tuple(NewNic(nic.network) for nic in nics),
        security_groups=await server_nics.security_groups(preview, properties),
        planned_root=not fields["image"] and not any(each.boot for each in devices),
        **fields,
    )


async def _changed_need(preview: Preview, properties: Values, old: Resource) -> Need | None:
    """Return what an existing server needs for a new flavor or image, for a plan. None if it gets neither."""
    new = {name: known(properties[name]) for name in ("flavor", "image") if properties[name] != old.properties[name]}
    flavor = await resolve(preview, "nova.flavor", new.get("flavor"))
    image = await resolve(preview, "glance.image", new.get("image"))
    return Need(flavor, image, server=old.id) if flavor or image else None


async def _build(step: Step, devices: Iterable[BlockDevice]) -> None:
    """Create the server's ports, then the server with these block devices, and associate its floating IPs."""
    given = step.properties
    labels = _labels(step.properties)
    keys = (given["key_name"],) if given["key_name"] else ()
    user_data = await _user_data(step)
    boot = FirstBoot(key_pairs=keys, user_data=user_data, password=given["admin_pass"] or "")
    placement = await _placement(step, given, devices)
    nics = await server_nics.prepare(step)
    wanted = NewServer(
        given["name"] or step.default_name,
        step.project,
        id=step.id,
        any_name=True,
        first_boot=boot,
        config_drive=bool(given["config_drive"] or labels.metadata) or boot != FirstBoot(),
        labels=labels,
        notes=ServerNotes(auto_disk_config=given["diskConfig"] == "AUTO"),
        cards=[NewNic("", port=nic.port, tag=nic.tag) for nic in nics],
        security_groups=() if nics else await server_nics.security_groups(step, given),
        no_network=not server_nics.is_automatic(given),
        default_network=DefaultNetwork.PROJECT,
        spread_key=step.group_id,
        replaces=step.predecessor_id,
        **placement,
    )
    await server_disks.build(step, wanted)
    await server_nics.associate_floating_ips(step)


async def _rebuild(step: Step, server: ServerRecord, changed: Set[str]) -> None:
    """Rebuild the server, which erases its root disk, if its image differs from the wanted one.

    Other user data does the same under the update policy REBUILD.
    """
    image = server.image_id
    boot = FirstBoot()
    if "image" in changed:
        image = await resolve(step, "glance.image", step.properties["image"])
    if "user_data" in changed and step.properties["user_data_update_policy"] == "REBUILD":
        user_data = await _user_data(step)
        as_stored = await accept_user_data(user_data, step.project)
        present = await step.ask(ShowUserData(step.id, step.project))
        if present not in (user_data, as_stored):
            boot = FirstBoot(user_data=user_data, no_user_data=not user_data)
    if image != server.image_id or boot != FirstBoot():
        await run_task(step, RebuildServer(step.id, step.project, image, boot))


async def _switch_power(step: Step, action: PowerAction) -> None:
    """Apply a power action, such as start or suspend, once the server is idle. Do nothing if its state rules it out."""
    server = await idle_server(step, step.id)
    if server.record.state in POWER_STATES[action]:
        await run_task(step, SwitchServer(step.id, step.project, action))


TYPES: Final = (Server(),)
