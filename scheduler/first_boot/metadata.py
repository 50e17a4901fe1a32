"""The documents of the metadata service: what the config drive says, in OpenStack's and EC2's forms. Pure.

Hosts add the other versions and the listings of folders, and serve OpenStack's user data as EC2's too.
"""

from __future__ import annotations

import json
import sys
from dataclasses import dataclass, replace
from typing import Final

from scheduler.first_boot.documents import openstack_files
from scheduler.first_boot.guest import Guest
from scheduler.formats.public_names import ec2_id, zone_label

_OPENSTACK: Final = "openstack/latest/"
USER_DATA: Final = f"{_OPENSTACK}user_data"


@dataclass(frozen=True, slots=True)
class Instance:
    """What the service says beyond the config drive. Unlike the drive, it follows later changes."""

    name: str
    project: str
    zone: str = ""
    flavor: str = ""
    image_id: str = ""
    floating_address: str = ""
    group_names: tuple[str, ...] = ()


def metadata_documents(guest: Guest, instance: Instance) -> dict[str, bytes]:
    """Return all that the metadata service serves to one server, by path."""
    guest = replace(guest, name=instance.name, project=instance.project, zone=zone_label(instance.zone))
    documents = {path: data for path, data in openstack_files(guest).items() if path.startswith(_OPENSTACK)}
    documents[f"{_OPENSTACK}vendor_data.json"] = documents[f"{_OPENSTACK}vendor_data2.json"] = b"{}"
    documents |= {f"latest/{path}": text.encode() for path, text in _ec2_texts(guest, instance).items() if text}
    return {sys.intern(path): data for path, data in documents.items()}  # all servers have the same paths


def _ec2_texts(guest: Guest, instance: Instance) -> dict[str, str]:
    """Return the EC2 metadata by path. Without EC2's `network` folder, cloud-init uses DHCP on the first card."""
    addresses = [each.address for card in guest.interfaces for each in card.addresses]
    ipv4, ipv6 = (next((str(each.ip) for each in addresses if each.version == version), "") for version in (4, 6))
    fields = {
        "instance-id": ec2_id("i", guest.instance_id),
        "instance-type": instance.flavor,
        "ami-id": ec2_id("ami", instance.image_id),
        "ami-launch-index": str(guest.launch_index),
        "hostname": guest.hostname,
        "local-hostname": guest.hostname,
        "local-ipv4": ipv4,
        "ipv6": ipv6,
        "public-ipv4": instance.floating_address,
        "mac": guest.interfaces[0].mac if guest.interfaces else "",
        "placement/availability-zone": zone_label(instance.zone),
        "security-groups": "\n".join(instance.group_names),
        "public-keys": "\n".join(f"{index}=key-{index}" for index in range(len(guest.public_keys))),
        **{f"public-keys/{index}/openssh-key": key for index, key in enumerate(guest.public_keys)},
    }
    identity = {
        "instanceId": fields["instance-id"],
        "instanceType": instance.flavor,
        "imageId": fields["ami-id"],
        "availabilityZone": zone_label(instance.zone),
        "privateIp": ipv4,
    }
    texts = {f"meta-data/{path}": text for path, text in fields.items()}
    return {**texts, "dynamic/instance-identity/document": json.dumps(identity)}
