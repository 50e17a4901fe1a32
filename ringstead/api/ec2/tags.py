"""EC2's tags: the metadata of servers, volumes and snapshots, the properties of images, and the tags of network
resources."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final, NamedTuple

from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Rule
from ringstead.api.ec2.addresses import ADDRESSES
from ringstead.api.ec2.catalog import IMAGES
from ringstead.api.ec2.instances import INSTANCES
from ringstead.api.ec2.protocol import Actions
from ringstead.api.ec2.resources import LISTING, Kind, as_words, page
from ringstead.api.ec2.security_groups import GROUPS
from ringstead.api.ec2.volumes import SNAPSHOTS, VOLUMES
from scheduler.lifecycle.servers.labels import Labels, changed_metadata
from scheduler.lifecycle.volumes import volume_operations
from scheduler.networks.operations.notes import Notes
from scheduler.records.types import ImageRecord
from scheduler.requests.base import Request
from scheduler.requests.images import UpdateImage
from scheduler.requests.routers import UpdateFloatingIp
from scheduler.requests.security_groups import UpdateSecurityGroup
from scheduler.requests.servers import SetServer
from scheduler.requests.volumes import SetVolume, SetVolumeSnapshot

actions = Actions()


class _Tagged(NamedTuple):
    """`change` makes the operation from what the kind loads, the project and the change."""

    type: str
    kind: Kind[Any]
    change: Callable[[Any, str, Labels], Request[Any]]


def _words(present: tuple[str, ...], change: Labels) -> Notes:
    added, keys = as_words(change.metadata), {*change.metadata, *change.remove_keys}
    old = tuple(word for word in present if word.partition("=")[0] in keys and word not in added)
    return Notes(add_tags=added, remove_tags=old)


def _of_image(image: ImageRecord, project: str, change: Labels) -> Request[Any]:
    return UpdateImage(
        image.id, image.project, lambda old: replace(old, properties=changed_metadata(old.properties, change))
    )


def _notes(change: Labels) -> volume_operations.Notes:
    return volume_operations.Notes(labels=change)


_BY_PREFIX: Final = {
    "i": _Tagged("instance", INSTANCES, lambda it, project, change: SetServer(it.record.id, project, labels=change)),
    "vol": _Tagged("volume", VOLUMES, lambda it, project, change: SetVolume(it.id, project, _notes(change))),
    "snap": _Tagged(
        "snapshot", SNAPSHOTS, lambda it, project, change: SetVolumeSnapshot(it.id, project, _notes(change))
    ),
    "ami": _Tagged("image", IMAGES, _of_image),
    "sg": _Tagged(
        "security-group",
        GROUPS,
        lambda it, project, change: UpdateSecurityGroup(it.record.id, project, notes=_words(it.record.tags, change)),
    ),
    "eipalloc": _Tagged(
        "elastic-ip",
        ADDRESSES,
        lambda it, project, change: UpdateFloatingIp(it.id, project, notes=_words(it.tags, change)),
    ),
}
_FILTERS: Final = {"key": "key", "resource-id": "resourceId", "resource-type": "resourceType", "value": "value"}


@actions.add("DescribeTags", Rule.READER, LISTING)
async def _describe(call: Call, given: Fields) -> Json:
    views: Json = {}
    for tagged in _BY_PREFIX.values():
        for _, view in await tagged.kind.load(call):
            owner = {"resourceId": view[tagged.kind.key], "resourceType": tagged.type}
            views |= {
                f"{owner['resourceId']}/{tag['key']}": {**owner, **tag, "tagSet": [tag]} for tag in view["tagSet"]
            }
    found = page(given, "tagSet", views, _FILTERS)
    return {**found, "tagSet": [{**view, "tagSet": None} for view in found["tagSet"]]}


@actions.add("CreateTags", Rule.MEMBER, "ResourceId Tag")
async def _create(call: Call, given: Fields) -> Json:
    change = Labels(metadata={tag.text("Key"): tag.text("Value", "") for tag in given.parts("Tag")})
    return await _change_all(call, given, lambda present: change)


@actions.add("DeleteTags", Rule.MEMBER, "ResourceId Tag")
async def _delete(call: Call, given: Fields) -> Json:
    """Without tags, all. A tag with a value goes only if it has that value."""
    named = {tag.text("Key"): tag for tag in given.parts("Tag")}

    def goes(key: str, value: str) -> bool:
        return not named or (key in named and named[key].text("Value", value) == value)

    return await _change_all(call, given, lambda tags: Labels(remove_keys=tuple(t["key"] for t in tags if goes(**t))))


async def _change_all(call: Call, given: Fields, change_for: Callable[[list[Json]], Labels]) -> Json:
    """All resources are looked up before the first is changed."""
    ids: dict[str, list[str]] = {}
    for each in given.texts("ResourceId"):
        ids.setdefault(each.partition("-")[0], []).append(each)
    if not ids or ids.keys() - _BY_PREFIX.keys():
        raise ApiError(400, f"tags are for {', '.join(each.type for each in _BY_PREFIX.values())}", "InvalidID")
    operations = []
    for prefix, own in ids.items():
        _, kind, change = _BY_PREFIX[prefix]
        for thing, view in kind.chosen(await kind.load(call), own):
            operations.append(change(thing, call.project, change_for(view["tagSet"])))
    for operation in operations:
        await call.ask(operation)
    return {}
