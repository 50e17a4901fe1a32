"""Images and flavors: what servers are made from, in sizes that they come in."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, ClassVar, get_args

from sqlalchemy import Connection

from ring.messages import short
from scheduler.drivers.hypervisor import ImageFormat
from scheduler.errors import RequestError
from scheduler.lifecycle import snapshot_operations, volume_operations
from scheduler.lifecycle.image_catalog import IMAGE_RAM_MIB_MAX, check_labels
from scheduler.lifecycle.operations import TransactionContext
from scheduler.records import store
from scheduler.records.templates import Template, data_images
from scheduler.records.types import Firmware, FlavorRecord, ImageRecord, Sharing, Visibility
from scheduler.references import find_image, is_offered
from scheduler.service.errors import ErrorKind, ServiceError
from scheduler.service.service import Context, InProject, Request


@dataclass(frozen=True)
class CreateFlavor(Request[FlavorRecord]):
    """A size that servers come in."""

    action: ClassVar[str] = "flavor.create"
    name: str
    memory_mib: int
    vcpus: int
    disk_bytes: int
    required_traits: tuple[str, ...] = ()
    forbidden_traits: tuple[str, ...] = ()
    id: str = ""
    description: str = ""
    private: bool = False
    """Only for the projects that `SetFlavorAccess` names."""

    async def perform(self, context: Context) -> FlavorRecord:
        return await context.controller.request(
            lambda transaction: volume_operations.create_flavor(
                transaction,
                self.name,
                self.memory_mib,
                self.vcpus,
                self.disk_bytes,
                self.required_traits,
                self.forbidden_traits,
                id_=self.id,
                description=self.description,
                private=self.private,
            )
        )


@dataclass(frozen=True)
class ListFlavors(Request[tuple[FlavorRecord, ...]]):
    """Those that are offered to the caller's project; for the operator, all."""

    action: ClassVar[str] = "flavor.list"

    async def perform(self, context: Context) -> tuple[FlavorRecord, ...]:
        found = context.visible("flavor", await context.controller.records(FlavorRecord))
        if context.is_operator:
            return found
        own = context.caller.project
        return tuple(replace(each, projects=(own,) * each.private) for each in found if each.is_offered_to(own))


@dataclass(frozen=True)
class DeleteFlavor(Request[FlavorRecord]):
    """Servers keep the sizes that they were made with."""

    action: ClassVar[str] = "flavor.delete"
    name: str

    async def perform(self, context: Context) -> FlavorRecord:
        def work(transaction: TransactionContext) -> FlavorRecord:
            flavor = store.named(transaction.connection, FlavorRecord, self.name)
            store.remove(transaction.connection, FlavorRecord, flavor.id)
            return flavor

        return await context.controller.request(work)


def visible_image(context: Context, connection: Connection, name: str, project: str) -> ImageRecord:
    """An image that the project can use; without a project, any that the caller may see."""
    image = find_image(connection, name, context.searched(project) or None)
    if not _sees(context, image):
        raise store.NoSuchRecord(f"there is no image {name!r}")
    return image


def _sees(context: Context, image: ImageRecord) -> bool:
    """A private image of the cloud itself is for those who may see its pools."""
    kind = "image" if image.project else "pool"
    return is_offered(image, context.caller.project) or context.sees(kind, image.name, image.project)


def own_image(context: Context, connection: Connection, name: str, project: str) -> ImageRecord:
    """An image that the caller may change, locked."""
    image = find_image(connection, name, context.searched(project) or None, lock=True)
    context.require("image", image.name, image.project)
    return image


@dataclass(frozen=True)
class RegisterImage(Request[ImageRecord]):
    """An image whose object is in the store already. `checksum` is the object's MD5 in hex, `disk_bytes` the disk's size."""

    action: ClassVar[str] = "image.create"
    name: str
    format: str
    size_bytes: int
    disk_bytes: int
    object_name: str
    checksum: str
    firmware: Firmware = Firmware.DEFAULT
    template: Template | None = None
    properties: Mapping[str, str] = field(default_factory=dict)
    min_ram_mib: int = 0

    async def perform(self, context: Context) -> ImageRecord:
        check_labels(self.properties)
        if not 0 <= self.min_ram_mib <= IMAGE_RAM_MIB_MAX:
            raise RequestError(f"an image's minimum of memory is 0 to {IMAGE_RAM_MIB_MAX:,} MiB")

        def work(transaction: TransactionContext) -> ImageRecord:
            image = volume_operations.register_image(
                transaction,
                self.name,
                self.format,
                self.size_bytes,
                self.disk_bytes,
                self.object_name,
                self.checksum,
                self.firmware,
                self.template,
            )
            further: dict[str, Any] = {"properties": self.properties, "min_ram_mib": self.min_ram_mib}
            store.change(transaction.connection, ImageRecord, image.id, **further)
            return replace(image, **further)

        return await context.controller.request(work)


