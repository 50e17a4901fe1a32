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
        """Return the key by which the server's attachments with later device letters wait for this one."""
        return [("disk of", properties["instance_uuid"], _letter(properties))]

    def waits_for(self, properties: Values) -> Iterable[Hashable]:
        """Return the keys of the server's attachments with earlier device letters, so that volumes are attached in order."""
        letter = _letter(properties)
        return [("disk of", properties["instance_uuid"], each) for each in ascii_lowercase if each < letter]

    def replacing(self, old: Values, new: Values, changed: Set[str]) -> Set[str]:
        """Return `volume_id` if it has changed: only another volume forces a replacement."""
        return changed & {"volume_id"}  # its reference is the volume's id

    async def create(self, step: Step) -> Outcome:
        """Attach the volume to the server. As an update, it first detaches the volume from the earlier server.

        Raises ResourceFailed if somebody else has attached the volume.
        """
        volume_id = await resolve(step, "cinder.volume", step.properties["volume_id"])
        server_id = await resolve(step, "nova.server", step.properties["instance_uuid"])
        if "link" not in step.data:
            volume = await idle_volume(step, volume_id)
            if volume.server:
                raise ResourceFailed(
                    f"volume {volume.record.name} is attached to server {volume.server}; detach it first"
                )
        if step.data.get("link") != [volume_id, server_id]:
            await self.delete(step)
            await step.save(link=[volume_id, server_id])
        await attach(step, volume_id, server_id)
        return Outcome(physical_id=volume_id)

    async def delete(self, step: Step) -> None:
        """Detach the volume, if this resource has attached it and that server still has it."""
        if link := step.data.get("link"):
            await detach(step, *link)

    async def observe(self, resource: Resource, last: Outcome) -> Outcome | None:
        """Return the outcome if the volume is still attached to the saved server, or to any if none is saved. Else None."""
        volume_id, server_id = resource.data.get("link") or (resource.id, "")
        volume = await or_none(resource.ask(ShowVolume(volume_id, resource.project)))
        is_attached = volume and volume.server and server_id in ("", volume.record.server_id)
        return Outcome(physical_id=volume_id) if is_attached else None

    async def release(self, step: Step, successor: Values) -> None:
        """Detach the volume before a replacement is created, and forget the link."""
        if step.data.get("link"):
            await self.delete(step)
            await step.save(link=None)

    async def reclaim(self, step: Step) -> None:
        """Attach the volume again after `release`."""
        await self.create(step)


def _letter(properties: Values) -> str:
    """Return the last letter of `mountpoint`, such as `b` for `/dev/vdb`. Empty if it is unset or unknown."""
    return str(known(properties["mountpoint"]) or "")[-1:]


TYPES: Final = (VolumeAttachment(),)
