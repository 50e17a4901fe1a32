"""Old messages about servers, volumes, images, pools and hosts."""

from __future__ import annotations

import base64
from typing import Final

from ringstead.services.controller.old_messages.networks import new_nic
from ringstead.services.controller.old_messages.reading import Message, Reader, project, text, words
from scheduler.drivers.hypervisor import PowerAction
from scheduler.drivers.limits import check_disk_bytes
from scheduler.first_boot.servers import FirstBoot
from scheduler.lifecycle.servers.labels import Labels
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.records.compute.templates import Template
from scheduler.records.types import Firmware
from scheduler.requests import guests, hosts, images, pools, projects, server_changes, servers, tasks, volumes
from scheduler.requests.projects import ShowUsage

QUOTA_FIELDS: Final = ("servers", "vcpus", "memory_mib", "volumes", "disk_bytes")


def compute_readers() -> dict[str, Reader]:
    return {
        **_servers_and_groups(),
        **_changes(),
        **_key_pairs(),
        **_volumes(),
        **_adoption(),
        **_images_and_flavors(),
        **_pools_and_hosts(),
        **_zones_and_the_rest(),
    }


def _servers_and_groups() -> dict[str, Reader]:
    return {
        "server.create": lambda m: servers.CreateServer(new_server(m)),
        "server.place": lambda m: servers.ExplainPlacement(new_server({**m, "name": m.get("name") or "what-if"})),
        "server.list": lambda m: servers.ListServers(
            text(m, "project"), text(m, "zone"), text(m, "state"), words(m, "tags")
        ),
        "server.show": lambda m: servers.ShowServer(m["name"], text(m, "project")),
        "server.delete": lambda m: servers.DeleteServer(m["name"], project(m)),
        "server.adopt": lambda m: servers.AdoptServer(m["name"], project(m), str(m["vm"])),
        "server.set": lambda m: servers.SetServer(
            m["name"], project(m), text(m, "restart"), m.get("start_order"), labels(m)
        ),
        "server.power": lambda m: servers.SwitchServer(m["name"], project(m), PowerAction[m["action"]]),
        "server.migrate": lambda m: servers.MigrateServer(m["name"], project(m), text(m, "host"), text(m, "zone")),
        "server.snapshot": lambda m: servers.SnapshotServer(m["name"], project(m), m["snapshot"]),
        "server.snapshot-delete": lambda m: servers.DeleteServerSnapshot(m["name"], project(m), m["snapshot"]),
        "server.revert": lambda m: servers.RevertServer(m["name"], project(m), m["snapshot"]),
        "server.console": lambda m: servers.FindConsole(m["name"], project(m)),
        "server.console-token": lambda m: guests.CreateConsoleToken(m["name"], project(m)),
        "group.create": lambda m: servers.CreateGroup(m["name"], project(m), m["policy"]),
        "group.list": lambda m: servers.ListGroups(),
        "group.delete": lambda m: servers.DeleteGroup(m["name"], project(m)),
    }


def _changes() -> dict[str, Reader]:
    return {
        "server.resize": lambda m: server_changes.ResizeServer(
            m["name"], project(m), text(m, "flavor"), disk_bytes(m, "disk_bytes")
        ),
        "server.rename": lambda m: server_changes.RenameServer(m["name"], project(m), text(m, "new_name")),
        "server.rebuild": lambda m: server_changes.RebuildServer(
            m["name"], project(m), text(m, "image"), first_boot(m), firmware(m)
        ),
        "server.rescue": lambda m: server_changes.RescueServer(m["name"], project(m), text(m, "image"), first_boot(m)),
        "server.unrescue": lambda m: server_changes.UnrescueServer(m["name"], project(m)),
        "server.eject": lambda m: server_changes.EjectIso(m["name"], project(m)),
    }


