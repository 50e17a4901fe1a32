"""The list of buckets, and the folders of one. `key` in a query is a folder if it is empty or ends with a slash."""

from __future__ import annotations

from contextlib import suppress
from itertools import groupby
from operator import attrgetter
from typing import Final

import trio
from starlette.responses import Response, StreamingResponse

from proxy.access.actions import Action
from proxy.concurrency import for_each
from proxy.identity.project_buckets import ProjectBucket, list_buckets, possible_owners
from proxy.s3.errors import S3Error
from proxy.s3.request.names import check_bucket
from proxy.store.bucket_settings.settings import ENABLED, ContainerSettings
from proxy.store.listings.row_batches import DELETIONS_AT_ONCE
from proxy.store.model import NoSuchAccount, NoSuchContainer, NoSuchPolicy, Unavailable
from proxy.store.policies.policy import STORAGE_POLICY, pack_policy
from proxy.store.storage_classes.policy_table import name_of
from ringstead.api.console.buckets import archive
from ringstead.api.console.buckets.access import readers
from ringstead.api.console.buckets.bucket import Bucket, bucket_of, client_of, find_bucket
from ringstead.api.console.buckets.copies import of_version
from ringstead.api.console.buckets.listing import PAGE_NAMES, ListingEntry, list_page
from ringstead.api.console.buckets.objects import OBJECT_ACTIONS, offers, query_of, version_badge
from ringstead.api.console.buckets.previews import disposition
from ringstead.api.console.buckets.settings import encrypts_all, policy_text, set_versioning
from ringstead.api.console.frame.routes import MEMBER, SIGNED_IN, Menu, Routes
from ringstead.api.console.frame.view import (
    Badge,
    Block,
    Button,
    Cell,
    Custom,
    Done,
    Field,
    Form,
    Link,
    Page,
    Refused,
    Size,
    Table,
    Time,
    url,
)
from ringstead.api.console.frame.visit import Visit
from ringstead.rings.policy_advice import known_policies
from ringstead_common.counts import count_text
from storage_node.timestamp import microseconds

routes = Routes()

_Badges = tuple[Cell, ...]
_OF_DATABASE: Final = Badge("database backups")

ROUND_KEYS: Final = 200
"""A folder is deleted in rounds, one request each, so that the browser can show progress."""
_NAME_RULE: Final = "3 to 63 lower-case letters, digits, hyphens and dots."


@routes.page("/buckets", "Buckets", SIGNED_IN, menu=Menu("Storage", "archive-box", 10))
async def buckets(visit: Visit) -> Page:
    account, everywhere = Bucket(visit, ContainerSettings(visit.user.account)), visit.admin and visit.flag("all")
    may_list = account.may(Action.LIST_ALL_MY_BUCKETS)
    items, marker = await _list(visit, everywhere=everywhere) if may_list else ([], "")
    badges, out_of_reach = await _inspect(visit, items)

    def name(one: ProjectBucket) -> Cell:
        if one in out_of_reach:
            return one.name, Badge("switch project to open")
        return Link(one.name, "/buckets/browse", {"bucket": one.name}, "archive-box")

    def offers(one: ProjectBucket, path: str) -> bool:
        is_kept = path == "/buckets/delete" and _OF_DATABASE in badges.get(one, ())
        return one not in out_of_reach and not is_kept

    table: Table[ProjectBucket] = Table(
        items,
        {
            "Name": name,
            **({"Project": attrgetter("project")} if everywhere else {}),
            "Properties": lambda one: badges.get(one) or "",
            "Objects": lambda one: one.row.object_count,
            "Size": lambda one: Size(one.row.size_bytes),
            "Created": lambda one: Time(microseconds(one.row.timestamp) / 1e6),
        },
        empty="" if items else await _why_empty(visit, may_list=may_list, everywhere=everywhere),
        key=lambda one: {"bucket": one.name, **({"owner": one.project} if everywhere else {})},
        actions=["/buckets/access", "/buckets/settings", "/buckets/delete"] if visit.user.iam is None else [],
        offers=offers,
        marker=marker,
        filter_label="Name begins with",
    )
    switch = Button("/buckets", {}, "This project") if everywhere else Button("/buckets", {"all": "1"}, "All projects")
    buttons = [
        *account.button(Action.CREATE_BUCKET, "/buckets/create", primary=True),
        Button("/buckets/open"),
        Button("/buckets/targets"),
    ]
    if visit.admin:
        buttons.append(switch)
    return Page("Buckets", [table], subtitle=f"S3 endpoint: {visit.backend.store_url(visit.request)}", buttons=buttons)


