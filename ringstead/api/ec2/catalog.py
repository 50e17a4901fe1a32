"""What instances are made from and where: regions, zones, instance types, images, VPCs and subnets. A VPC is a network."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from ringstead.api.core.call import Call, Json, time_z
from ringstead.api.core.cloud import gibibytes, zone_label
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Rule
from ringstead.api.ec2.protocol import DONE, Actions
from ringstead.api.ec2.resources import LISTING, Ec2Resource, ec2_id, from_words, tag_set
from scheduler.answers.networks import NetworkDetails
from scheduler.drivers.traits import Traits
from scheduler.errors import ServiceError
from scheduler.lifecycle.servers.server_networks import usual_networks
from scheduler.records.network.networks import NetworkRecord, SubnetRecord
from scheduler.records.types import ImageRecord, ImageState, Visibility
from scheduler.requests.hosts import ListZones
from scheduler.requests.images import DeleteImage, ListFlavors, ListImages
from scheduler.requests.networks import ListNetworks, ListSubnets
from scheduler.transactions.display_names import displayed

ROOT_DEVICE: Final = Traits().root_device
PLATFORM: Final[Json] = {
    "architecture": "x86_64",
    "hypervisor": Traits().hypervisor,
    "virtualizationType": "hvm",
    "rootDeviceName": ROOT_DEVICE,
    "rootDeviceType": "ebs",
}
"""The platform of images and instances. `ebs` tells clients that the root disk survives a stop."""
CLOUD_OWNER: Final = "ringstead"
_IMAGE_STATES: Final = {ImageState.READY: "available", ImageState.ERROR: "failed"}

actions = Actions()


def platform(traits: Traits) -> Json:
    hypervisor = "qemu" if traits.hypervisor == "emulation" else traits.hypervisor
    return PLATFORM | {"hypervisor": hypervisor, "rootDeviceName": traits.root_device}


async def _regions(call: Call) -> list[tuple[None, Json]]:
    return [(None, {"regionName": call.backend.proxy.s3_region, "regionEndpoint": f"{call.url}/ec2"})]


async def _zones(call: Call) -> list[tuple[None, Json]]:
    same = {"regionName": call.backend.proxy.s3_region, "zoneType": "availability-zone"}
    states = {each.zone: "available" if each.hosts_up else "unavailable" for each in await call.ask(ListZones())}
    return [
        (None, {"zoneName": zone_label(zone), "zoneId": zone, "zoneState": state, **same})
        for zone, state in states.items()
    ]


async def _types(call: Call) -> list[tuple[None, Json]]:
    """Terraform's provider crashes on a change of type if the architectures are missing."""
    return [
        (
            None,
            {
                "instanceType": each.name,
                "processorInfo": {"supportedArchitectures": [PLATFORM["architecture"]]},
                "vCpuInfo": {"defaultVCpus": each.vcpus},
                "memoryInfo": {"sizeInMiB": each.memory_mib},
            },
        )
        for each in await call.ask(ListFlavors())
    ]


async def _images(call: Call) -> list[tuple[ImageRecord, Json]]:
    """An image belongs to no pool. It shows the traits of the first zone's hosts."""
    zones = (zone for zone in await call.ask(ListZones()) if zone.hosts)
    traits = next((Traits(hypervisor=z.hypervisors[0], disk_prefix=z.disk_prefixes[0]) for z in zones), Traits())
    return [(image, _image_view(image, traits)) for image in await call.ask(ListImages(call.project))]


def image_tags(tags: Mapping[str, str]) -> dict[str, str]:
    """New tags as an image's properties. Raises ApiError."""
    if "description" in tags:
        raise ApiError(400, "an image can't have the tag description: that property holds its description")
    return dict(tags)


def _image_view(image: ImageRecord, traits: Traits) -> Json:
    tags = dict(image.properties)
    return {
        "imageId": ec2_id("ami", image.id),
        "name": displayed(image),
        "description": tags.pop("description", None),
        "imageState": _IMAGE_STATES.get(image.state, "pending"),
        "stateReason": {"message": image.fault} if image.fault else None,
        "imageOwnerId": image.project or CLOUD_OWNER,
        "isPublic": image.visibility is Visibility.PUBLIC,
        "imageType": "machine",
        "creationDate": time_z(image.created_s),
        "blockDeviceMapping": [{"deviceName": traits.root_device, "ebs": {"volumeSize": gibibytes(image.disk_bytes)}}],
        "tagSet": tag_set(tags),
        **platform(traits),
    }


def _default_network(call: Call, networks: Sequence[NetworkDetails]) -> str:
    """The id of the network that an instance joins if its launch names none; empty if there is no such one."""
    try:
        return next((each.id for each in usual_networks([each.record for each in networks], call.project)), "")
    except ServiceError:
        return ""


async def _vpcs(call: Call) -> list[tuple[NetworkRecord, Json]]:
    networks = await call.ask(ListNetworks(call.project))
    default = _default_network(call, networks)
    return [
        (
            each.record,
            {
                "vpcId": ec2_id("vpc", each.record.id),
                "ownerId": each.record.project,
                "state": "pending" if each.task_id else "available",
                "cidrBlock": next((one.record.cidr for one in each.subnets if "." in one.record.cidr), None),
                "isDefault": each.record.id == default,
                "tagSet": tag_set(from_words(each.record.tags), displayed(each.record)),
            },
        )
        for each in networks
    ]


