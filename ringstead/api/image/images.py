"""The routes of images and their files. Files stream in both directions."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from starlette.responses import Response

from ringstead.api.core.call import Call, Json, json_response
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.image_transfer import FILE_TYPE, Download, uploaded_pieces
from ringstead.api.core.lists import ordered, page
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.image.document import document_of, modern_step, patched, settings_of
from ringstead.api.image.filters import matching
from scheduler.records.types import ImageRecord
from scheduler.service.errors import ErrorKind, ServiceError
from scheduler.service.images import DeleteImage, ListImages, ShowImage
from scheduler.service.project_images import DownloadImage, ImageSettings, QueueImage, UpdateImage, UploadImage

PATCH_TYPE: Final = "application/openstack-images-v2.1-json-patch"
OLD_PATCH_TYPE: Final = "application/openstack-images-v2.0-json-patch"

routes = Routes("/v2")


def _scope(call: Call) -> str:
    return "" if call.admin else call.project


async def _image(call: Call) -> ImageRecord:
    """By its ID only: clients try a name here first, and expect 404."""
    wanted = call.path("image")
    try:
        image = (await call.ask(ShowImage(wanted, _scope(call)))).record
        if image.id == wanted:
            return image
    except ServiceError as error:
        if error.kind not in (ErrorKind.NOT_FOUND, ErrorKind.INVALID):
            raise
    raise ApiError(404, f"there is no image with the ID {wanted!r}")


def _media_type(call: Call, *accepted: str) -> str:
    given = call.request.headers.get("content-type", "").partition(";")[0].strip().lower()
    if given not in accepted:
        headers = {"accept-patch": ", ".join(accepted)} if call.request.method == "PATCH" else {}
        raise ApiError(415, f"this request needs Content-Type: {accepted[0]}", headers=headers)
    return given


@routes.get("/images", Rule.READER)
async def list_images(call: Call) -> Json:
    """The newest first, unless another order is asked for."""
    visible = await call.ask(ListImages(_scope(call)))
    found = sorted(visible, key=lambda image: -image.created_s)
    images = matching(map(document_of, found), call.request.query_params.multi_items())
    shown = page(call, ordered(call, images, "desc"))
    first = f"/v2/images?{call.request.url.remove_query_params('marker').query}".rstrip("?")
    more = {"next": shown.next.removeprefix("/image")} if shown.next else {}
    return {"images": shown.items, "first": first, "schema": "/v2/schemas/images", **more}


@routes.post("/images", Rule.MEMBER, 201)
async def create_image(call: Call) -> Response:
    """It is queued until its file is uploaded."""
    body = await call.body()
    settings = settings_of({key: value for key, value in body.values.items() if key != "owner" and value is not None})
    image = await call.ask(QueueImage(settings.name, body.text("owner", call.project), settings))
    return json_response(document_of(image), 201, {"location": f"{call.url}/image/v2/images/{image.id}"})


@routes.get("/images/{image}", Rule.READER)
async def show_image(call: Call) -> Json:
    """Without an envelope."""
    return document_of(await _image(call))


@routes.patch("/images/{image}", Rule.MEMBER)
async def update_image(call: Call) -> Json:
    """All steps of the patch take effect, or none."""
    image = await _image(call)
    is_old = _media_type(call, PATCH_TYPE, OLD_PATCH_TYPE) == OLD_PATCH_TYPE
    steps = [modern_step(each) if is_old else each for each in Fields({"patch": await call.json()}).parts("patch")]
    return document_of(await call.ask(UpdateImage(image.id, _scope(call), lambda before: patched(before, steps))))


@routes.delete("/images/{image}", Rule.MEMBER, 204)
async def delete_image(call: Call) -> None:
    """With its files."""
    await call.ask(DeleteImage((await _image(call)).id, _scope(call)))


@routes.put("/images/{image}/tags/{tag}", Rule.MEMBER, 204)
async def add_tag(call: Call) -> None:
    """It may be there already."""
    image, tag = await _image(call), call.path("tag")
    await call.ask(UpdateImage(image.id, _scope(call), lambda before: replace(before, tags=(*before.tags, tag))))


@routes.delete("/images/{image}/tags/{tag}", Rule.MEMBER, 204)
async def remove_tag(call: Call) -> None:
    """It must be there."""
    image, tag = await _image(call), call.path("tag")

    def edit(before: ImageSettings) -> ImageSettings:
        if tag not in before.tags:
            raise ApiError(404, f"the image has no tag {tag!r}")
        return replace(before, tags=tuple(each for each in before.tags if each != tag))

    await call.ask(UpdateImage(image.id, _scope(call), edit))


@routes.put("/images/{image}/file", Rule.MEMBER, 204)
async def upload_file(call: Call) -> None:
    """Answered when the image is active."""
    image, headers = await _image(call), Fields(call.request.headers)
    _media_type(call, FILE_TYPE)
    length = headers.integer("content-length", 0, maximum=2**63 - 1)
    size_bytes = headers.integer("x-openstack-image-size", length, maximum=2**63 - 1)
    await call.ask(UploadImage(image.id, _scope(call), uploaded_pieces(call.request, size_bytes), size_bytes))


@routes.get("/images/{image}/file", Rule.READER)
async def download_file(call: Call) -> Response:
    """The bytes that were uploaded. Glance's Content-MD5 is in hex."""
    file = await call.ask(DownloadImage((await _image(call)).id, _scope(call)))
    if file.source is None:
        return Response(status_code=204)
    headers = {"content-length": str(file.image.size_bytes), "content-md5": file.image.checksum}
    if call.request.method == "HEAD":
        return Response(headers=headers, media_type=FILE_TYPE)
    return Download(file.source, headers)
