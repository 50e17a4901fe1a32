"""The routes of images and their files. Files stream in both directions."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Final

from starlette.responses import Response

from ringstead.api.core.call import Call, Json, json_response
from ringstead.api.core.cloud import searched_project
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.image_transfer import FILE_TYPE, Download, uploaded_pieces
from ringstead.api.core.lists import ordered, page
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.image.document import document_of, modern_step, patched, refuse_reserved, settings_of
from ringstead.api.image.filters import matching
from scheduler.errors import ErrorKind, ServiceError
from scheduler.lifecycle.images.image_catalog import ImageSettings
from scheduler.records.types import ImageRecord
from scheduler.requests.images import (
    ActivateImage,
    DeleteImage,
    DownloadImage,
    ListImages,
    ListImportMethods,
    QueueImage,
    ShowImage,
    UpdateImage,
    UploadImage,
)
from scheduler.service.image.image_members import STATUSES

PATCH_TYPE: Final = "application/openstack-images-v2.1-json-patch"
OLD_PATCH_TYPE: Final = "application/openstack-images-v2.0-json-patch"
_RANGE: Final = re.compile(r"bytes=([0-9]{0,19})-([0-9]{0,19})", re.IGNORECASE)

routes = Routes("/v2")


async def image_of(call: Call) -> ImageRecord:
    """Look up by its ID only: clients try a name here first, and expect 404."""
    wanted = call.path("image")
    try:
        image = (await call.ask(ShowImage(wanted, searched_project(call)))).record
        if image.id == wanted:
            return image
    except ServiceError as error:
        if error.kind not in (ErrorKind.NOT_FOUND, ErrorKind.INVALID):
            raise
    raise ApiError(404, f"there is no image with the ID {wanted!r}")


def media_type_of(call: Call, *accepted: str) -> str:
    """Return the media type of the request's body. Raises ApiError unless it is one of `accepted`."""
    given = call.request.headers.get("content-type", "").partition(";")[0].strip().lower()
    if given not in accepted:
        headers = {"accept-patch": ", ".join(accepted)} if call.request.method == "PATCH" else {}
        raise ApiError(415, f"this request needs Content-Type: {accepted[0]}", headers=headers)
    return given


@routes.get("/images", Rule.READER)
async def list_images(call: Call) -> Json:
    """The newest first, unless another order is asked for."""
    member_status = call.query.choice("member_status", (*STATUSES, "all"), "accepted")
    community = call.query.text("visibility", "") in ("community", "all")
    visible = await call.ask(ListImages(searched_project(call), member_status, community))
    listed = (
        each for each in visible if community or each.visibility_name != "community" or each.project == call.project
    )
    found = sorted(listed, key=lambda image: -image.created_s)
    images = matching(map(document_of, found), call.request.query_params.multi_items())
    shown = page(call, ordered(call, images, "desc"))
    first = f"/v2/images?{call.request.url.remove_query_params('marker').query}".rstrip("?")
    more = {"next": shown.next.removeprefix("/image")} if shown.next else {}
    return {"images": shown.items, "first": first, "schema": "/v2/schemas/images", **more}


@routes.post("/images", Rule.MEMBER, 201)
async def create_image(call: Call) -> Response:
    """Create an image without a file. It is queued until its file is uploaded."""
    body = await call.body()
    given = {key: value for key, value in body.values.items() if key not in ("id", "owner") and value is not None}
    refuse_reserved(given)
    settings = settings_of(given)
    headers = {"openstack-image-import-methods": ",".join(await call.ask(ListImportMethods()))}
    image = await call.ask(
        QueueImage(settings.name, body.text("owner", call.project), settings, body.text("id", "").lower())
    )
    return json_response(document_of(image), 201, {"location": f"{call.url}/image/v2/images/{image.id}", **headers})


@routes.get("/images/{image}", Rule.READER)
async def show_image(call: Call) -> Json:
    """The answer has no envelope."""
    return document_of(await image_of(call))


@routes.get("/images/{image}/tasks", Rule.READER)
async def list_image_tasks(call: Call) -> Json:
    """List no tasks: an import shows only in its image's status."""
    await image_of(call)
    return {"tasks": []}


