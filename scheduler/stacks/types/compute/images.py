"""Images that the cloud downloads from a URL."""

from __future__ import annotations

from typing import Final

from scheduler.errors import RequestError
from scheduler.images.receive import FORMATS
from scheduler.lifecycle.images.image_catalog import ImageSettings, check_labels
from scheduler.lifecycle.images.image_transfers import INTERRUPTED
from scheduler.records.types import Firmware, ImageState, Transfer
from scheduler.requests.images import DeleteImage, ImportImage, ListImportMethods, QueueImage, ShowImage
from scheduler.stacks.hot.schema import BadProperty, Property, Values, first_unknown
from scheduler.stacks.resource_type import Demand, Outcome, Preview, Resource, ResourceFailed, ResourceType, Step
from scheduler.stacks.types.lookups import or_none

_LABELS: Final = ("architecture", "os_distro", "os_version")


class WebImage(ResourceType):
    """A private image of the project. The operator's setting `image_import_allow` must admit its URL."""

    name = "OS::Glance::WebImage"
    needs_format_5 = True
    properties = {
        "name": Property("string", "Its name."),
        "location": Property("string", "The URL of its file.", required=True),
        "disk_format": Property("string", "The file's format.", required=True, allowed=FORMATS),
        "container_format": Property("string", "The file is only a disk.", required=True, allowed=("bare",)),
        "min_disk": Property("integer", "The smallest disk for it, in GiB.", default=0, minimum=0),
        "min_ram": Property("integer", "The least memory for it, in MiB.", default=0, minimum=0),
        "tags": Property("list", "Its tags.", default=[], items=Property()),
        **dict.fromkeys(_LABELS, Property("string", "A property of the image.")),
        "extra_properties": Property("map", "Further properties of the image.", default={}, has_text_values=True),
        "visibility": Property("string", "Only the project sees it.", default="private", allowed=("private",)),
        "protected": Property("boolean", "To keep it, use the deletion policy `Retain`.", allowed=(False,)),
    }

    def validate(self, properties: Values) -> None:
        """Check the image's properties, tags and firmware once all are known. Raises BadProperty."""
        if first_unknown(dict(properties)):
            return
        try:
            check_labels(_labels(properties), properties["tags"])
        except RequestError as error:
            raise BadProperty(str(error)) from None
        _firmware(_labels(properties))

    async def demand(self, preview: Preview, properties: Values, old: Resource | None) -> Demand:
        """Check that the cloud may download images, and count the image toward its quota."""
        if "web-download" not in await preview.ask(ListImportMethods()):
            problem = "the operator's setting image_import_allow lists no URL; upload the image, and pass its name"
            raise BadProperty(problem, "location")
        return Demand({"images": 1})

    async def create(self, step: Step) -> Outcome:
        """Register the image, have the cloud download it, and wait until it is ready."""
        given = step.properties
        settings = ImageSettings(
            upload_format=given["disk_format"],
            min_disk_bytes=given["min_disk"] << 30,
            min_ram_mib=given["min_ram"],
            firmware=_firmware(_labels(given)),
            tags=tuple(given["tags"]),
            properties=_labels(given),
        )
        await step.ask(QueueImage(given["name"] or step.default_name, step.project, settings, step.id, exist_ok=True))

        async def imported() -> bool | None:
            """Return True once the image is ready. Else start its download unless one runs, and return None."""
            image = (await step.ask(ShowImage(step.id, step.project))).record
            if image.state is ImageState.READY:
                return True
            if image.transfer is not Transfer.NONE:
                return None
            if image.fault not in ("", INTERRUPTED):
                raise ResourceFailed(image.fault)
            await step.ask(ImportImage(step.id, step.project, given["location"]))
            return None

        await step.until(imported)
        return Outcome()

    async def delete(self, step: Step) -> None:
        await or_none(step.ask(DeleteImage(step.id, step.project)))

    async def observe(self, resource: Resource, last: Outcome) -> Outcome | None:
        """Return an empty outcome if the image still exists, else None. It compares nothing."""
        image = await or_none(resource.ask(ShowImage(resource.id, resource.project)))
        return Outcome() if image else None


def _labels(properties: Values) -> dict[str, str]:
    """Return the image's Glance properties as text: `extra_properties`, with the architecture and operating system."""
    named = {name: properties[name] for name in _LABELS if properties[name]}
    return {key: str(value) for key, value in (properties["extra_properties"] | named).items()}


def _firmware(labels: Values) -> Firmware:
    """Read the firmware from Glance's properties. Raises BadProperty."""
    if labels.get("os_secure_boot") == "required":
        return Firmware.SECURE_BOOT
    name = labels.get("hw_firmware_type", "")
    if name not in ("", "bios", "uefi"):
        raise BadProperty("this value is not allowed; write bios or uefi", "extra_properties", "hw_firmware_type")
    return Firmware(name)


TYPES: Final = (WebImage(),)