async def _list(visit: Visit, *, everywhere: bool) -> tuple[list[ProjectBucket], str]:
    """One page, and the next page's marker: BUCKET, or PROJECT/BUCKET in the list of all projects."""
    store, prefix = visit.backend.store, visit.text("q", "").encode()
    project, _, name = visit.exact("marker", "").rpartition("/")
    projects = await possible_owners(store) if everywhere else {visit.project}
    after = project if everywhere else visit.project, name.encode()
    found = await list_buckets(store, projects, prefix=prefix, after=after, limit=PAGE_NAMES + 1)
    if len(found) <= PAGE_NAMES:
        return found, ""
    last = found[PAGE_NAMES - 1]
    return found[:PAGE_NAMES], f"{last.project}/{last.name}" if everywhere else last.name


async def _inspect(visit: Visit, items: list[ProjectBucket]) -> tuple[dict[ProjectBucket, _Badges], set[ProjectBucket]]:
    """The badges of each bucket, and the buckets whose name would lead this visitor to another bucket or to none."""
    badges: dict[ProjectBucket, _Badges] = {}
    out_of_reach = {one for one in items if one.project != visit.project}

    async def inspect(one: ProjectBucket) -> None:
        with suppress(NoSuchContainer, NoSuchAccount, Unavailable):
            settings = await visit.backend.store.settings(f"AUTH_{one.project}", one.row.name)
            badges[one] = await _badges(Bucket(visit, settings))
            if (
                one in out_of_reach
                and (found := await find_bucket(visit, one.row.name))
                and found.project == one.project
            ):
                out_of_reach.remove(one)

    async with trio.open_nursery() as nursery:
        for item in items:
            nursery.start_soon(inspect, item)
    return badges, out_of_reach


async def _why_empty(visit: Visit, *, may_list: bool, everywhere: bool) -> str:
    if not may_list:
        return "You may not list the buckets. Open one by its name."
    if everywhere:
        return "No project has buckets yet."
    with suppress(Unavailable):
        store = visit.backend.store
        if visit.admin and await list_buckets(store, await possible_owners(store) - {visit.project}, limit=1):
            return "This project has no buckets yet. Other projects do: choose All projects."
    return "This project has no buckets yet."


async def _badges(bucket: Bucket) -> _Badges:
    settings, found = bucket.settings, await readers(bucket)
    is_encrypted = settings.encryption is not None or await encrypts_all(bucket.visit)
    features = {
        _OF_DATABASE.text: settings.repository,
        "versioned": settings.versioning == ENABLED and bucket.may(Action.GET_BUCKET_VERSIONING),
        "object lock": settings.object_lock and bucket.may(Action.GET_BUCKET_OBJECT_LOCK_CONFIGURATION),
        "encrypted": is_encrypted and bucket.may(Action.GET_ENCRYPTION_CONFIGURATION),
    }
    access = [] if found is None else found.badges or [Badge("not public")]
    policy = settings.storage_policy and bucket.may(Action.LIST_BUCKET) and Badge(settings.storage_policy.name)
    return (*access, *(Badge(name) for name, on in features.items() if on), policy or "")


_CREATE: Final = Form(
    [
        Field("name", "Name", required=True, help=_NAME_RULE),
        Field("versioning", "Keep versions", "checkbox", help="You can restore overwritten and deleted objects."),
        Field(
            "lock",
            "Allow object lock",
            "checkbox",
            help="Versions can be protected from deletion. You can't turn this off later.",
        ),
    ]
)


async def _create_form(visit: Visit) -> Form:
    table = await known_policies(visit.backend.store)
    if not table.policies:
        return _CREATE
    choices = {name_of(policy): policy_text(visit, policy) for policy in (None, *table.policies)}
    help_text = "How large objects are stored. Only an operator can change it later."
    policy = Field("policy", "Storage policy", "select", value=name_of(table.default), choices=choices, help=help_text)
    return Form([_CREATE.fields[0], policy, *_CREATE.fields[1:]])


async def _chosen_policy(visit: Visit, bucket: str) -> dict[str, str]:
    """The metadata for the policy that the form names. Raises Refused."""
    store, name = visit.backend.store, visit.text("policy", "")
    if not name:
        return {}
    Bucket(visit, ContainerSettings(visit.user.account, check_bucket(bucket.encode()))).require(Action.CREATE_BUCKET)
    with suppress(NoSuchContainer, NoSuchAccount):  # whoever may create buckets need not be able to see them
        await store.head_container(visit.user.account, bucket.encode())
        raise Refused(f"There is a bucket {bucket} already.", 409, field="name")
    try:
        return {STORAGE_POLICY: pack_policy(await store.policies.choose(lambda table: table.named(name)))}
    except NoSuchPolicy:
        raise Refused("There is no such storage policy.", field="policy") from None


