"""The server's side of static/transfer.js, and the list of unfinished uploads.

The console begins and completes an upload. The data goes from the browser to the S3 endpoint, with one signed URL for each
part. A file that fits into one part is one PUT.

Invariant: an object is replaced only if the browser says so. The write itself has that condition, so it holds in a race too.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime
from urllib.parse import quote, unquote, unquote_plus
from xml.etree.ElementTree import Element

from proxy.access.actions import Action
from proxy.s3.errors import S3Error
from proxy.s3.settings import PART_NUMBER_MAX
from ringstead.api.console.buckets import multipart
from ringstead.api.console.buckets.bucket import bucket_of, client_of
from ringstead.api.console.buckets.listing import PAGE_NAMES
from ringstead.api.console.frame.routes import MEMBER, SIGNED_IN, Routes
from ringstead.api.console.frame.view import Done, Page, Refused, Table, Time
from ringstead.api.console.frame.visit import Visit

routes = Routes()


def _content_type(visit: Visit) -> dict[str, str]:
    return {"content-type": visit.text("type", "application/octet-stream")}


@routes.action("/buckets/upload/begin", "Upload", MEMBER)
async def begin(visit: Visit) -> Done:
    """Begin an upload, or resume `upload` if the store still has it."""
    s3, key, upload = client_of(visit), visit.exact("key"), visit.exact("upload", "")
    size_bytes = visit.integer("size", most=1 << 62)
    part_bytes = multipart.part_bytes_for(size_bytes)
    if not visit.flag("replace"):
        with suppress(S3Error):  # ask before the data is sent, if the user may know
            await s3.ask("HEAD", key)
            raise Refused("An object of this name exists.", 412)
    if upload:
        try:
            parts = {str(number): part for number, part in (await multipart.stored_parts(s3, key, upload)).items()}
            return Done(
                f"Resumed the upload of {key}", data={"upload": upload, "partBytes": part_bytes, "parts": parts}
            )
        except S3Error as error:
            if error.code not in ("NoSuchUpload", "AccessDenied"):
                raise
    upload = await multipart.begin(s3, key, _content_type(visit)) if size_bytes > part_bytes else ""
    return Done(f"Began the upload of {key}", data={"upload": upload, "partBytes": part_bytes, "parts": {}})


@routes.query("/buckets/upload/sign", MEMBER)
async def sign(visit: Visit) -> Mapping[str, object]:
    """The URL for one part, or for a whole small file. The frame has checked that the origin is the console's."""
    parameters = {"x-amz-checksum-crc32": visit.exact("crc32")}
    if upload := visit.exact("upload", ""):
        parameters |= {"uploadId": upload, "partNumber": str(visit.integer("part"))}
    else:
        parameters |= _content_type(visit) | multipart.condition(visit.flag("replace"))
    origin = visit.request.headers.get("origin", "")
    return {"url": client_of(visit).url("PUT", visit.exact("key"), parameters, origin=origin)}


@routes.action("/buckets/upload/complete", "Complete upload", MEMBER)
async def complete(visit: Visit) -> Done:
    """`parts` has ETAG:CRC32 of each part, with spaces between."""
    key, listed = visit.exact("key"), visit.whole("parts").split()
    if not 0 < len(listed) <= PART_NUMBER_MAX:
        raise Refused(f"An upload has 1 to {PART_NUMBER_MAX:,} parts.", field="parts")
    parts = [part.partition(":")[::2] for part in listed]
    await multipart.complete(client_of(visit), key, visit.exact("upload"), parts, replace=visit.flag("replace"))
    return Done(f"Uploaded {key}")


@routes.action("/buckets/upload/abort", "Abort upload", MEMBER, danger=True, bulk=True)
async def abort(visit: Visit) -> Done:
    await client_of(visit).ask("DELETE", visit.exact("key"), {"uploadId": visit.exact("upload")})
    return Done(f"Aborted the upload of {visit.exact('key')}")


@routes.page("/buckets/uploads", "Unfinished uploads", SIGNED_IN)
async def unfinished(visit: Visit) -> Page:
    after_key, _, after_upload = visit.exact("marker", "").partition(":")
    parameters = {"uploads": "", "encoding-type": "url", "max-uploads": str(PAGE_NAMES), "prefix": visit.exact("q", "")}
    parameters |= {"key-marker": unquote(after_key), "upload-id-marker": after_upload} if after_key else {}
    root, bucket = (await client_of(visit).ask("GET", "", parameters)).xml, await bucket_of(visit)
    uploads, truncated = root.findall("Upload"), root.findtext("IsTruncated") == "true"

    def key_of(upload: Element) -> str:
        return unquote_plus(upload.findtext("Key", ""))

    table = Table(
        uploads,
        {
            "Object": key_of,
            "By": lambda one: one.findtext("Initiator/DisplayName", ""),
            "Begun": lambda one: Time(datetime.fromisoformat(one.findtext("Initiated", "")).timestamp()),
        },
        empty="No multipart upload is running or has been left unfinished.",
        key=lambda one: {**bucket.query, "key": key_of(one), "upload": one.findtext("UploadId", "")},
        actions=["/buckets/upload/abort"],
        offers=lambda one, _: bucket.may(Action.ABORT_MULTIPART_UPLOAD, key_of(one)),
        marker=f"{quote(key_of(uploads[-1]))}:{uploads[-1].findtext('UploadId')}" if truncated and uploads else "",
        filter_label="Name begins with",
    )
    return bucket.page([table])
