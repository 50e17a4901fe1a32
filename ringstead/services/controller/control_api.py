"""The controller's control socket: its messages as requests of the cloud service, and answers as JSON.

Translation only. What an operation checks and does is in `scheduler.service`, where every API has it from; here a message
becomes a request, the answer plain values (`answers.py`), and an error a sentence with an exit code.

An operation is named NOUN.VERB and takes the words of the command of that name. What creates a server or volume takes the
`id` that it is to have, too: a client whose controller died while it answered asks again, and gets the same one.

What is wrong with a request comes back as `error`, a sentence, with `code` 2 where the request makes no sense and 1 where
it cannot be done now.
"""

from __future__ import annotations

import base64
from collections.abc import Awaitable, Callable
from dataclasses import asdict
from typing import Final, TypeVar

from ringstead.processes.control import Answer, Operation
from ringstead.services.controller import answers
from ringstead.services.controller.answers import plain
from ringstead.services.controller.backup_api import backup_operations
from ringstead.services.controller.messages import DEFAULT_PROJECT as DEFAULT_PROJECT
from ringstead.services.controller.messages import Message, Serve, project, text, words
from ringstead.services.controller.network_api import network_operations, new_card
from ringstead.services.controller.storage_api import storage_operations
from scheduler.drivers.hypervisor import PowerAction
from scheduler.drivers.limits import check_disk_bytes
from scheduler.first_boot.servers import FirstBoot
from scheduler.lifecycle.labels import Labels
from scheduler.lifecycle.operations import NewServer
from scheduler.records.templates import Template
from scheduler.records.types import Firmware
from scheduler.service import (
    adoption,
    changes,
    consoles,
    hosts,
    images,
    key_pairs,
    network_quotas,
    pools,
    projects,
    quotas,
    servers,
    tasks,
    volumes,
)
from scheduler.service.errors import ErrorKind, explain
from scheduler.service.service import Caller, CloudService, Request, Resource
from scheduler.service.usage import ShowUsage

A = TypeVar("A")

QUOTA_FIELDS: Final = ("servers", "vcpus", "memory_mib", "volumes", "disk_bytes")
OPERATOR: Final = Caller("operator", admin=True)
"""Whoever can connect to the socket: only the user that the cluster runs as."""


def may(caller: Caller, action: str, resource: Resource) -> bool:
    """Operators may do everything, and nobody else is asked for here."""
    return caller.admin


def control_operations(cloud: CloudService) -> dict[str, Operation]:
    """What the socket serves, by name."""

    def serve(read: Callable[[Message], Request[A]], write: Callable[[A], Answer]) -> Operation:
        async def operation(message: Message) -> Answer:
            return write(await cloud.ask(OPERATOR, read(message)))

        return explained(operation)

    return {
        **_servers_and_groups(serve),
        **_changes(serve),
        **_key_pairs(serve),
        **_volumes(serve),
        **storage_operations(serve),
        "usage.show": serve(
            lambda m: ShowUsage(m["start_s"], m["end_s"], m["project"]), lambda found: {"projects": found.totals()}
        ),
        **backup_operations(serve),
        **_adoption(serve),
        **network_operations(serve),
        **_images_and_flavors(serve),
        **_pools_and_hosts(serve),
        **_zones_and_the_rest(serve),
    }


def console_operations(cloud: CloudService, local_url: str, public_url: str) -> dict[str, Operation]:
    """Tokens for the console endpoint, which is at these URLs for this machine and for browsers."""

    async def token(message: Message) -> Answer:
        made = await cloud.ask(OPERATOR, consoles.CreateConsoleToken(message["name"], project(message)))
        query = f"?token={made.token}"
        return {"url": public_url + query, "local_url": local_url + query, "expires_s": made.expires_s}

    return {"server.console-token": explained(token)}