@routes.action("/buckets/create", "Create bucket", MEMBER, form=_create_form)
async def create(visit: Visit) -> Done:
    s3 = client_of(visit, visit.text("name"))
    with suppress(S3Error):  # CreateBucket succeeds for a bucket that one has
        await s3.ask("HEAD")
        where = f" in project {(await bucket_of(visit, s3.name)).project}" if visit.admin else ""
        raise Refused(f"There is a bucket {s3.name} already{where}.", 409, field="name")
    try:
        policy = await _chosen_policy(visit, s3.name)
        await s3.ask("PUT", "", {"x-amz-bucket-object-lock-enabled": "true"} if visit.flag("lock") else {})
    except S3Error as error:
        message = f"A name has {_NAME_RULE}" if error.code == "InvalidBucketName" else error.message
        raise Refused(message, error.status, field="name") from None
    if policy:  # S3 has no way to say it
        await visit.backend.store.update_container(visit.user.account, s3.name.encode(), policy)
    if visit.flag("versioning"):
        try:
            await set_versioning(s3, True)
        except S3Error as error:
            raise Refused(f"The bucket was created, but versioning is off: {error.message}", error.status) from None
    return Done(f"Created bucket {s3.name}", go=url("/buckets/browse", {"bucket": s3.name}))


_OPEN: Final = Form(
    [Field("place", "Bucket", required=True, help="A name, or bucket/folder.")],
    "For buckets and folders that others have shared with you.",
    submit="Open",
)


@routes.action("/buckets/open", "Open by name", SIGNED_IN, form=_OPEN)
async def open_by_name(visit: Visit) -> Done:
    name, _, folder = visit.text("place").removeprefix("s3://").strip("/").partition("/")
    prefix = folder and f"{folder}/"
    await bucket_of(visit, name)
    await list_page(client_of(visit, name), prefix, limit=1)
    return Done(f"Opened bucket {name}", go=url("/buckets/browse", {"bucket": name, "key": prefix}))


@routes.action("/buckets/delete", "Delete bucket", MEMBER, danger=True, bulk=True)
async def delete(visit: Visit) -> Done:
    s3, owner = client_of(visit), visit.exact("owner", "") if visit.admin else ""
    if owner and (await bucket_of(visit)).project != owner:
        raise Refused("This name now belongs to a bucket of another project. Reload the list.", 409)
    try:
        await s3.ask("DELETE")
    except S3Error as error:
        if error.code != "BucketNotEmpty":
            raise
        raise Refused("The bucket still has objects or old versions. Empty it under Settings first.", 409) from None
    return Done(f"Deleted bucket {s3.name}", go=url("/buckets", {"all": owner and "1"}))


@routes.page("/buckets/browse", "Objects", SIGNED_IN)
async def browse(visit: Visit) -> Page:
    s3, prefix, versions = client_of(visit), visit.exact("key", ""), visit.flag("versions")
    bucket = await bucket_of(visit)
    entries, marker = await list_page(s3, prefix + visit.exact("q", ""), visit.exact("marker", ""), versions=versions)
    here, found = {**bucket.query, "key": prefix}, await readers(bucket)
    buttons = [Button("/buckets/zip", here)] if entries and bucket.may(Action.GET_OBJECT, prefix) else []
    if bucket.settings.versioning and bucket.may(Action.LIST_BUCKET_VERSIONS):
        label = "Hide versions" if versions else "Show versions"
        buttons.insert(0, Button("/buckets/browse", {**here, "versions": "" if versions else "1"}, label))
    blocks: list[Block] = [_folder_table(bucket, prefix, entries, marker)]
    if bucket.may(Action.PUT_OBJECT, prefix):
        buttons.insert(0, Button("/buckets/folder/create", here))
        blocks.insert(0, Custom("uploader.html"))
    return Page(
        prefix.removesuffix("/").rpartition("/")[2] or prefix or bucket.name,
        [*bucket.database_notices(), *blocks],
        subtitle=(bucket.project_badge(), Badge("public", found.tone) if found.public else "", found.sentence)
        if found
        else "",
        buttons=buttons if prefix else [*buttons, *bucket.user_button()],
        crumbs=bucket.crumbs(prefix),
        tabs=bucket.tabs(),
        scripts=["uploader.js"],
        styles=["buckets.css"],
        origins=[s3.endpoint],
    )