def _key_pairs() -> dict[str, Reader]:
    return {
        "keypair.create": lambda m: guests.CreateKeyPair(m["name"], project(m), text(m, "public_key")),
        "keypair.list": lambda m: guests.ListKeyPairs(text(m, "project")),
        "keypair.show": lambda m: guests.ShowKeyPair(m["name"], project(m)),
        "keypair.delete": lambda m: guests.DeleteKeyPair(m["name"], project(m)),
    }


def _adoption() -> dict[str, Reader]:
    return {
        "server.adopt-vm": lambda m: servers.AdoptVm(
            text(m, "name"), project(m), m["pool"], m["vm"], words(m, "addresses"), words(m, "security_groups")
        ),
        "server.disown": lambda m: servers.DisownServer(m["name"], project(m), bool(m.get("release_addresses"))),
    }


def _volumes() -> dict[str, Reader]:
    return {
        "volume.create": new_volume,
        "volume.list": lambda m: volumes.ListVolumes(text(m, "project"), text(m, "zone")),
        "volume.show": lambda m: volumes.ShowVolume(m["name"], text(m, "project")),
        "volume.adopt": lambda m: volumes.AdoptVolume(m["name"], project(m), str(m["disk"])),
        "volume.attach": lambda m: volumes.AttachVolume(m["name"], project(m), m["server"], bool(m.get("read_only"))),
        "volume.detach": lambda m: volumes.DetachVolume(m["name"], project(m)),
        "volume.extend": lambda m: volumes.ExtendVolume(m["name"], project(m), int(m["size_bytes"])),
        "volume.snapshot": lambda m: volumes.SnapshotVolume(m["name"], project(m), m["snapshot"]),
        "volume.snapshot-delete": lambda m: volumes.DeleteVolumeSnapshot(m["name"], project(m), m["snapshot"]),
        "volume.delete": lambda m: volumes.DeleteVolume(m["name"], project(m)),
    }


def _images_and_flavors() -> dict[str, Reader]:
    return {
        "flavor.create": lambda m: images.CreateFlavor(
            m["name"],
            int(m["memory_mib"]),
            int(m["vcpus"]),
            int(m["disk_bytes"]),
            words(m, "required_traits"),
            words(m, "forbidden_traits"),
        ),
        "flavor.list": lambda m: images.ListFlavors(),
        "flavor.delete": lambda m: images.DeleteFlavor(m["name"]),
        "image.register": lambda m: images.RegisterImage(
            m["name"],
            m["format"],
            int(m["size_bytes"]),
            int(m["disk_bytes"]),
            m["object"],
            m["checksum"],
            firmware(m),
            Template.from_json(m["template"]) if m.get("template") else None,
        ),
        "image.list": lambda m: images.ListImages(),
        "image.show": lambda m: images.ShowImage(m["name"]),
        "image.delete": lambda m: images.DeleteImage(m["name"]),
        "image.capture": lambda m: images.CaptureImage(m["name"], project(m), m["server"], m["format"], public=True),
    }


def _pools_and_hosts() -> dict[str, Reader]:
    return {
        "pool.add": lambda m: pools.AddPool(
            str(m["name"]),
            str(m["url"]),
            str(m["user"]),
            str(m["password"]),
            text(m, "zone"),
            text(m, "verify") or "system",
        ),
        "pool.list": lambda m: pools.ListPools(),
        "pool.set": lambda m: pools.SetPool(
            m["name"], {str(name): str(called) for name, called in m["networks"].items()}
        ),
        "pool.remove": lambda m: pools.RemovePool(m["name"]),
        "reconcile": lambda m: pools.Reconcile(bool(m.get("fix"))),
        "host.list": lambda m: hosts.ListHosts(text(m, "zone")),
        "host.disable": lambda m: hosts.DisableHost(m["name"]),
        "host.enable": lambda m: hosts.EnableHost(m["name"]),
        "host.set": lambda m: hosts.SetHost(m["name"], float(m["vcpu_ratio"])),
        "host.evacuate": lambda m: hosts.EvacuateHost(m["name"]),
        "host.rebalance": lambda m: hosts.Rebalance(text(m, "zone"), bool(m.get("dry_run"))),
    }


