"""EC2's tags: the metadata of servers, volumes, snapshots and key pairs, the properties of images, and the tags of network
resources."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final, NamedTuple

from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import finish
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Rule
from ringstead.api.ec2.addresses import ADDRESSES
from ringstead.api.ec2.catalog import IMAGES, SUBNETS, VPCS, image_tags
from ringstead.api.ec2.instances import INSTANCES
from ringstead.api.ec2.interfaces import INTERFACES
from ringstead.api.ec2.key_pairs import KEY_PAIRS
from ringstead.api.ec2.protocol import Actions
from ringstead.api.ec2.resources import LISTING, ROOT_TAG, Ec2Resource, as_words, for_root_disk, named_tags, page
from ringstead.api.ec2.security_groups import GROUPS, RULES
from ringstead.api.ec2.volumes import SNAPSHOTS, VOLUMES
from scheduler.lifecycle.servers.labels import Labels, changed_metadata
from scheduler.lifecycle.servers.summaries import ServerSummary
from scheduler.lifecycle.volumes import volume_operations
from scheduler.networks.operations.notes import Notes
from scheduler.records.network.networks import NetworkRecord, SubnetRecord
from scheduler.records.types import ImageRecord, VolumeRecord
from scheduler.requests.base import Request
from scheduler.requests.guests import SetKeyPair
from scheduler.requests.images import UpdateImage
from scheduler.requests.networks import UpdateNetwork, UpdateSubnet
from scheduler.requests.ports import UpdatePort
from scheduler.requests.routers import UpdateFloatingIp
from scheduler.requests.security_groups import AnnotateRule, UpdateSecurityGroup
from scheduler.requests.server_changes import RenameServer
from scheduler.requests.servers import SetServer
from scheduler.requests.volumes import SetVolume, SetVolumeSnapshot

actions = Actions()


class _Tagged(NamedTuple):
    """`change` makes the operation from what the kind loads, the project and the change."""

    type: str
    kind: Ec2Resource[Any]
    change: Callable[[Any, str, Labels], Request[Any]]


def _words(present: tuple[str, ...], change: Labels) -> Notes:
    added, keys = as_words(change.metadata), {*change.metadata, *change.remove_keys}
    old = tuple(word for word in present if word.partition("=")[0] in keys and word not in added)
    return Notes(add_tags=added, remove_tags=old)


def _of_image(image: ImageRecord, project: str, change: Labels) -> Request[Any]:
    image_tags(change.metadata)
    return UpdateImage(
        image.id, image.project, lambda old: replace(old, properties=changed_metadata(old.properties, change))
    )


def _notes(change: Labels) -> volume_operations.Notes:
    """A name shows as the tag Name, so it goes with that tag."""
    return volume_operations.Notes("" if "Name" in change.remove_keys else None, labels=change)


def _of_volume(volume: VolumeRecord | ServerSummary, project: str, change: Labels) -> Request[Any]:
    if isinstance(volume, VolumeRecord):
        return SetVolume(volume.id, project, _notes(change))
    removed = tuple(ROOT_TAG + key for key in change.remove_keys)
    return SetServer(
        volume.record.id, project, labels=Labels(metadata=for_root_disk(change.metadata), remove_keys=removed)
    )


def _of_network(record: NetworkRecord | SubnetRecord, project: str, change: Labels) -> Request[Any]:
    if "Name" in change.remove_keys:
        raise ApiError(400, "the tag Name of a VPC or subnet is its name, and can't be deleted")
    update = UpdateNetwork if isinstance(record, NetworkRecord) else UpdateSubnet
    return update(record.id, project, notes=_words(record.tags, change))


_BY_PREFIX: Final = {
    "i": _Tagged("instance", INSTANCES, lambda it, project, change: SetServer(it.record.id, project, labels=change)),
    "vol": _Tagged("volume", VOLUMES, _of_volume),
    "snap": _Tagged(
        "snapshot", SNAPSHOTS, lambda it, project, change: SetVolumeSnapshot(it.id, project, _notes(change))
    ),
    "ami": _Tagged("image", IMAGES, _of_image),
    "key": _Tagged("key-pair", KEY_PAIRS, lambda it, project, change: SetKeyPair(it.id, project, change)),
    "sg": _Tagged(
        "security-group",
        GROUPS,
        lambda it, project, change: UpdateSecurityGroup(it.record.id, project, notes=_words(it.record.tags, change)),
    ),
    "sgr": _Tagged(
        "security-group-rule",
        RULES,
        lambda it, project, change: AnnotateRule(it.group_id, project, it.id, _words(it.tags, change)),
    ),
    "eipalloc": _Tagged(
        "elastic-ip",
        ADDRESSES,
        lambda it, project, change: UpdateFloatingIp(it.id, project, notes=_words(it.tags, change)),
    ),
    "eni": _Tagged(
        "network-interface",
        INTERFACES,
        lambda it, project, change: UpdatePort(it.record.id, project, notes=_words(it.record.tags, change)),
    ),
    "vpc": _Tagged("vpc", VPCS, _of_network),
    "subnet": _Tagged("subnet", SUBNETS, _of_network),
}
_FILTERS: Final = {"key": "key", "resource-id": "resourceId", "resource-type": "resourceType", "value": "value"}


@actions.add("DescribeTags", Rule.READER, LISTING)
async def _describe(call: Call, given: Fields) -> Json:
    """Clients ask for the tags of one resource at a time, so only the kinds that `resource-id` can mean are read."""
    views: Json = {}
    ids = [
        value
        for each in given.parts("Filter")
        if each.text("Name", chars_max=300) == "resource-id"
        for value in each.texts("Value")
    ]
    prefixes = dict.fromkeys(each.partition("-")[0] for each in ids)
    for prefix in prefixes if prefixes and prefixes.keys() <= _BY_PREFIX.keys() else _BY_PREFIX:
        tagged = _BY_PREFIX[prefix]
        for _, view in await tagged.kind.load(call):
            owner = {"resourceId": view[tagged.kind.key], "resourceType": tagged.type}
            views |= {
                f"{owner['resourceId']}/{tag['key']}": {**owner, **tag, "tagSet": [tag]} for tag in view["tagSet"]
            }
    found = await page(call, given, "tagSet", views, _FILTERS)
    return {**found, "tagSet": [{**view, "tagSet": None} for view in found["tagSet"]]}


@actions.add("CreateTags", Rule.MEMBER, "ResourceId Tag")
async def _create(call: Call, given: Fields) -> Json:
    change = Labels(metadata=named_tags(given))
    return await _change_all(call, given, lambda present: change)


@actions.add("DeleteTags", Rule.MEMBER, "ResourceId Tag")
async def _delete(call: Call, given: Fields) -> Json:
    """Delete the named tags, or else all. A tag with a value goes only if it has that value."""
    named = {tag.only("Key", "Value").text("Key"): tag for tag in given.parts("Tag")}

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
    operations, renamings = [], []
    for prefix, own in ids.items():
        _, kind, change = _BY_PREFIX[prefix]
        for thing, view in kind.chosen(await kind.load(call), own):
            labels = change_for(view["tagSet"])
            operations.append(change(thing, call.project, labels))
            if kind is INSTANCES and "Name" in labels.remove_keys and thing.record.name != view[kind.key]:
                renamings.append(RenameServer(thing.record.id, call.project, view[kind.key]))
    for renaming in renamings:  # or the server's name would show as the tag
        await finish(call, (await call.ask(renaming)).task_id, call.project)
    for operation in operations:
        await call.ask(operation)
    return {}
