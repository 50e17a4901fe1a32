"""A bucket's replication to other sites.

S3 can't set a bandwidth limit, create a target or report a backlog. So these pages ask `Sites` directly.

Invariants:
- A change needs the rights that PutBucketReplication needs, and the same functions decide.
- A field that the visitor has not edited keeps its stored value, also where the form shows that rounded or simplified.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from proxy.access.authorization import Action
from proxy.s3.request.tags import check_tags
from proxy.sites.errors import TargetMissing
from proxy.sites.rights import check_readable, is_administrator, is_owner
from proxy.sites.status import status_of
from proxy.store.bucket_settings.site_rules import Link, Rule
from ringstead.api.console.buckets.bucket import Bucket, admitted_bucket
from ringstead.api.console.frame.routes import MEMBER, SIGNED_IN, Routes
from ringstead.api.console.frame.view import Block, Button, Done, Field, Form, Notice, Page, Refused
from ringstead.api.console.frame.visit import Visit
from ringstead.api.console.site_links import DELETIONS, deletions_of, limit_text, link_blocks, sites_of
from ringstead.api.console.text_lists import pairs, pairs_field
from ringstead.settings.sizes import Base, parse_size

routes = Routes()

PATH: Final = "/buckets/replication"
_PUT: Final = Action.PUT_REPLICATION_CONFIGURATION
_CREATE: Final = Field("create", "Create the target bucket if it is missing", "checkbox")


@routes.page(PATH, "Replication", SIGNED_IN)
async def show(visit: Visit) -> Page:
    bucket, store = await admitted_bucket(visit, Action.GET_REPLICATION_CONFIGURATION), visit.backend.store
    remotes = await _remotes(bucket)
    blocks: list[Block] = []
    for link in bucket.settings.links:
        status, buttons = await status_of(store, bucket.settings, link), _buttons(bucket, link, link.remote in remotes)
        blocks += link_blocks(status, store.now_us(), buttons, with_keys=bucket.may(Action.LIST_BUCKET))
    if not blocks:
        advice = "Add a target to keep a copy at another site."
        if not remotes:
            advice = "An administrator must first add a remote and open it to the project."
        blocks.append(
            Notice("This bucket is not replicated", "plain", [advice], [Button("/replication", {}, "Remotes")])
        )
    return bucket.page(blocks, bucket.button(_PUT, f"{PATH}/add", primary=True) if remotes else [])


def _buttons(bucket: Bucket, link: Link, may_use_remote: bool) -> list[Button]:
    switch = ["pause" if link.enabled else "resume"] if len(link.rules) == 1 else []
    verbs = ["change", *switch, "stop"] if may_use_remote else ["stop"]
    return [Button(f"{PATH}/{verb}", {**bucket.query, "target": link.target}) for verb in verbs if bucket.may(_PUT)]


# ---------------------------------------------------------------------------------------------------------------- forms


async def _add_form(visit: Visit) -> Form:
    bucket = await admitted_bucket(visit, _PUT)
    fields = [
        Field("remote", "Remote", "select", choices={name: name for name in await _remotes(bucket)}, required=True),
        Field("target_bucket", "Target bucket", value=bucket.name, required=True),
        _CREATE,
        *_fields(Link("", "")),
    ]
    intro = "Existing and new objects are copied in the background."
    if not bucket.settings.versioning:
        intro += " Unless the target keeps versions, each overwrite replaces the copy too."
    return Form(fields, intro)


async def _change_form(visit: Visit) -> Form:
    _, link = await _named_link(visit)
    return Form([*_fields(link), replace(_CREATE, advanced=True)], f"Replication to {link.target}.", submit="Save")


async def _stop_form(visit: Visit) -> Form:
    _, link = await _named_link(visit)
    return Form(intro=f"Nothing more is copied to {link.target}. The copies there stay.")


def _fields(link: Link) -> list[Field]:
    example = "Such as 50 MB/s or 100 Mbit/s. Empty means no limit."
    limit = Field("limit", "Bandwidth limit", value=limit_text(link.bytes_per_s), help=example)
    if len(link.rules) > 1:
        return [limit]
    (rule,) = link.rules
    warning = "If permanent deletions are replicated, a mistake here also destroys the copy."
    return [
        Field("prefix", "Only keys that begin with", value=rule.prefix),
        Field(
            "deletions", "Deletions that follow", "select", value=deletions_of(rule), choices=DELETIONS, help=warning
        ),
        limit,
        pairs_field("tags", "Only objects with these tags", dict(rule.tags), advanced=not rule.tags),
        Field("storage_class", "Storage class of the copies", value=rule.storage_class, advanced=True),
        Field(
            "kms_key",
            "KMS key at the target",
            value=rule.kms_key,
            help="Leave empty to use the key of the same name.",
            advanced=True,
        ),
    ]


def _edited_link(visit: Visit, link: Link) -> Link:
    edited = {one.name for one in _fields(link) if visit.exact(one.name, "").replace("\r\n", "\n") != one.value}
    if "limit" in edited:
        link = replace(link, bytes_per_s=_bytes_per_s(visit))
    return replace(link, rules=(_edited_rule(visit, link.rules[0], edited),)) if len(link.rules) == 1 else link


def _edited_rule(visit: Visit, rule: Rule, edited: set[str]) -> Rule:
    if "deletions" in edited:
        deletions = visit.choice("deletions", DELETIONS, "none")
        rule = replace(rule, delete_markers=deletions != "none", deletions=deletions == "all")
    if "tags" in edited:
        rule = replace(rule, tags=check_tags(tuple(pairs(visit, "tags").items())))
    storage_class, kms_key = visit.text("storage_class", ""), visit.text("kms_key", "")
    return replace(rule, prefix=visit.exact("prefix", ""), storage_class=storage_class, kms_key=kms_key)


def _bytes_per_s(visit: Visit) -> int:
    if not (text := visit.text("limit", "")):
        return 0
    if not (rate := parse_size(text, Base.DECIMAL)):
        raise Refused("Enter a rate such as 50 MB/s or 100 Mbit/s, or nothing for no limit.", field="limit")
    return max(1, int(rate))


# -------------------------------------------------------------------------------------------------------------- actions


@routes.action(f"{PATH}/add", "Add target", MEMBER, form=_add_form)
async def add(visit: Visit) -> Done:
    bucket = await admitted_bucket(visit, _PUT)
    link = _edited_link(visit, Link(visit.text("remote"), visit.text("target_bucket")))
    if any(one.target == link.target for one in bucket.settings.links):
        raise Refused(f"{link.target} is a target already. Change that one.", 409, field="target_bucket")
    await _save(bucket, link)
    return Done(f"Replicating {bucket.name} to {link.target}{_deletions_note(link)}")


@routes.action(f"{PATH}/change", "Change", MEMBER, form=_change_form)
async def change(visit: Visit) -> Done:
    bucket, link = await _named_link(visit)
    link = _edited_link(visit, link)
    await _save(bucket, link)
    return Done(f"Changed the replication to {link.target}{_deletions_note(link)}")


@routes.action(f"{PATH}/pause", "Pause", MEMBER)
@routes.action(f"{PATH}/resume", "Resume", MEMBER)
async def pause_or_resume(visit: Visit) -> Done:
    (bucket, link), enabled = await _named_link(visit), visit.path.endswith("/resume")
    if len(link.rules) > 1:  # resuming would also enable the rules that were off on purpose
        raise Refused(f"{link.target} has several rules. Change them with an S3 client.", 409)
    await _save(bucket, replace(link, rules=(replace(link.rules[0], enabled=enabled),)))
    return Done(f"{'Resumed' if enabled else 'Paused'} the replication to {link.target}")


@routes.action(f"{PATH}/stop", "Stop", MEMBER, form=_stop_form, danger=True)
async def stop(visit: Visit) -> Done:
    bucket, link = await _named_link(visit)
    await sites_of(visit).remove_link(bucket.settings.account, bucket.settings.container, link.target)
    return Done(f"Stopped the replication to {link.target}")


async def _named_link(visit: Visit) -> tuple[Bucket, Link]:
    bucket = await admitted_bucket(visit, _PUT)
    for link in bucket.settings.links:
        if link.target == visit.exact("target"):
            return bucket, link
    raise Refused("The bucket has no such target.", 404)


async def _save(bucket: Bucket, link: Link) -> None:
    visit, place = bucket.visit, (bucket.settings.account, bucket.settings.container)
    admin, owner = is_administrator(visit.user), is_owner(visit.user, bucket.settings.account)
    await check_readable(visit.backend.store, visit.who, *place, [link])
    try:
        await sites_of(visit).put_link(*place, link, admin=admin, owner=owner, create=visit.flag("create"))
    except TargetMissing:
        raise Refused(
            f"{link.remote} has no bucket {link.bucket}. Tick the box to create it.", field="create"
        ) from None


async def _remotes(bucket: Bucket) -> list[str]:
    return await sites_of(bucket.visit).usable_remotes(
        bucket.settings.account, admin=is_administrator(bucket.visit.user)
    )


def _deletions_note(link: Link) -> str:
    """The audit log records no form values, but should show who let deletions destroy copies."""
    return ", with permanent deletions" if any(rule.deletions for rule in link.rules) else ""
