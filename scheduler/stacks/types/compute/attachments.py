"""Attachments of volumes. One has no id in the cloud, so it saves its `link` before it makes it, and undoes only that."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Set
from functools import partial
from string import ascii_lowercase
from typing import Final

from scheduler.requests.volumes import ShowVolume
from scheduler.stacks.hot.schema import Property, Values
from scheduler.stacks.resource_type import Outcome, Resource, ResourceFailed, ResourceType, Step
from scheduler.stacks.types.compute.steps import attach, detach, idle_volume, known
from scheduler.stacks.types.lookups import or_none, resolve

_text = partial(Property, "string", on_change="update")


class VolumeAttachment(ResourceType):
    """Attaches a volume to a server. A volume without a zone of its own is moved if the server can't reach it."""

    name = "OS::Cinder::VolumeAttachment"
    is_link = True
    properties = {
        "instance_uuid": _text("The server.", required=True, refers_to="nova.server"),
        "volume_id": _text("The volume.", required=True, refers_to="cinder.volume"),
        "mountpoint": _text("Such as `/dev/vdb`. Volumes are attached in this order, but the host chooses the names."),
    }

    def provides(self, properties: Values) -> Iterable[Hashable]:
        return [("disk of", properties["instance_uuid"], _letter(properties))]

    def waits_for(self, properties: Values) -> Iterable[Hashable]:
        return [
            ("disk of", properties["instance_uuid"], each) for each in ascii_lowercase if each < _letter(properties)
        ]

    def replacing(self, old: Values, new: Values, changed: Set[str]) -> Set[str]:
        return changed & {"volume_id"}  # its reference is the volume's id

    async def create(self, step: Step) -> Outcome:
        volume_id = await resolve(step, "cinder.volume", step.properties["volume_id"])
        server_id = await resolve(step, "nova.server", step.properties["instance_uuid"])
        if "link" not in step.data and (volume := await idle_volume(step, volume_id)).server:
            raise ResourceFailed(f"volume {volume.record.name} is attached to server {volume.server}; detach it first")
        if step.data.get("link") != [volume_id, server_id]:
            await self.delete(step)
            await step.save(link=[volume_id, server_id])
        await attach(step, volume_id, server_id)
        return Outcome(physical_id=volume_id)

    async def delete(self, step: Step) -> None:
        if link := step.data.get("link"):
            await detach(step, *link)

    async def observe(self, resource: Resource, last: Outcome) -> Outcome | None:
        volume_id, server_id = resource.data.get("link") or (resource.id, "")
        volume = await or_none(resource.ask(ShowVolume(volume_id, resource.project)))
        is_attached = volume and volume.server and server_id in ("", volume.record.server_id)
        return Outcome(physical_id=volume_id) if is_attached else None

    async def release(self, step: Step, successor: Values) -> None:
        if step.data.get("link"):
            await self.delete(step)
            await step.save(link=None)

    async def reclaim(self, step: Step) -> None:
        await self.create(step)


def _letter(properties: Values) -> str:
    return str(known(properties["mountpoint"]) or "")[-1:]


TYPES: Final = (VolumeAttachment(),)
