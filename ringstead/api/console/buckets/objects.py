"""One object: its page with a preview, and what can be done with it and its versions."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from email.utils import parsedate_to_datetime
from typing import Final

from starlette.responses import RedirectResponse, Response

from proxy.access.actions import Action
from proxy.s3.errors import S3Error
from proxy.s3.objects.symlinks import LINK
from proxy.s3.xml import document, element
from ringstead.api.console.buckets import previews
from ringstead.api.console.buckets.bucket import Bucket, bucket_of, client_of
from ringstead.api.console.buckets.client import BucketClient
from ringstead.api.console.buckets.copies import META, STANDARD, copy_object, of_version, tags_in
from ringstead.api.console.buckets.listing import ListingEntry, list_page
from ringstead.api.console.buckets.public_urls import public_url
from ringstead.api.console.buckets.settings import LOCK_MODES, tagging
from ringstead.api.console.buckets.signing import LIFE_S_MAX
from ringstead.api.console.frame.routes import MEMBER, SIGNED_IN, Routes
from ringstead.api.console.frame.view import (
    Badge,
    Beside,
    Block,
    Button,
    Cell,
    Code,
    Custom,
    Done,
    Facts,
    Field,
    Form,
    Link,
    Notice,
    Page,
    Refused,
    Size,
    Table,
    Time,
    url,
)
from ringstead.api.console.frame.visit import Visit
from ringstead.api.console.site_links import state_badge
from ringstead.api.console.text_lists import pairs, pairs_field

routes = Routes()

OBJECT_ACTIONS: Final = {
    "/buckets/object/download": Action.GET_OBJECT,
    "/buckets/zip": Action.GET_OBJECT,
    "/buckets/object/share": Action.GET_OBJECT,
    "/buckets/object/restore": Action.PUT_OBJECT,
    "/buckets/object/undelete": Action.DELETE_OBJECT_VERSION,
    "/buckets/object/rename": Action.DELETE_OBJECT,
    "/buckets/object/delete": Action.DELETE_OBJECT,
    "/buckets/object/delete-version": Action.DELETE_OBJECT_VERSION,
}
_LOCK: Final = "x-amz-object-lock-"
_BYPASS: Final = Field("bypass", "Bypass governance retention", "checkbox", advanced=True)


def offers(bucket: Bucket, entry: ListingEntry, path: str) -> bool:
    """Whether one of OBJECT_ACTIONS applies to an entry, and the visitor may do it."""
    if entry.kind == "folder":
        verbs = ["zip", "delete"]
    elif entry.kind == "delete marker":
        verbs = ["undelete" if entry.latest else "delete-version"]
    elif entry.version:
        verbs = ["download", "share", "delete-version", *([] if entry.latest else ["restore"])]
    else:
        verbs = ["download", "share", "rename", "delete"]
    return path.rpartition("/")[2] in verbs and bucket.may(OBJECT_ACTIONS[path], entry.key)


def query_of(bucket: Bucket, entry: ListingEntry) -> dict[str, str]:
    return {**bucket.query, "key": entry.key, "version": entry.version, "folder": "1" if entry.kind == "folder" else ""}


def version_badge(entry: ListingEntry) -> Cell:
    if entry.kind == "delete marker":
        return Badge("deleted", "warn") if entry.latest else Badge("delete marker")
    return entry.version and (Badge("current", "good") if entry.latest else Badge("older"))


def _named(visit: Visit) -> tuple[BucketClient, str, dict[str, str]]:
    """The client, the key, and the parameter that names the version."""
    return client_of(visit), visit.exact("key"), of_version(visit.exact("version", ""))


async def _head(visit: Visit) -> Mapping[str, str]:
    s3, key, version = _named(visit)
    return (await s3.ask("HEAD", key, version)).headers


async def _tags(visit: Visit) -> dict[str, str]:
    s3, key, version = _named(visit)
    return tags_in(await s3.ask("GET", key, {"tagging": "", **version}))


def _user_metadata(head: Mapping[str, str]) -> dict[str, str]:
    return {name.removeprefix(META): value for name, value in head.items() if name.startswith(META)}


# ----------------------------------------------------------------------------------------------------------------- page


@routes.page("/buckets/object", "Object", SIGNED_IN)
async def show(visit: Visit) -> Page:
    head, bucket = await _head(visit), await bucket_of(visit)
    entry = ListingEntry(visit.exact("key"), "object", version=visit.exact("version", ""), latest=False)
    blocks = [*await _preview(visit, head), Beside(await _cards(bucket, entry, head))]
    if bucket.settings.versioning and bucket.may(Action.LIST_BUCKET_VERSIONS):
        blocks.append(await _versions(bucket, entry.key))
    query = {**query_of(bucket, entry), "leave": "1"}
    buttons = [Button(path, query, primary=path.endswith("download")) for path in OBJECT_ACTIONS]
    return Page(
        entry.key.rpartition("/")[2] or entry.key,
        blocks,
        subtitle=f"Version {entry.version}" if entry.version else "",
        buttons=[button for button in buttons if offers(bucket, entry, button.path)],
        crumbs=bucket.crumbs(entry.key),
        live=not (bucket.settings.notifications or bucket.settings.logging),  # each update would count as a read
        styles=["buckets.css"],
        origins=[visit.backend.store_url(visit.request)],
    )


async def _preview(visit: Visit, head: Mapping[str, str]) -> list[Block]:
    s3, key, version = _named(visit)
    size_bytes, kind = int(head["content-length"]), previews.kind_of(previews.media_type(key, head["content-type"]))
    query = {"bucket": s3.name, "key": key, "version": visit.exact("version", ""), "etag": head["etag"].strip('"')}
    if not size_bytes:
        return []
    if kind == "pdf" or (kind == "image" and size_bytes > previews.IMAGE_BYTES_MAX):
        return [Notice("Your browser can show this file.", buttons=[Button("/buckets/object/view", query)])]
    if kind:
        return [Custom("preview.html", {"kind": kind, "source": url("/buckets/object/view", query), "cut": False})]
    text = previews.as_text(b"".join([piece async for piece in s3.read(key, version, previews.TEXT_BYTES_MAX)]))
    cut = size_bytes > previews.TEXT_BYTES_MAX
    return [Custom("preview.html", {"kind": "text", "text": text, "cut": cut})] if text else []


async def _cards(bucket: Bucket, entry: ListingEntry, head: Mapping[str, str]) -> list[Block]:
    def edit(action: Action, verb: str) -> list[Button]:
        return [Button(f"/buckets/object/{verb}", query_of(bucket, entry))] if bucket.may(action, entry.key) else []

    public = (
        "" if LINK in head else await public_url(bucket, entry.key, entry.version)
    )  # a link's target may be private
    details: dict[str, Cell] = {
        "Size": Size(int(head["content-length"])),
        "Modified": Time(parsedate_to_datetime(head["last-modified"]).timestamp()),
        "S3 address": Code(f"s3://{bucket.name}/{entry.key}", copy=True),
        **({"Public URL": Code(public, copy=True)} if public else {}),
        "ETag": Code(head["etag"].strip('"')),
        "Encryption": head.get("x-amz-server-side-encryption", "none"),
    }
    if status := head.get("x-amz-replication-status"):
        details["Replication"] = state_badge(status)
    if LINK in head:
        details["Link to"] = Code(head[LINK])
    if "x-amz-expiration" in head:
        details["Deleted by a rule"] = Time(parsedate_to_datetime(head["x-amz-expiration"].split('"')[1]).timestamp())
    if bucket.may(Action.GET_OBJECT_TAGGING, entry.key):
        tags = await _tags(bucket.visit) if "x-amz-tagging-count" in head else {}
        details["Tags"] = tuple(f"{name} = {value}" for name, value in tags.items())
    metadata = {name.title(): head[name] for name in STANDARD if name in head} | _user_metadata(head)
    cards: list[Block] = [
        Facts("Details", details, edit(Action.PUT_OBJECT_TAGGING, "tags")),
        Facts("Metadata", metadata, [] if entry.version else edit(Action.PUT_OBJECT, "metadata")),
    ]
    if bucket.settings.object_lock and bucket.may(Action.GET_OBJECT_RETENTION, entry.key):
        until = head.get(f"{_LOCK}retain-until-date", "")
        lock: dict[str, Cell] = {
            "Retention": head.get(f"{_LOCK}mode", "none").lower(),
            "Until": until and Time(datetime.fromisoformat(until).timestamp()),
        }
        if bucket.may(Action.GET_OBJECT_LEGAL_HOLD, entry.key):
            lock["Legal hold"] = head.get(f"{_LOCK}legal-hold", "off").lower()
        buttons = edit(Action.PUT_OBJECT_RETENTION, "retention") + edit(Action.PUT_OBJECT_LEGAL_HOLD, "hold")
        cards.append(Facts("Lock", lock, buttons))
    return cards


async def _versions(bucket: Bucket, key: str) -> Table[ListingEntry]:
    """The newest versions of an object. The folder's list has all of them."""
    entries, more = await list_page(client_of(bucket.visit), key, versions=True)
    folder, slash, name = key.rpartition("/")
    older = Button(
        "/buckets/browse", {**bucket.query, "key": folder + slash, "q": name, "versions": "1"}, "All versions"
    )
    own = [entry for entry in entries if entry.key == key]
    return Table(
        own,
        {
            "Version": lambda one: (
                Link(one.version, "/buckets/object", query_of(bucket, one)) if one.kind == "object" else one.version
            ),
            "State": version_badge,
            "Size": lambda one: Size(one.size_bytes) if one.kind == "object" else "",
            "Modified": lambda one: Time(one.modified_s),
        },
        title="Versions",
        key=lambda one: query_of(bucket, one),
        actions=[path for path in OBJECT_ACTIONS if any(offers(bucket, one, path) for one in own)],
        offers=lambda one, path: offers(bucket, one, path),
        buttons=[older] if more and own == entries else [],
    )