def explained(operation: Callable[[Message], Awaitable[Answer]]) -> Operation:
    """An operation whose foreseen failures are answers."""

    async def answer(message: Message) -> Answer:
        try:
            return await operation(message)
        except Exception as error:
            known = explain(error)
            if known is None:
                raise
            return {"error": str(known), "code": 2 if known.kind in (ErrorKind.INVALID, ErrorKind.NOT_FOUND) else 1}

    return answer


def _servers_and_groups(serve: Serve) -> dict[str, Operation]:
    return {
        "server.create": serve(lambda m: servers.CreateServer(new_server(m)), answers.server_work),
        "server.place": serve(
            lambda m: servers.ExplainPlacement(new_server({**m, "name": m.get("name") or "what-if"})), answers.placement
        ),
        "server.list": serve(
            lambda m: servers.ListServers(text(m, "project"), text(m, "zone"), text(m, "state"), words(m, "tags")),
            lambda found: {"servers": [answers.server(each) for each in found]},
        ),
        "server.show": serve(lambda m: servers.ShowServer(m["name"], text(m, "project")), answers.shown_server),
        "server.delete": serve(lambda m: servers.DeleteServer(m["name"], project(m)), answers.server_work),
        "server.adopt": serve(lambda m: servers.AdoptServer(m["name"], project(m), str(m["vm"])), answers.server_work),
        "server.set": serve(
            lambda m: servers.SetServer(m["name"], project(m), text(m, "restart"), m.get("start_order"), labels(m)),
            lambda found: {"server": answers.server(found)},
        ),
        "server.power": serve(
            lambda m: servers.SwitchServer(m["name"], project(m), PowerAction[m["action"]]), answers.server_work
        ),
        "server.migrate": serve(
            lambda m: servers.MigrateServer(m["name"], project(m), text(m, "host"), text(m, "zone")),
            answers.server_work,
        ),
        "server.snapshot": serve(
            lambda m: servers.SnapshotServer(m["name"], project(m), m["snapshot"]), answers.server_work
        ),
        "server.snapshot-delete": serve(
            lambda m: servers.DeleteServerSnapshot(m["name"], project(m), m["snapshot"]), answers.server_work
        ),
        "server.revert": serve(
            lambda m: servers.RevertServer(m["name"], project(m), m["snapshot"]), answers.server_work
        ),
        "server.console": serve(lambda m: servers.FindConsole(m["name"], project(m)), lambda url: {"url": url}),
        "group.create": serve(
            lambda m: servers.CreateGroup(m["name"], project(m), m["policy"]), lambda group: {"group": plain(group)}
        ),
        "group.list": serve(
            lambda m: servers.ListGroups(), lambda found: {"groups": [answers.group(each) for each in found]}
        ),
        "group.delete": serve(
            lambda m: servers.DeleteGroup(m["name"], project(m)), lambda group: {"group": plain(group)}
        ),
    }


def _changes(serve: Serve) -> dict[str, Operation]:
    requests: dict[str, Callable[[Message], Request[servers.ServerWork]]] = {
        "resize": lambda m: changes.ResizeServer(m["name"], project(m), text(m, "flavor"), disk_bytes(m, "disk_bytes")),
        "rename": lambda m: changes.RenameServer(m["name"], project(m), text(m, "new_name")),
        "rebuild": lambda m: changes.RebuildServer(m["name"], project(m), text(m, "image"), first_boot(m), firmware(m)),
        "rescue": lambda m: changes.RescueServer(m["name"], project(m), text(m, "image"), first_boot(m)),
        "unrescue": lambda m: changes.UnrescueServer(m["name"], project(m)),
        "eject": lambda m: changes.EjectIso(m["name"], project(m)),
    }
    return {f"server.{verb}": serve(read, answers.server_work) for verb, read in requests.items()}