@dataclass(frozen=True)
class ListImages(Request[tuple[ImageRecord, ...]]):
    """All, or those that a project can use.

    Any project can offer an image to any other. So of those shared with it, a project gets the ones of `member_status`
    (or `all`), and other projects' community images only with `community`.
    """

    action: ClassVar[str] = "image.list"
    project: str = ""
    member_status: str = "accepted"
    community: bool = False

    async def perform(self, context: Context) -> tuple[ImageRecord, ...]:
        found = await context.controller.read(lambda c: store.all_of(c, ImageRecord))
        project = context.searched(self.project)
        return tuple(each for each in found if self._is_wanted(each, project) and _sees(context, each))

    def _is_wanted(self, image: ImageRecord, project: str) -> bool:
        if image.visibility is Visibility.PUBLIC or project in ("", image.project):
            return True
        if status := image.member_status(project):
            return self.member_status in (status, "all")
        return self.community and image.sharing is Sharing.COMMUNITY


@dataclass(frozen=True, slots=True)
class ImageDetails:
    """An image, and (pool, SR) by name of each of its cached copies that the caller may see."""

    record: ImageRecord
    cached_on: tuple[tuple[str, str], ...]


@dataclass(frozen=True)
class ShowImage(Request[ImageDetails]):
    """One."""

    action: ClassVar[str] = "image.show"
    name: str
    project: str = ""

    async def perform(self, context: Context) -> ImageDetails:
        image = await context.controller.read(lambda c: visible_image(context, c, self.name, self.project))
        links, srs = context.controller.tools.pools.links, context.controller.chooser.srs()
        places = [
            (links[sr.pool_id].record.name, sr.name) for sr in srs if image.id in sr.image_ids and sr.pool_id in links
        ]
        return ImageDetails(image, tuple(sorted(place for place in places if context.sees("pool", place[0]))))


@dataclass(frozen=True)
class DeleteImage(Request[ImageRecord]):
    """With its object. The record goes first: an object without a record takes room, a record without one breaks builds."""

    action: ClassVar[str] = "image.delete"
    name: str
    project: str = ""

    async def perform(self, context: Context) -> ImageRecord:
        def remove(transaction: TransactionContext) -> ImageRecord:
            image = own_image(context, transaction.connection, self.name, self.project)
            if image.protected:
                raise ServiceError(
                    ErrorKind.FORBIDDEN,
                    f"image {image.name} is protected; `openstack image set --unprotected` ends that",
                )
            return volume_operations.remove_image(transaction, image.id)

        image = await context.controller.request(remove)
        for name in sorted({each.object_name for each in (image, image.as_uploaded, *data_images(image))} - {""}):
            await context.images.delete(name)
        return image


@dataclass(frozen=True, slots=True)
class ImageWork:
    """An image that is being saved, and the task that does it."""

    image: ImageRecord
    task_id: int


@dataclass(frozen=True)
class CaptureImage(InProject[ImageWork]):
    """An image from the disk of `server`, which is in `project`. It is the project's, or with `public` the cloud's."""

    action: ClassVar[str] = "image.capture"
    server: str
    format: str = "vhd"
    properties: Mapping[str, str] = field(default_factory=dict)
    public: bool = False

    async def perform(self, context: Context) -> ImageWork:
        context.require("server", self.server, self.project)
        if self.public:
            context.require("image", self.name)
        check_labels(self.properties)
        if self.format not in get_args(ImageFormat):
            raise RequestError(
                f"a server's disk is saved as {' or '.join(get_args(ImageFormat))}, not as {short(self.format)!r}"
            )
        object_name = f"image-{context.controller.tools.new_id()}"

        def work(transaction: TransactionContext) -> ImageWork:
            image, task = snapshot_operations.capture_image(
                transaction, self.server, self.project, self.name, self.format, object_name, private=not self.public
            )
            properties = {**image.properties, **self.properties}
            store.change(transaction.connection, ImageRecord, image.id, properties=properties)
            return ImageWork(replace(image, properties=properties), task.id)

        return await context.controller.request(work)