async def _subnets(call: Call) -> list[tuple[SubnetRecord, Json]]:
    """A subnet spans all zones. Ansible needs the field for its zone even so."""
    default = _default_network(call, await call.ask(ListNetworks(call.project)))
    return [
        (
            each.record,
            {
                "subnetId": ec2_id("subnet", each.record.id),
                "vpcId": ec2_id("vpc", each.record.network_id),
                "ownerId": each.record.project,
                "state": "available",
                "cidrBlock": each.record.cidr,
                "availabilityZone": "",
                "defaultForAz": each.record.network_id == default,
                "mapPublicIpOnLaunch": False,
                "availableIpAddressCount": each.free_count,
                "tagSet": tag_set(from_words(each.record.tags), displayed(each.record)),
            },
        )
        for each in await call.ask(ListSubnets(call.project))
        if "." in each.record.cidr
    ]


_IMAGE_FILTERS: Final = {
    "architecture": "architecture",
    "description": "description",
    "image-id": "imageId",
    "image-type": "imageType",
    "is-public": "isPublic",
    "name": "name",
    "owner-id": "imageOwnerId",
    "root-device-type": "rootDeviceType",
    "state": "imageState",
    "virtualization-type": "virtualizationType",
}
_NETWORK_FILTERS: Final = {
    **dict.fromkeys(("cidr", "cidr-block", "cidrBlock"), "cidrBlock"),
    "owner-id": "ownerId",
    "state": "state",
    "vpc-id": "vpcId",
}
_VPC_FILTERS: Final = _NETWORK_FILTERS | dict.fromkeys(("is-default", "isDefault"), "isDefault")
_SUBNET_FILTERS: Final = {
    **_NETWORK_FILTERS,
    **dict.fromkeys(("default-for-az", "defaultForAz"), "defaultForAz"),
    "subnet-id": "subnetId",
}
REGIONS: Final = Ec2Resource("InvalidParameterValue", "regionName", {"region-name": "regionName"}, _regions)
ZONES: Final = Ec2Resource("InvalidParameterValue", "zoneName", {"state": "zoneState", "zone-name": "zoneName"}, _zones)
TYPES: Final = Ec2Resource("InvalidInstanceType", "instanceType", {"instance-type": "instanceType"}, _types)
IMAGES: Final = Ec2Resource("InvalidAMIID.NotFound", "imageId", _IMAGE_FILTERS, _images)
VPCS: Final = Ec2Resource("InvalidVpcID.NotFound", "vpcId", _VPC_FILTERS, _vpcs)
SUBNETS: Final = Ec2Resource("InvalidSubnetID.NotFound", "subnetId", _SUBNET_FILTERS, _subnets)


@actions.add("DescribeRegions", Rule.READER, "Filter RegionName AllRegions")
async def _describe_regions(call: Call, given: Fields) -> Json:
    return await REGIONS.describe(call, given, "regionInfo", RegionName="regionName")


@actions.add("DescribeAvailabilityZones", Rule.READER, "Filter ZoneName ZoneId AllAvailabilityZones")
async def _describe_zones(call: Call, given: Fields) -> Json:
    return await ZONES.describe(call, given, "availabilityZoneInfo", ZoneName="zoneName", ZoneId="zoneId")


@actions.add("DescribeInstanceTypes", Rule.READER, f"{LISTING} InstanceType")
async def _describe_types(call: Call, given: Fields) -> Json:
    return await TYPES.describe(call, given, "instanceTypeSet", InstanceType="instanceType")


@actions.add("DescribeVpcs", Rule.READER, f"{LISTING} VpcId")
async def _describe_vpcs(call: Call, given: Fields) -> Json:
    return await VPCS.describe(call, given, "vpcSet", VpcId="vpcId")


@actions.add("DescribeVpcAttribute", Rule.READER, "VpcId Attribute")
async def _describe_vpc_attribute(call: Call, given: Fields) -> Json:
    network, view = await VPCS.find(call, given.text("VpcId"))
    subnets = [each for each in await call.ask(ListSubnets(call.project)) if each.record.network_id == network.id]
    values = {
        "enableDnsSupport": any(each.service_address for each in subnets),
        "enableDnsHostnames": False,
        "enableNetworkAddressUsageMetrics": False,
    }
    name = given.choice("Attribute", tuple(values))
    return {"vpcId": view["vpcId"], name: {"value": values[name]}}


@actions.add("DescribeSubnets", Rule.READER, f"{LISTING} SubnetId")
async def _describe_subnets(call: Call, given: Fields) -> Json:
    return await SUBNETS.describe(call, given, "subnetSet", SubnetId="subnetId")


@actions.add("DescribeImages", Rule.READER, f"{LISTING} ImageId Owner IncludeDeprecated IncludeDisabled")
async def _describe_images(call: Call, given: Fields) -> Json:
    owners = {call.project if owner == "self" else owner for owner in given.texts("Owner")}

    async def owned(call: Call) -> list[tuple[ImageRecord, Json]]:
        return [each for each in await _images(call) if not owners or each[1]["imageOwnerId"] in owners]

    return await replace(IMAGES, load=owned).describe(call, given, "imagesSet", ImageId="imageId")


@actions.add("DeregisterImage", Rule.MEMBER, "ImageId")
async def _deregister_image(call: Call, given: Fields) -> Json:
    image, _ = await IMAGES.find(call, given.text("ImageId"))
    await call.ask(DeleteImage(image.id, image.project))
    return DONE
