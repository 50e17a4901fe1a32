"""Requests about images, templates and flavors."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import field
from typing import TYPE_CHECKING

from scheduler.requests.base import AnswerJson, InProject, Request, deferred

if TYPE_CHECKING:
    from scheduler.answers.as_json.images import (
        ImageListJson,
        ImageWorkJson,
        OneImageJson,
        RegisteredImageJson,
        TemplateJson,
    )
    from scheduler.answers.as_json.servers import FlavorListJson
    from scheduler.answers.images import ImageDetails, ImageFile, ImageMember, ImageWork, TemplateDetails
    from scheduler.lifecycle.images.image_catalog import ImageSettings
    from scheduler.records.compute.templates import Template
    from scheduler.records.types import Firmware, FlavorRecord, ImageRecord, Sharing, Visibility


class CreateFlavor(Request["FlavorRecord"], action="flavor.create"):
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
    exist_ok: bool = field(default=False, kw_only=True)
    """Answer a repeat with the same `id`. Otherwise it is refused, as Nova's clients expect."""
    ephemeral_bytes: int = field(default=0, kw_only=True)
    """The size of a second disk with an empty file system, in whole GiB."""
    swap_bytes: int = field(default=0, kw_only=True)
    """The size of a swap disk, in whole MiB."""


class ListFlavors(Request["tuple[FlavorRecord, ...]", "FlavorListJson"], action="flavor.list"):
    """The flavors that are offered to the caller's project; for the operator, all."""

    id: str = ""


class DeleteFlavor(Request["FlavorRecord"], action="flavor.delete"):
    """Servers keep the sizes that they were made with."""

    name: str


class RegisterImage(Request["ImageRecord", "RegisteredImageJson"], action="image.create"):
    """An image whose object is in the store already. `checksum` is the object's MD5 in hex, `disk_bytes` the disk's size."""

    name: str
    format: str
    size_bytes: int
    disk_bytes: int
    object_name: str
    checksum: str
    firmware: Firmware = deferred(lambda: Firmware.DEFAULT)
    template: Template | None = None
    properties: Mapping[str, str] = field(default_factory=dict)
    min_ram_mib: int = 0
    id: str = field(default="", kw_only=True)


class ListImages(Request["tuple[ImageRecord, ...]", "ImageListJson"], action="image.list"):
    """All, or those that a project can use.

    Any project can offer an image to any other. So of those shared with it, a project gets the ones of `member_status`
    (or `all`), and other projects' community images only with `community`.
    """

    project: str = ""
    member_status: str = "accepted"
    community: bool = False


class ShowImage(Request["ImageDetails", "OneImageJson"], action="image.show"):
    name: str
    project: str = ""


class DeleteImage(Request["ImageRecord"], action="image.delete"):
    """Delete an image with its object.

    The record goes first: an object without a record takes room, a record without one breaks builds.
    """

    name: str
    project: str = ""


class CaptureImage(InProject["ImageWork", "ImageWorkJson"], action="image.capture"):
    """An image from the disk of `server`, which is in `project`. It is the project's, or with `public` the cloud's."""

    server: str
    format: str = "vhd"
    properties: Mapping[str, str] = field(default_factory=dict)
    public: bool = False
    id: str = field(default="", kw_only=True)


class QueueImage(InProject["ImageRecord"], action="image.queue"):
    """An image that waits for `UploadImage`. `name` goes before the one in `settings`. `id` is a new UUID, or empty."""

    settings: ImageSettings = deferred(lambda: ImageSettings())
    id: str = ""
    exist_ok: bool = field(default=False, kw_only=True)
    """Answer a repeat with the same `id`. Otherwise it is refused, as Glance's clients expect."""


class UpdateImage(Request["ImageRecord"], action="image.update"):
    """Change an image's settings. `edit` is pure and runs in the transaction, so that no concurrent change is lost."""

    name: str
    project: str
    edit: Callable[[ImageSettings], ImageSettings]