def _zones_and_the_rest() -> dict[str, Reader]:
    return {
        "az.list": lambda m: hosts.ListZones(),
        "zone.show": lambda m: hosts.ShowZone(str(m["name"])),
        "zone.drain": lambda m: hosts.DrainZone(str(m["name"])),
        "zone.enable": lambda m: hosts.EnableZone(str(m["name"])),
        "project.clear": lambda m: projects.ClearProject(project(m)),
        "quota.show": lambda m: projects.ShowQuota(project(m)),
        "quota.set": lambda m: projects.SetQuota(
            project(m), **{name: int(m[name]) for name in QUOTA_FIELDS if m.get(name) is not None}
        ),
        "quota.network-show": lambda m: projects.ShowNetworkQuota(project(m)),
        "quota.network-set": lambda m: projects.SetNetworkQuota(project(m), m["limits"]),
        "usage.show": lambda m: ShowUsage(m["start_s"], m["end_s"], m["project"]),
        "statistics": lambda m: projects.ShowStatistics(),
        "task.wait": lambda m: tasks.WaitForTask(int(m["task"]), float(m.get("within_s", 0.0))),
        "task.run": lambda m: tasks.RunTask(int(m["task"])),
        "task.drop": lambda m: tasks.DropTask(int(m["task"])),
        "task.list": lambda m: tasks.ListTasks(ended=bool(m.get("all"))),
    }


# -------------------------------------------------------------------------------------------------------- reading messages


def disk_bytes(message: Message, field: str) -> int:
    """A size that may be left out: 0 for the service. A message that says 0 asks for a disk of nothing. RequestError."""
    asked = message.get(field)
    if asked is None:
        return 0
    return int(asked) or check_disk_bytes(0)


def new_server(message: Message) -> NewServer:
    """What a message says of a server. RequestError."""
    return NewServer(
        name=text(message, "name"),
        project=project(message),
        flavor=text(message, "flavor"),
        image=text(message, "image"),
        template=text(message, "template"),
        zone=text(message, "zone"),
        group=text(message, "group"),
        network=text(message, "network"),
        cards=tuple(new_nic(each) for each in message.get("cards") or ()),
        security_groups=words(message, "security_groups"),
        volumes=words(message, "volumes"),
        boot_volume=text(message, "boot_volume"),
        disk_bytes=disk_bytes(message, "disk_bytes"),
        same_host_as=words(message, "same_host_as"),
        different_host_from=words(message, "different_host_from"),
        required_traits=words(message, "required_traits"),
        forbidden_traits=words(message, "forbidden_traits"),
        stopped=bool(message.get("stopped")),
        storage=text(message, "storage"),
        id=text(message, "id"),
        first_boot=first_boot(message),
        firmware=firmware(message),
        labels=labels(message),
    )


def firmware(message: Message) -> Firmware:
    return Firmware(text(message, "firmware"))


def labels(message: Message) -> Labels:
    metadata = message.get("metadata") or {}
    return Labels(words(message, "tags"), metadata, words(message, "remove_tags"), words(message, "remove_keys"))


def first_boot(message: Message) -> FirstBoot:
    """What a message wants a guest to be told. User data is in base64."""
    return FirstBoot(
        hostname=text(message, "hostname"),
        key_pairs=words(message, "key_pairs"),
        public_keys=words(message, "public_keys"),
        user_data=base64.b64decode(text(message, "user_data")),
    )


def new_volume(message: Message) -> volumes.CreateVolume:
    """What a message says of a volume. RequestError."""
    return volumes.CreateVolume(
        message["name"],
        project(message),
        disk_bytes(message, "size_bytes"),
        zone=text(message, "zone"),
        type=text(message, "type"),
        image=text(message, "image"),
        source=text(message, "source"),
        near=text(message, "near"),
        storage=text(message, "storage"),
        id=text(message, "id"),
    )