@routes.patch("/images/{image}", Rule.MEMBER)
async def update_image(call: Call) -> Json:
    """All steps of the patch take effect, or none."""
    image = await image_of(call)
    is_old = media_type_of(call, PATCH_TYPE, OLD_PATCH_TYPE) == OLD_PATCH_TYPE
    steps = [modern_step(each) if is_old else each for each in Fields({"patch": await call.json()}).parts("patch")]
    return document_of(
        await call.ask(UpdateImage(image.id, searched_project(call), lambda before: patched(before, steps)))
    )


@routes.delete("/images/{image}", Rule.MEMBER, 204)
async def delete_image(call: Call) -> None:
    """Delete an image with its files."""
    await call.ask(DeleteImage((await image_of(call)).id, searched_project(call)))


@routes.post("/images/{image}/actions/deactivate", Rule.MEMBER, 204)
async def deactivate_image(call: Call) -> None:
    """Nobody makes disks from it, and only administrators download it."""
    await call.ask(ActivateImage((await image_of(call)).id, searched_project(call), active=False))


@routes.post("/images/{image}/actions/reactivate", Rule.MEMBER, 204)
async def reactivate_image(call: Call) -> None:
    """The image may be active already."""
    await call.ask(ActivateImage((await image_of(call)).id, searched_project(call)))


@routes.put("/images/{image}/tags/{tag}", Rule.MEMBER, 204)
async def add_tag(call: Call) -> None:
    """The image may have the tag already."""
    image, tag = await image_of(call), call.path("tag")
    await call.ask(
        UpdateImage(image.id, searched_project(call), lambda before: replace(before, tags=(*before.tags, tag)))
    )


@routes.delete("/images/{image}/tags/{tag}", Rule.MEMBER, 204)
async def remove_tag(call: Call) -> None:
    """The image must have the tag."""
    image, tag = await image_of(call), call.path("tag")

    def edit(before: ImageSettings) -> ImageSettings:
        if tag not in before.tags:
            raise ApiError(404, f"the image has no tag {tag!r}")
        return replace(before, tags=tuple(each for each in before.tags if each != tag))

    await call.ask(UpdateImage(image.id, searched_project(call), edit))


@routes.put("/images/{image}/file", Rule.MEMBER, 204)
async def upload_file(call: Call, *, stage: bool = False) -> None:
    """Answered when the file is checked and stored."""
    image, headers = await image_of(call), Fields(call.request.headers)
    media_type_of(call, FILE_TYPE)
    length = headers.integer("content-length", 0, maximum=2**63 - 1)
    size_bytes = headers.integer("x-openstack-image-size", length, maximum=2**63 - 1)
    pieces = uploaded_pieces(call.request, size_bytes)
    await call.ask(UploadImage(image.id, searched_project(call), pieces, size_bytes, stage))


@routes.get("/images/{image}/file", Rule.READER)
async def download_file(call: Call) -> Response:
    """The bytes that were uploaded. Glance's Content-MD5 is in hex, and of the whole file, so a part has none."""
    whole = DownloadImage((await image_of(call)).id, searched_project(call))
    file = await call.ask(whole)
    if file.source is None:
        return Response(status_code=204)
    size_bytes = file.image.size_bytes
    headers = {"content-length": str(size_bytes), "content-md5": file.image.checksum}
    if call.request.method == "HEAD":
        return Response(headers=headers, media_type=FILE_TYPE)
    if (part := _wanted_part(call.request.headers.get("range", ""), size_bytes)) is None:
        return Download(file.source, headers)
    if (source := (await call.ask(replace(whole, part=part))).source) is None:
        return Response(status_code=204)
    headers = {"content-length": str(len(part)), "content-range": f"bytes {part[0]}-{part[-1]}/{size_bytes}"}
    return Download(source, headers, 206)


def _wanted_part(header: str, size_bytes: int) -> range | None:
    """Return the bytes that a Range header asks for; None for the whole file. Raises ApiError."""
    if not header:
        return None
    if "," in header:
        raise ApiError(400, "a download takes one range, not several")
    part = range(0)
    if found := _RANGE.fullmatch(header.strip()):
        first, last = found.groups()
        if first:
            part = range(int(first), min(int(last) + 1, size_bytes) if last else size_bytes)
        elif last:
            part = range(max(size_bytes - int(last), 0), size_bytes)
    if not part:
        message = f"the range must be written like bytes=0-99, and begin within the image's {size_bytes} bytes"
        raise ApiError(416, message, headers={"content-range": f"bytes */{size_bytes}"})
    return part