def _folder_table(bucket: Bucket, prefix: str, entries: list[ListingEntry], marker: str) -> Table[ListingEntry]:
    versions = bucket.visit.exact("versions", "")

    def name(entry: ListingEntry) -> Cell:
        text, query = entry.key.removeprefix(prefix) or "/", query_of(bucket, entry)
        if entry.kind == "folder":
            return Link(text, "/buckets/browse", {**query, "versions": versions}, "folder")
        return Link(text, "/buckets/object", query, "document") if entry.kind == "object" else text

    shown = [entry for entry in entries if entry.key != prefix or entry.size_bytes or versions]
    return Table(
        sorted(shown, key=lambda entry: entry.kind != "folder"),
        {
            "Name": name,
            **({"Version": version_badge} if versions else {}),
            "Size": lambda entry: Size(entry.size_bytes) if entry.kind == "object" else "",
            "Modified": lambda entry: Time(entry.modified_s) if entry.modified_s else "",
        },
        empty="This folder is empty." if prefix else "This bucket is empty.",
        key=lambda entry: query_of(bucket, entry),
        actions=[path for path in OBJECT_ACTIONS if any(offers(bucket, entry, path) for entry in shown)],
        offers=lambda entry, path: offers(bucket, entry, path),
        marker=marker,
        filter_label="Name begins with",
    )


@routes.action("/buckets/folder/create", "New folder", MEMBER, form=Form([Field("name", "Name", required=True)]))
async def create_folder(visit: Visit) -> Done:
    s3, key = client_of(visit), f"{visit.exact('key', '')}{visit.text('name').strip('/')}/"
    await s3.ask("PUT", key)
    return Done(f"Created folder {key}", go=url("/buckets/browse", {"bucket": s3.name, "key": key}))


@routes.page("/buckets/zip", "Download as ZIP", SIGNED_IN)
async def download_folder(visit: Visit) -> Response:
    s3, prefix = client_of(visit), visit.exact("key", "")
    entries = await archive.entries_of(s3, prefix)
    if entries:
        await s3.ask("HEAD", entries[0].key)  # a refusal can still be a page
    headers = {"Content-Disposition": disposition(f"{prefix.rstrip('/') or s3.name}.zip")}
    return StreamingResponse(archive.zipped(s3, prefix, entries), 200, headers, "application/zip")


async def _delete_form(visit: Visit) -> Form:
    bucket = await bucket_of(visit)
    kept = bucket.settings.versioning == ENABLED and bucket.may(Action.GET_BUCKET_VERSIONING)
    outcome = "You can restore objects under “Show versions”." if kept else "This can't be undone."
    return Form(intro=f"A folder is deleted with everything in it. {outcome}")


@routes.action("/buckets/object/delete", "Delete", MEMBER, form=_delete_form, danger=True, bulk=True)
async def delete_entry(visit: Visit) -> Done:
    s3, key = client_of(visit), visit.exact("key")
    if visit.flag("folder") and key.endswith("/"):
        return await _delete_round(visit, key, versions=False)
    await s3.ask("DELETE", key)
    folder = url("/buckets/browse", {"bucket": s3.name, "key": key[: key.rfind("/") + 1]})
    return Done(f"Deleted {key}", go=folder if visit.flag("leave") else "")


_EMPTY: Final = Form(
    [Field("confirm", "Type the bucket's name to confirm", required=True)],
    "This deletes all objects and all their versions. It can't be undone.",
)


@routes.action("/buckets/empty", "Empty bucket", MEMBER, form=_EMPTY, danger=True)
async def empty(visit: Visit) -> Done:
    if visit.text("confirm") != visit.exact("bucket").strip():
        raise Refused("This is not the bucket's name.", field="confirm")
    return await _delete_round(visit, "", versions=bool((await bucket_of(visit)).settings.versioning))


async def _delete_round(visit: Visit, prefix: str, *, versions: bool) -> Done:
    """One DELETE for each key: the XML of DeleteObjects cannot hold every name."""
    s3, failures = client_of(visit), list[tuple[ListingEntry, S3Error]]()
    entries, more = await list_page(s3, prefix, versions=versions, recursive=True, limit=ROUND_KEYS)

    async def delete_one(entry: ListingEntry) -> None:
        try:
            await s3.ask("DELETE", entry.key, of_version(entry.version))
        except S3Error as error:
            failures.append((entry, error))

    # The versions of a key share one lock on the devices, so they go one at a time.
    async def delete_key(same: list[ListingEntry]) -> None:
        for entry in same:
            await delete_one(entry)

    await for_each([list(same) for _, same in groupby(entries, attrgetter("key"))], delete_key, DELETIONS_AT_ONCE)
    count = visit.integer("count", 0) + len(entries) - len(failures)
    noun = "version" if versions else "object"
    message = f"Deleted {count_text(count, noun)} in {prefix or s3.name}"
    if failures:
        entry, error = failures[0]
        raise Refused(f"{message}, then stopped at {entry.key}: {error.message}", error.status)
    return Done(message, data={"again": {"count": count}} if more else {})