# ---------------------------------------------------------------------------------------------------------------- links


async def _signed_link(visit: Visit, life_s: int, *, shown: bool) -> str:
    s3, key, version = _named(visit)
    media = previews.media_type(key, (await _head(visit))["content-type"])
    return s3.url("GET", key, version | previews.response_overrides(key, media if shown else ""), life_s=life_s)


@routes.page("/buckets/object/download", "Download", SIGNED_IN)
async def download(visit: Visit) -> Response:
    return RedirectResponse(await _signed_link(visit, 3600, shown=False), 303)


@routes.page("/buckets/object/view", "Open", SIGNED_IN)
async def view(visit: Visit) -> Response:
    return RedirectResponse(await _signed_link(visit, 4 * 3600, shown=True), 303)  # long enough to watch a film


_LIVES: Final = {"900": "15 minutes", "3600": "1 hour", "86400": "1 day", str(LIFE_S_MAX): "7 days"}
_SHARE: Final = Form(
    [Field("life", "Valid for", "select", value="86400", choices=_LIVES)],
    "Anyone with the link can download this object. The link stops working if you lose access or change your password.",
    submit="Create link",
)


@routes.action("/buckets/object/share", "Share", SIGNED_IN, form=_SHARE)
async def share(visit: Visit) -> Done:
    life = visit.choice("life", _LIVES)
    link = await _signed_link(visit, int(life), shown=True)
    shown = Custom("share_link.html", {"link": link, "until": Time(visit.backend.clock() + int(life))})
    return Done(f"Shared {visit.exact('key')} for {_LIVES[life]}", show=[shown], data={"link": link})


