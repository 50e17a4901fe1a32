"""Images and flavors: what servers are made from, in sizes that they come in. Both belong to the whole cloud."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from scheduler.lifecycle import operations, volume_operations
from scheduler.lifecycle.operations import TransactionContext
from scheduler.records import store
from scheduler.records.templates import Template, data_images
from scheduler.records.types import Firmware, FlavorRecord, ImageRecord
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
            )
        )


@dataclass(frozen=True)
class ListFlavors(Request[tuple[FlavorRecord, ...]]):
    """All."""

    action: ClassVar[str] = "flavor.list"

    async def perform(self, context: Context) -> tuple[FlavorRecord, ...]:
        return context.visible("flavor", await context.controller.read(lambda c: store.all_of(c, FlavorRecord)))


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

    async def perform(self, context: Context) -> ImageRecord:
        return await context.controller.request(
            lambda transaction: volume_operations.register_image(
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
        )


@dataclass(frozen=True)
class ListImages(Request[tuple[ImageRecord, ...]]):
    """All."""

    action: ClassVar[str] = "image.list"

    async def perform(self, context: Context) -> tuple[ImageRecord, ...]:
        return context.visible("image", await context.controller.read(lambda c: store.all_of(c, ImageRecord)))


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

    async def perform(self, context: Context) -> ImageDetails:
        image = await context.controller.read(lambda c: store.named(c, ImageRecord, self.name))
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

    async def perform(self, context: Context) -> ImageRecord:
        image = await context.controller.request(
            lambda transaction: volume_operations.remove_image(transaction, self.name)
        )
        for each in (image, *data_images(image)):
            await context.images.delete(each.object_name)
        return image


@dataclass(frozen=True, slots=True)
class ImageWork:
    """An image that is being saved, and the task that does it."""

    image: ImageRecord
    task_id: int


@dataclass(frozen=True)
class CaptureImage(InProject[ImageWork]):
    """An image from the disk of `server`, which is in `project`."""

    action: ClassVar[str] = "image.capture"
    server: str
    format: str

    async def perform(self, context: Context) -> ImageWork:
        context.require("server", self.server, self.project)
        object_name = f"image-{context.controller.tools.new_id()}"

        def work(transaction: TransactionContext) -> ImageWork:
            image, task = operations.capture_image(
                transaction, self.server, self.project, self.name, self.format, object_name
            )
            return ImageWork(image, task.id)

        return await context.controller.request(work)