def _key_pairs(serve: Serve) -> dict[str, Operation]:
    def one(pair: object) -> Answer:
        return {"keypair": plain(pair)}

    return {
        "keypair.create": serve(lambda m: key_pairs.CreateKeyPair(m["name"], project(m), text(m, "public_key")), one),
        "keypair.list": serve(
            lambda m: key_pairs.ListKeyPairs(text(m, "project")),
            lambda found: {"keypairs": [plain(each) for each in found]},
        ),
        "keypair.show": serve(lambda m: key_pairs.ShowKeyPair(m["name"], project(m)), one),
        "keypair.delete": serve(lambda m: key_pairs.DeleteKeyPair(m["name"], project(m)), one),
    }


def _adoption(serve: Serve) -> dict[str, Operation]:
    return {
        "server.adopt-vm": serve(
            lambda m: adoption.AdoptVm(
                text(m, "name"), project(m), m["pool"], m["vm"], words(m, "addresses"), words(m, "security_groups")
            ),
            answers.server_work,
        ),
        "server.disown": serve(
            lambda m: adoption.DisownServer(m["name"], project(m), bool(m.get("release_addresses"))),
            answers.server_work,
        ),
    }


def _volumes(serve: Serve) -> dict[str, Operation]:
    return {
        "volume.create": serve(new_volume, answers.volume_work),
        "volume.list": serve(
            lambda m: volumes.ListVolumes(text(m, "project"), text(m, "zone")),
            lambda found: {"volumes": [answers.volume(each) for each in found]},
        ),
        "volume.show": serve(
            lambda m: volumes.ShowVolume(m["name"], text(m, "project")), lambda found: {"volume": answers.volume(found)}
        ),
        "volume.adopt": serve(
            lambda m: volumes.AdoptVolume(m["name"], project(m), str(m["disk"])), answers.volume_work
        ),
        "volume.attach": serve(
            lambda m: volumes.AttachVolume(m["name"], project(m), m["server"], bool(m.get("read_only"))),
            answers.volume_work,
        ),
        "volume.detach": serve(lambda m: volumes.DetachVolume(m["name"], project(m)), answers.volume_work),
        "volume.extend": serve(
            lambda m: volumes.ExtendVolume(m["name"], project(m), int(m["size_bytes"])), answers.volume_work
        ),
        "volume.snapshot": serve(
            lambda m: volumes.SnapshotVolume(m["name"], project(m), m["snapshot"]), answers.volume_work
        ),
        "volume.snapshot-delete": serve(
            lambda m: volumes.DeleteVolumeSnapshot(m["name"], project(m), m["snapshot"]), answers.volume_work
        ),
        "volume.delete": serve(lambda m: volumes.DeleteVolume(m["name"], project(m)), answers.volume_work),
    }


def _images_and_flavors(serve: Serve) -> dict[str, Operation]:
    return {
        "flavor.create": serve(
            lambda m: images.CreateFlavor(
                m["name"],
                int(m["memory_mib"]),
                int(m["vcpus"]),
                int(m["disk_bytes"]),
                words(m, "required_traits"),
                words(m, "forbidden_traits"),
            ),
            lambda flavor: {"flavor": plain(flavor)},
        ),
        "flavor.list": serve(
            lambda m: images.ListFlavors(), lambda found: {"flavors": [plain(each) for each in found]}
        ),
        "flavor.delete": serve(lambda m: images.DeleteFlavor(m["name"]), lambda flavor: {"flavor": plain(flavor)}),
        "image.register": serve(
            lambda m: images.RegisterImage(
                m["name"],
                m["format"],
                int(m["size_bytes"]),
                int(m["disk_bytes"]),
                m["object"],
                m["checksum"],
                firmware(m),
                Template.from_json(m["template"]) if m.get("template") else None,
            ),
            lambda image: {"image": answers.image(image)},
        ),
        "image.list": serve(
            lambda m: images.ListImages(), lambda found: {"images": [answers.image(each) for each in found]}
        ),
        "image.show": serve(lambda m: images.ShowImage(m["name"]), answers.shown_image),
        "image.delete": serve(lambda m: images.DeleteImage(m["name"]), lambda image: {"image": answers.image(image)}),
        "image.capture": serve(
            lambda m: images.CaptureImage(m["name"], project(m), m["server"], m["format"], public=True),
            answers.image_work,
        ),
    }


