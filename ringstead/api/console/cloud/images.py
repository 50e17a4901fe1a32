"""Images: from a file of the browser, an object or a URL. The cloud service detects, checks and converts the format."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator
from contextlib import aclosing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

import trio
from starlette.responses import Response

from ringstead.api.console.buckets.bucket import client_of
from ringstead.api.console.buckets.previews import disposition
from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.image_downloads import ImageDownloads
from ringstead.api.console.cloud.other_projects import with_hint
from ringstead.api.console.frame.routes import CLOUD_ADMIN, Menu, Routes, cloud
from ringstead.api.console.frame.view import Badge, Done, Field, Form, Meter, Page, Refused, Size, Table, Time
from ringstead.api.console.frame.visit import Visit
from ringstead.api.core.image_transfer import Download, uploaded_pieces
from scheduler.backup_files import bundle
from scheduler.errors import RequestError, ServiceError
from scheduler.images.download import Checksum, is_url, public_part
from scheduler.images.publishers import CATALOGUE, SOURCE_CHECKSUM, cloud_image
from scheduler.lifecycle.images.image_catalog import ImageSettings
from scheduler.managed_databases.datastores import is_database_image
from scheduler.records.types import Firmware, ImageRecord, ImageState, Visibility
from scheduler.requests.images import (
    DeleteImage,
    DownloadImage,
    ListImages,
    QueueImage,
    ShowImage,
    UpdateImage,
    UploadImage,
)
from scheduler.transactions.display_names import displayed

routes = Routes()

_UNDO_S_MAX: Final = 30.0


def _named(visit: Visit) -> tuple[str, str]:
    """Administrators also reach the images of other projects and of the cloud."""
    return visit.exact("name"), "" if visit.admin else visit.project


@routes.page("/images", "Images", cloud("image.list"), menu=Menu("Compute", "square-3-stack-3d", 30))
async def images(visit: Visit) -> Page:
    def offers(image: ImageRecord, path: str) -> bool:
        if path == "/servers/create" and not things.is_for_servers(image):
            return False
        if path in ("/servers/create", "/images/download"):
            return image.state is ImageState.READY
        return (visit.admin or image.project == visit.project) and not (image.protected and path == "/images/delete")

    table = Table(
        await visit.ask(ListImages(things.scope(visit))),
        {
            "Name": displayed,
            **things.project_column(visit),
            "State": lambda one: (
                Badge("deactivated", "warn") if one.is_deactivated else things.state_badge(one.state),
                Badge("for databases") if is_database_image(one) else "",
                Badge("for reading backups") if bundle.PROPERTY in one.properties else "",
                one.fault,
            ),
            "Format": lambda one: one.upload_format or one.format,
            "Disk": lambda one: Size(one.disk_bytes),
            "Visibility": lambda one: one.visibility_name + (", protected" if one.protected else ""),
            "Created": lambda one: Time(one.created_s),
        },
        empty="No images yet. Upload a distribution's cloud image or an ISO.",
        key=lambda one: {"name": one.id},
        actions=["/servers/create", "/images/download", "/images/edit", "/images/delete"],
        offers=offers,
    )
    downloads = Table(
        list(visit.shared(ImageDownloads).listed.values()) if visit.admin else [],
        {
            "Name": lambda one: one.name,
            "From": lambda one: one.source,
            "State": lambda one: (
                (Badge("failed", "bad"), one.error) if one.error else Meter(one.share, one.step, progress=True)
            ),
        },
        title="Downloads",
        key=lambda one: {"name": one.name},
        actions=["/images/fetch/discard"],
        name="download-",
    )
    buttons = things.list_buttons(visit, "/images/upload", "/images/import", "/images/fetch", "/images/pull")
    blocks = await with_hint(visit, table, ListImages, "images")
    return Page("Images", [downloads, *blocks] if downloads.items else blocks, buttons=buttons)


def _option_fields(visit: Visit, firmware: str = "", public: bool = False) -> list[Field]:
    share = Field("public", "Every project can use it", "checkbox", value=public)
    fields = [things.select("firmware", "Firmware", things.FIRMWARES, firmware)]
    if visit.admin or public:
        fields.append(share)
    return fields


def _with_options(visit: Visit, settings: ImageSettings) -> ImageSettings:
    visibility = Visibility.PUBLIC if visit.flag("public") else Visibility.PRIVATE
    return replace(settings, firmware=things.member_of(visit, "firmware", Firmware), visibility=visibility)


async def _new_form(visit: Visit) -> Form:
    if visit.path == "/images/upload":
        source = [
            Field("file", "File", "file", required=True, help="To be able to resume, upload it to a bucket first.")
        ]
    elif visit.path == "/images/fetch":
        checksum = Field("checksum", "Checksum", required=True, help="SHA-256 or SHA-512, as the publisher gives it.")
        source = [Field("url", "URL", required=True), checksum]
    else:
        source = [Field("object", "Object", required=True, help="Such as s3://isos/debian.qcow2.")]
    name = Field("new_name", "Name", help="Empty means the file's name.")
    return Form([*source, name, *_option_fields(visit)], "A disk image or an ISO. The format is detected.")


def _new_name(visit: Visit, file_name: str) -> str:
    return visit.text("new_name", re.sub(r"[^A-Za-z0-9._]+", "-", file_name.rsplit(".", 1)[0]).strip("-._"))


async def _create(visit: Visit, file_name: str, pieces: AsyncIterator[bytes], size_bytes: int) -> Done:
    return await _store(visit, _new_name(visit, file_name), _with_options(visit, ImageSettings()), pieces, size_bytes)


async def _store(
    visit: Visit, name: str, settings: ImageSettings, pieces: AsyncIterator[bytes], size_bytes: int
) -> Done:
    """A failure leaves no image."""
    image = await visit.ask(QueueImage(name, visit.project, settings))
    try:
        await visit.ask(UploadImage(image.id, visit.project, pieces, size_bytes))
    except BaseException:
        with trio.move_on_after(_UNDO_S_MAX, shield=True), suppress(ServiceError):
            await visit.ask(DeleteImage(image.id, visit.project))
        raise
    return Done(f"Created image {image.name}")


@routes.action("/images/upload", "Upload image", cloud("image.upload"), form=_new_form, takes_file=True)
async def upload(visit: Visit) -> Done:
    size_bytes = int(visit.request.headers.get("content-length", 0))
    return await _create(visit, visit.text("file"), uploaded_pieces(visit.request, size_bytes), size_bytes)


@routes.action("/images/import", "From a bucket", cloud("image.upload"), form=_new_form)
async def from_bucket(visit: Visit) -> Done:
    bucket, _, key = visit.text("object").removeprefix("s3://").partition("/")
    if not (bucket and key) or bucket.endswith(":"):
        raise Refused("Name the object as s3://BUCKET/KEY.", field="object")
    s3 = client_of(visit, bucket)
    size_bytes = int((await s3.ask("HEAD", key)).headers["content-length"])
    async with aclosing(s3.read(key, {})) as pieces:
        return await _create(visit, key.rpartition("/")[2], pieces, size_bytes)


@routes.action("/images/fetch", "From a URL", CLOUD_ADMIN, form=_new_form)
async def from_url(visit: Visit) -> Done:
    if not is_url(address := visit.text("url")):
        raise Refused("The URL must begin with https:// or http://.", field="url")
    try:
        checksum = Checksum.parse(visit.text("checksum"))
    except RequestError as error:
        raise Refused(str(error), field="checksum") from None
    file_name = public_part(address).rpartition("/")[2]
    if not (name := _new_name(visit, file_name)):
        raise Refused("Give the image a name.", field="new_name")
    visit.shared(ImageDownloads).start(name, address, checksum, partial(_create, visit, file_name))
    return Done(f"Downloading {public_part(address)}")


async def _pull_form(visit: Visit) -> Form:
    fields = [
        things.select("entry", "Image", {each.name: each.title for each in CATALOGUE.values()}),
        Field("new_name", "Name", help="Empty means a name such as debian-13."),
        Field("public", "Every project can use it", "checkbox", value=True),
        Field("mirror", "Mirror", help="A URL to use instead of the publisher's site.", advanced=True),
    ]
    return Form(
        fields, "The newest official cloud image is downloaded and verified against its checksum.", submit="Download"
    )


@routes.action("/images/pull", "Official image", CLOUD_ADMIN, form=_pull_form)
async def pull(visit: Visit) -> Done:
    field = "entry"
    try:
        entry = cloud_image(visit.text("entry"))
        field = "mirror"
        entry = entry.mirrored(visit.text("mirror"))
    except RequestError as error:
        raise Refused(str(error), field=field) from None
    name, properties = visit.text("new_name", entry.name), entry.properties
    settings = replace(_with_options(visit, ImageSettings()), firmware=entry.firmware, properties=properties)

    def checksum(folder: Path) -> Checksum:
        found = entry.checksum(folder)
        properties[SOURCE_CHECKSUM] = str(found)
        return found

    visit.shared(ImageDownloads).start(name, entry.url, checksum, partial(_store, visit, name, settings))
    return Done(f"Downloading {entry.title}")


@routes.action("/images/fetch/discard", "Discard", CLOUD_ADMIN)
async def discard_download(visit: Visit) -> Done:
    visit.shared(ImageDownloads).discard(visit.exact("name"))
    return Done(f"Discarded the download of {visit.exact('name')}")


@routes.page("/images/download", "Download", cloud(DownloadImage.action))
async def download(visit: Visit) -> Response:
    file = await visit.ask(DownloadImage(*_named(visit)))
    if file.source is None:
        raise Refused("This image has no file yet.", 409)
    name = disposition(f"{file.image.name}.{file.image.format}")
    return Download(file.source, {"content-length": str(file.image.size_bytes), "content-disposition": name})


async def _edit_form(visit: Visit) -> Form:
    image = (await visit.ask(ShowImage(*_named(visit)))).record
    options = _option_fields(visit, image.firmware.value, image.visibility is Visibility.PUBLIC)
    protected = Field("protected", "Protect it from deletion", "checkbox", value=image.protected)
    return Form([things.name_field(displayed(image)), *options, protected], submit="Save")


@routes.action("/images/edit", "Edit", cloud("image.update"), form=_edit_form)
async def edit(visit: Visit) -> Done:
    def change(old: ImageSettings) -> ImageSettings:
        return replace(_with_options(visit, old), name=visit.text("new_name"), protected=visit.flag("protected"))

    return Done(f"Saved image {(await visit.ask(UpdateImage(*_named(visit), change))).name}")


@routes.action("/images/delete", "Delete", cloud("image.delete"), danger=True, bulk=True)
async def delete(visit: Visit) -> Done:
    return Done(f"Deleted image {(await visit.ask(DeleteImage(*_named(visit)))).name}")