# -------------------------------------------------------------------------------------------------------------- changes

_RESTORE: Final = Form(
    intro="A copy of this version becomes the current one. While the bucket keeps versions, the one it replaces stays."
)


@routes.action("/buckets/object/restore", "Restore", MEMBER, form=_RESTORE)
async def restore(visit: Visit) -> Done:
    s3, key, _ = _named(visit)
    await copy_object(s3, key, key, version=visit.exact("version"), keep_acl=False)  # it may have been public once
    current = url("/buckets/object", {"bucket": s3.name, "key": key})
    return Done(f"Restored {key}", go=current if visit.flag("leave") else "")


@routes.action("/buckets/object/undelete", "Undelete", MEMBER, bulk=True)
async def undelete(visit: Visit) -> Done:
    s3, key, _ = _named(visit)
    versions = [entry for entry in (await list_page(s3, key, versions=True))[0] if entry.key == key]
    marker_count = next((index for index, entry in enumerate(versions) if entry.kind == "object"), 0)
    if not marker_count:
        raise Refused("The object is not deleted, or no version of it is left.", 409)
    for marker in versions[:marker_count]:
        await s3.ask("DELETE", key, of_version(marker.version))
    return Done(f"Undeleted {key}")


def _bypass(visit: Visit) -> dict[str, str]:
    return {"x-amz-bypass-governance-retention": "true"} if visit.flag("bypass") else {}


_DELETE_VERSION: Final = Form([_BYPASS], "The version is deleted permanently.")


@routes.action("/buckets/object/delete-version", "Delete version", MEMBER, form=_DELETE_VERSION, danger=True, bulk=True)
async def delete_version(visit: Visit) -> Done:
    s3, key, _ = _named(visit)
    await s3.ask("DELETE", key, of_version(visit.exact("version")) | _bypass(visit))
    folder = url("/buckets/browse", {"bucket": s3.name, "key": key[: key.rfind("/") + 1], "versions": "1"})
    return Done(f"Deleted a version of {key}", go=folder if visit.flag("leave") else "")