class ActivateImage(Request[None], action="image.activate"):
    """Stop or allow the use of an image. What an administrator has stopped, only an administrator allows again."""

    name: str
    project: str
    active: bool = True


class UploadImage(Request["ImageRecord"], action="image.upload"):
    """Give a queued image its file. `size_bytes`, if it is known, lets too large a file be refused before it is read.

    With `stage`, the image stays queued until `ImportStagedImage`.
    """

    name: str
    project: str
    pieces: AsyncIterator[bytes]
    size_bytes: int = 0
    stage: bool = False


class DownloadImage(Request["ImageFile"], action="image.download"):
    """The file of an image that the project can use, or the bytes of it that `part` names."""

    name: str
    project: str = ""
    part: range | None = None


class ListImportMethods(Request[tuple[str, ...]], action="image.import-list"):
    """List the ways to import, by Glance's names. `web-download` is among them only if the operator allows some URL."""


class ImportStagedImage(Request[None], action="image.import-staged"):
    """Make an image ready whose file was checked and stored when it was staged."""

    name: str
    project: str


class ImportImage(Request[None], action="image.import"):
    """Begin to download the file of a queued image. With `checksum`, its MD5, SHA-256 or SHA-512, no other file is taken."""

    name: str
    project: str
    url: str
    checksum: str = ""


class ListImageMembers(Request["tuple[ImageMember, ...]"], action="image.member-list"):
    """All for the owner. A member gets only its own entry."""

    name: str
    project: str = ""


class AddImageMember(Request["ImageMember"], action="image.member-add"):
    """The new member is pending. The cloud knows projects only by name, so the caller checks that this one exists."""

    name: str
    project: str
    member_project: str


class SetImageMember(Request["ImageMember"], action="image.member-set"):
    name: str
    project: str
    member_project: str
    member_status: str


class RemoveImageMember(Request[None], action="image.member-remove"):
    """The servers and volumes that the member has made from the image stay."""

    name: str
    project: str
    member_project: str


class ListTemplates(Request["tuple[TemplateDetails, ...]", AnswerJson["list[TemplateJson]"]], action="template.list"):
    """All templates, or those that are offered to a project."""

    project: str = ""


class SetTemplate(Request["TemplateDetails", AnswerJson["TemplateJson"]], action="template.set"):
    """Who may use the templates of this name, in all pools. Servers that were made from them stay.

    visibility   None stays as it is
    add, remove  projects that may use it while it is private
    """

    name: str
    visibility: Visibility | None = None
    add: tuple[str, ...] = ()
    remove: tuple[str, ...] = ()


class SetFlavor(Request["FlavorRecord"], action="flavor.set"):
    """Change what is named.

    traits               True: hosts must have it; False: they must not; None: no longer either
    aggregate_metadata   hosts must be in an aggregate with this value; None: no longer
    extra_specs          notes that have no effect; None removes one
    """

    name: str
    description: str | None = None
    traits: Mapping[str, bool | None] = field(default_factory=dict)
    aggregate_metadata: Mapping[str, str | None] = field(default_factory=dict)
    extra_specs: Mapping[str, str | None] = field(default_factory=dict, kw_only=True)


class SetFlavorAccess(Request["FlavorRecord"], action="flavor.access"):
    """Offer a private flavor to a project, or no longer. Servers that have the flavor keep it."""

    name: str
    for_project: str
    offered: bool = True


class UploadVolume(InProject["ImageWork"], action="volume.upload"):
    """Save the volume as the project's image `new_name`, which need not be unique. `force` allows an attached one."""

    new_name: str
    format: str = "raw"
    force: bool = False
    visibility: Visibility = deferred(lambda: Visibility.PRIVATE)
    protected: bool = False
    sharing: Sharing = deferred(lambda: Sharing.NONE)
    id: str = field(default="", kw_only=True)