def _pools_and_hosts(serve: Serve) -> dict[str, Operation]:
    return {
        "pool.add": serve(
            lambda m: pools.AddPool(
                str(m["name"]),
                str(m["url"]),
                str(m["user"]),
                str(m["password"]),
                text(m, "zone"),
                text(m, "verify") or "system",
            ),
            lambda found: {"pool": answers.pool(found)},
        ),
        "pool.list": serve(
            lambda m: pools.ListPools(), lambda found: {"pools": [answers.pool(each) for each in found]}
        ),
        "pool.set": serve(
            lambda m: pools.SetPool(m["name"], {str(name): str(called) for name, called in m["networks"].items()}),
            lambda found: {"pool": answers.pool(found)},
        ),
        "pool.remove": serve(lambda m: pools.RemovePool(m["name"]), lambda found: {"pool": answers.pool(found)}),
        "reconcile": serve(lambda m: pools.Reconcile(bool(m.get("fix"))), answers.reconciled),
        "host.list": serve(
            lambda m: hosts.ListHosts(text(m, "zone")), lambda found: {"hosts": [asdict(each) for each in found]}
        ),
        "host.disable": serve(lambda m: hosts.DisableHost(m["name"]), answers.switched_host),
        "host.enable": serve(lambda m: hosts.EnableHost(m["name"]), answers.switched_host),
        "host.set": serve(
            lambda m: hosts.SetHost(m["name"], float(m["vcpu_ratio"])), lambda host: {"host": plain(host)}
        ),
        "host.evacuate": serve(lambda m: hosts.EvacuateHost(m["name"]), answers.drain),
        "host.rebalance": serve(lambda m: hosts.Rebalance(text(m, "zone"), bool(m.get("dry_run"))), answers.levelling),
    }


def _zones_and_the_rest(serve: Serve) -> dict[str, Operation]:
    return {
        "az.list": serve(lambda m: hosts.ListZones(), lambda found: {"zones": [asdict(each) for each in found]}),
        "zone.show": serve(lambda m: hosts.ShowZone(str(m["name"])), answers.zone),
        "zone.drain": serve(lambda m: hosts.DrainZone(str(m["name"])), answers.drain),
        "zone.enable": serve(lambda m: hosts.EnableZone(str(m["name"])), lambda names: {"hosts": list(names)}),
        "project.clear": serve(lambda m: projects.ClearProject(project(m)), lambda _: {}),
        "quota.show": serve(lambda m: quotas.ShowQuota(project(m)), asdict),
        "quota.set": serve(
            lambda m: quotas.SetQuota(
                project(m), **{name: int(m[name]) for name in QUOTA_FIELDS if m.get(name) is not None}
            ),
            asdict,
        ),
        "quota.network-show": serve(lambda m: network_quotas.ShowNetworkQuota(project(m)), asdict),
        "quota.network-set": serve(lambda m: network_quotas.SetNetworkQuota(project(m), m["limits"]), asdict),
        "statistics": serve(lambda m: quotas.ShowStatistics(), answers.statistics),
        "task.wait": serve(
            lambda m: tasks.WaitForTask(int(m["task"]), float(m.get("within_s", 0.0))), answers.awaited_task
        ),
        "task.run": serve(lambda m: tasks.RunTask(int(m["task"])), answers.awaited_task),
        "task.drop": serve(lambda m: tasks.DropTask(int(m["task"])), answers.awaited_task),
        "task.list": serve(
            lambda m: tasks.ListTasks(ended=bool(m.get("all"))),
            lambda found: {"tasks": [answers.task(each) for each in found]},
        ),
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
        cards=tuple(new_card(each) for each in message.get("cards") or ()),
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
    """How a message wants servers to boot."""
    return Firmware(text(message, "firmware"))


def labels(message: Message) -> Labels:
    """What a message changes of tags and metadata."""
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