async def _rename_form(visit: Visit) -> Form:
    help_text = "To move the object, change the folders in its name. Older versions keep the old name."
    return Form([Field("to", "New name", value=visit.exact("key"), required=True, help=help_text)])


@routes.action("/buckets/object/rename", "Rename", MEMBER, form=_rename_form)
async def rename(visit: Visit) -> Done:
    s3, key, to = client_of(visit), visit.exact("key"), visit.text("to")
    to += key.rpartition("/")[2] if to.endswith("/") else ""
    with suppress(S3Error):  # for the message; the copy's own condition decides
        await s3.ask("HEAD", to)
        raise Refused("Another object has this name.", 409, field="to")
    etag = await copy_object(s3, key, to)
    try:
        await s3.ask("DELETE", key, {"if-match": etag})
    except S3Error as error:
        raise Refused(f"It was copied to {to}, but the original stays: {error.message}", error.status) from None
    renamed = url("/buckets/object", {"bucket": s3.name, "key": to})
    return Done(f"Renamed {key} to {to}", go=renamed if visit.flag("leave") else "")


async def _metadata_form(visit: Visit) -> Form:
    head = await _head(visit)
    fields = [Field(name, name.title(), value=head.get(name, ""), advanced=True) for name in STANDARD]
    own = pairs_field("metadata", "User metadata", _user_metadata(head))
    return Form([replace(fields[0], advanced=False), own, *fields[1:]], submit="Save")


@routes.action("/buckets/object/metadata", "Edit metadata", MEMBER, form=_metadata_form)
async def set_metadata(visit: Visit) -> Done:
    s3, key, _ = _named(visit)
    metadata = {name: visit.text(name) for name in STANDARD if visit.text(name, "")}
    for name, value in pairs(visit, "metadata").items():
        if not name.isascii() or " " in name:
            raise Refused(f"Names are HTTP headers: write {name[:60]} in ASCII, without spaces.", field="metadata")
        metadata[META + name.lower().removeprefix(META)] = value
    await copy_object(s3, key, key, metadata=metadata)
    return Done(f"Saved the metadata of {key}")


async def _tags_form(visit: Visit) -> Form:
    return Form([pairs_field("tags", "Tags", await _tags(visit))], submit="Save")


@routes.action("/buckets/object/tags", "Edit tags", MEMBER, form=_tags_form)
async def set_tags(visit: Visit) -> Done:
    s3, key, version = _named(visit)
    await s3.ask("PUT", key, {"tagging": "", **version}, tagging(pairs(visit, "tags")))
    return Done(f"Saved the tags of {key}")


async def _retention_form(visit: Visit) -> Form:
    head = await _head(visit)
    mode = Field("mode", "Mode", "select", value=head.get(f"{_LOCK}mode", ""), choices=LOCK_MODES)
    until = Field("until", "Last day (UTC)", "date", value=head.get(f"{_LOCK}retain-until-date", "")[:10])
    return Form([mode, until, _BYPASS], submit="Save")


@routes.action("/buckets/object/retention", "Set retention", MEMBER, form=_retention_form)
async def set_retention(visit: Visit) -> Done:
    s3, key, version = _named(visit)
    mode = visit.choice("mode", LOCK_MODES, "")
    content = mode and element("Mode", mode) + element("RetainUntilDate", f"{visit.text('until')}T23:59:59Z")
    await s3.ask("PUT", key, {"retention": "", **version, **_bypass(visit)}, document("Retention", content))
    return Done(f"Set the retention of {key}")


async def _hold_form(visit: Visit) -> Form:
    if not (await bucket_of(visit)).may(Action.GET_OBJECT_LEGAL_HOLD, visit.exact("key")):  # HEAD would hide a hold
        raise Refused("You lack the permission s3:GetObjectLegalHold for this object.", 403)
    held = (await _head(visit)).get(f"{_LOCK}legal-hold") == "ON"
    return Form([Field("hold", "Nobody can delete this version", "checkbox", value=held)], submit="Save")


@routes.action("/buckets/object/hold", "Legal hold", MEMBER, form=_hold_form)
async def set_hold(visit: Visit) -> Done:
    s3, key, version = _named(visit)
    status = "ON" if visit.flag("hold") else "OFF"
    await s3.ask("PUT", key, {"legal-hold": "", **version}, document("LegalHold", element("Status", status)))
    return Done(f"The legal hold of {key} is {status.lower()}")
