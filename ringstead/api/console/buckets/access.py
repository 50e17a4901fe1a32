"""Who can use a bucket: its policy, its ACLs and its public access block.

"Grant access" writes ordinary policy statements, which any S3 client can read and change. The forms for the policy and
the ACLs show who would have which rights, before anything is saved.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from proxy.access import bucket_policy
from proxy.access.actions import Action
from proxy.access.conditions import MalformedPolicy
from proxy.access.container_acl import clean_read_acl, clean_write_acl
from proxy.access.policy import BUCKET_ARN
from proxy.identity.user_store import UserStore
from proxy.s3.xml import document, element
from proxy.store.bucket_settings.grants import EVERYBODY, READ, USERS, Grant
from proxy.store.bucket_settings.settings import OWNER_ENFORCED, READ_ACL, WRITE_ACL, is_public
from ringstead.api.console.buckets.bucket import Bucket, bucket_of, client_of
from ringstead.api.console.buckets.readers import Readers, readers_of
from ringstead.api.console.frame.routes import MEMBER, SIGNED_IN, Routes
from ringstead.api.console.frame.view import (
    Badge,
    Beside,
    Block,
    Code,
    Done,
    Facts,
    Field,
    Form,
    Notice,
    Page,
    Refused,
    Table,
)
from ringstead.api.console.frame.visit import Visit
from ringstead_common.messages import short_message

routes = Routes()

Json = dict[str, Any]
_BLOCKS: Final = {
    "BlockPublicAcls": "Refuse new public ACLs",
    "IgnorePublicAcls": "Ignore public ACLs",
    "BlockPublicPolicy": "Refuse new public policies",
    "RestrictPublicBuckets": "Ignore a public policy",
}
_LEVELS: Final = {"read": "Read objects", "list": "Read and list", "write": "Read, list, write and delete"}
_WRITES: Final = ["s3:PutObject", "s3:DeleteObject", "s3:AbortMultipartUpload", "s3:ListMultipartUploadParts"]
_AFTER_SAVING: Final = "This is the access after you save."
_CANNED_GROUPS: Final = {"authenticated-read": USERS, "public-read": EVERYBODY}
_CANNED: Final = {"private": "No grants", "authenticated-read": "Every user can list", "public-read": "Anyone can list"}


async def readers(bucket: Bucket) -> Readers | None:
    """Who has access to the bucket; None if the visitor may not know."""
    if not (bucket.may(Action.GET_BUCKET_POLICY) and bucket.may(Action.GET_BUCKET_ACL)):
        return None
    names_users = any(len(grant.grantee) > 1 for grant in bucket.settings.grants)
    return readers_of(bucket.settings, await UserStore(bucket.visit.backend.store).names_by_id() if names_users else {})


async def _verdict(bucket: Bucket, note: str) -> list[Block]:
    found = await readers(bucket)
    return [Notice(found.sentence, found.tone, [note])] if found else []


async def _with_policy(visit: Visit) -> tuple[Bucket, Json]:
    bucket = (await bucket_of(visit)).require(Action.GET_BUCKET_POLICY)
    policy = json.loads(bucket.settings.policy.lstrip("\ufeff") or '{"Version": "2012-10-17", "Statement": []}')
    statements = policy["Statement"]
    return bucket, policy | {"Statement": statements if isinstance(statements, list) else [statements]}


def _id_of(statement: Json) -> str:
    return hashlib.sha256(json.dumps(statement).encode()).hexdigest()[:12]


def _flat(value: object) -> str:
    if isinstance(value, dict | list):
        return ", ".join(map(_flat, value.values() if isinstance(value, dict) else value))
    return str(value).removeprefix(BUCKET_ARN).removeprefix("s3:").removeprefix("arn:aws:iam::").removesuffix(":root")


def _part(statement: Json, name: str) -> str:
    return _flat(statement[name]) if name in statement else f"all but {_flat(statement.get(f'Not{name}'))}"


@routes.page("/buckets/access", "Access", SIGNED_IN)
async def show(visit: Visit) -> Page:
    bucket, policy = await _with_policy(visit)
    edit = bucket.button(Action.PUT_BUCKET_POLICY, "/buckets/access/policy")
    table: Table[Json] = Table(
        policy["Statement"],
        {
            "Who": lambda one: "Anyone" if _part(one, "Principal") == "*" else _part(one, "Principal"),
            "Effect": lambda one: Badge(one["Effect"].lower(), "good" if one["Effect"] == "Allow" else "bad"),
            "Actions": lambda one: _part(one, "Action"),
            "On": lambda one: _part(one, "Resource"),
            "Conditions": lambda one: (
                Code(json.dumps(one["Condition"], ensure_ascii=False)) if "Condition" in one else ""
            ),
        },
        title="Bucket policy",
        empty="This bucket has no policy.",
        key=lambda one: {**bucket.query, "statement": _id_of(one)},
        actions=["/buckets/access/revoke"] if edit else [],
        buttons=edit,
    )
    cards = []
    if bucket.may(Action.GET_BUCKET_PUBLIC_ACCESS_BLOCK):
        on = await _blocked(visit)
        facts = {label: Badge("on", "good") if name in on else Badge("off") for name, label in _BLOCKS.items()}
        change = bucket.button(Action.PUT_BUCKET_PUBLIC_ACCESS_BLOCK, "/buckets/access/block", "Edit")
        cards.append(Facts("Public access block", facts, change))
    if bucket.may(Action.GET_BUCKET_ACL):
        cards.append(await _acl_card(bucket))
    note = "Share links, the ACLs of single objects and the project's Swift account ACL can give further access."
    grant_button = bucket.button(Action.PUT_BUCKET_POLICY, "/buckets/access/grant", primary=True)
    return bucket.page([*await _verdict(bucket, note), table, Beside(cards)], [*grant_button, *bucket.user_button()])


async def _acl_card(bucket: Bucket) -> Facts:
    grants = ", ".join(
        f"{one.findtext('Grantee/DisplayName') or one.findtext('Grantee/URI', '').rpartition('/')[2]} "
        f"({one.findtext('Permission', '').lower().replace('_', ' ')})"
        for one in (await client_of(bucket.visit).ask("GET", "", {"acl": ""})).xml.iter("Grant")
    )
    read, write = await _swift_acls(bucket)
    buttons = [
        one for name in ("acl", "swift") for one in bucket.button(Action.PUT_BUCKET_ACL, f"/buckets/access/{name}")
    ]
    return Facts("ACLs", {"S3 grants": grants, "Swift readers": read, "Swift writers": write}, buttons)


async def _swift_acls(bucket: Bucket) -> tuple[str, str]:
    """The stored read and write ACLs, including elements that the public access block ignores."""
    settings = bucket.require(Action.GET_BUCKET_ACL).settings
    metadata = (await bucket.visit.backend.store.head_container(settings.account, settings.container)).metadata
    return metadata.get(READ_ACL, ""), metadata.get(WRITE_ACL, "")


# --------------------------------------------------------------------------------------------------------------- policy


def grant_statements(bucket: str, project: str, level: str, prefix: str) -> list[Json]:
    """The statements that give a project a level of access below a prefix. An empty project means anyone."""
    pattern = re.sub(r"[*?$]", r"${\g<0>}", prefix) + "*"
    common = {"Effect": "Allow", "Principal": {"AWS": f"arn:aws:iam::{project}:root"} if project else "*"}
    actions = ["s3:GetObject", *(_WRITES if level == "write" else [])]
    if project:  # copies take over tags
        actions += ["s3:GetObjectTagging", *(["s3:PutObjectTagging"] if level == "write" else [])]
    objects = {**common, "Action": actions, "Resource": f"{BUCKET_ARN}{bucket}/{pattern}"}
    condition = {"Condition": {"StringLike": {"s3:prefix": pattern}}} if prefix else {}
    listing = {**common, "Action": "s3:ListBucket", "Resource": BUCKET_ARN + bucket, **condition}
    return [objects] if level == "read" else [objects, listing]


async def _granted(visit: Visit) -> str:
    bucket, policy = await _with_policy(visit)
    project = "" if visit.choice("who", ("project", "anyone")) == "anyone" else visit.text("project")
    folder = visit.text("folder", "").strip("/")
    new = grant_statements(bucket.name, project, visit.choice("level", _LEVELS), folder and f"{folder}/")
    policy["Statement"] += [statement for statement in new if statement not in policy["Statement"]]
    return json.dumps(policy, ensure_ascii=False)


def _policy_text(visit: Visit) -> str:
    """Return the form's policy with its leading blank lines, so that the line numbers in errors match the editor's."""
    return visit.exact("policy", "").lstrip("\ufeff").replace("\r\n", "\n").rstrip()


async def _save_policy(visit: Visit, text: str) -> None:
    await client_of(visit).ask("PUT" if text else "DELETE", "", {"policy": ""}, text.encode())


@routes.query("/buckets/access/preview", MEMBER)
async def preview(visit: Visit) -> Sequence[Block]:
    bucket, _ = await _with_policy(visit)
    if visit.text("who", "") == "project" and not visit.text("project", ""):
        return []
    text = await _granted(visit) if visit.text("who", "") else _policy_text(visit)
    try:
        if text:
            bucket_policy.parse(text, bucket.name)
    except MalformedPolicy as error:
        return [Notice(short_message(str(error)), "bad")]
    found = await _verdict(Bucket(visit, replace(bucket.settings, policy=text)), _AFTER_SAVING)
    return found or [Notice("With this policy you could not see who has access.", "warn")]


_GRANT: Final = Form(
    [
        Field("who", "To", "select", choices={"project": "Another project", "anyone": "Anyone, without signing in"}),
        Field("project", "Project"),
        Field("level", "Access", "select", choices=_LEVELS),
        Field("folder", "Folder", help="Empty means the whole bucket."),
    ],
    preview="/buckets/access/preview",
)


@routes.action("/buckets/access/grant", "Grant access", MEMBER, form=_GRANT)
async def grant(visit: Visit) -> Done:
    await _save_policy(visit, await _granted(visit))
    who = "anyone" if visit.text("who") == "anyone" else f"project {visit.text('project')}"
    return Done(f"Granted {visit.text('level')} access to {who}")


@routes.action("/buckets/access/revoke", "Remove statement", MEMBER, danger=True, bulk=True)
async def revoke(visit: Visit) -> Done:
    _, policy = await _with_policy(visit)
    left = [one for one in policy["Statement"] if _id_of(one) != visit.exact("statement")]
    if left == policy["Statement"]:
        raise Refused("This statement was changed or removed meanwhile.", 409)
    await _save_policy(visit, json.dumps(policy | {"Statement": left}, ensure_ascii=False) if left else "")
    return Done("Removed the statement")


async def _policy_form(visit: Visit) -> Form:
    bucket, policy = await _with_policy(visit)
    text = bucket.settings.policy and json.dumps(policy, indent=2, ensure_ascii=False)
    field = Field("policy", "Policy", "textarea", value=text, help="AWS's policy language. Empty removes the policy.")
    return Form([field], preview="/buckets/access/preview", submit="Save")


@routes.action("/buckets/access/policy", "Edit as JSON", MEMBER, form=_policy_form)
async def set_policy(visit: Visit) -> Done:
    await _save_policy(visit, _policy_text(visit))
    return Done("Saved the policy")


# --------------------------------------------------------------------------------------------------------- block and ACLs


async def _blocked(visit: Visit) -> list[str]:
    answer = await client_of(visit).setting("publicAccessBlock")
    return [name for name in _BLOCKS if answer and answer.xml.findtext(name) == "true"]


async def _block_form(visit: Visit) -> Form:
    field = Field("on", "Restrictions", "checkboxes", value=await _blocked(visit), choices=_BLOCKS)
    return Form([field], "With all four, nothing in this bucket is public. Share links still work.", submit="Save")


@routes.action("/buckets/access/block", "Block public access", MEMBER, form=_block_form)
async def block(visit: Visit) -> Done:
    content = "".join(element(name, str(name in visit.all("on")).lower()) for name in _BLOCKS)
    await client_of(visit).ask(
        "PUT", "", {"publicAccessBlock": ""}, document("PublicAccessBlockConfiguration", content)
    )
    return Done("Saved the public access block")


@routes.query("/buckets/access/acl/preview", MEMBER)
async def preview_acl(visit: Visit) -> Sequence[Block]:
    settings = (await bucket_of(visit)).require(Action.GET_BUCKET_ACL).settings
    group = _CANNED_GROUPS.get(visit.choice("acl", _CANNED))
    ignored = settings.ignores_public_acls or settings.ownership == OWNER_ENFORCED
    grants = (Grant(group, READ),) if group and not ignored else ()
    return await _verdict(Bucket(visit, replace(settings, grants=grants)), _AFTER_SAVING)


_ACL: Final = Form(
    [Field("acl", "ACL", "select", choices=_CANNED)],
    "This replaces the bucket's S3 ACL. Its policy stays.",
    preview="/buckets/access/acl/preview",
)


@routes.action("/buckets/access/acl", "Set S3 ACL", MEMBER, form=_ACL)
async def set_acl(visit: Visit) -> Done:
    await client_of(visit).ask("PUT", "", {"acl": "", "x-amz-acl": visit.choice("acl", _CANNED)})
    return Done(f"The ACL is {visit.text('acl')}")


async def _swift_form(visit: Visit) -> Form:
    read, write = await _swift_acls(await bucket_of(visit))
    fields = [Field("read", "Readers", value=read), Field("write", "Writers", value=write)]
    intro = "PROJECT:USER or PROJECT:*, separated by commas. Among readers, .r:* is anyone."
    return Form(fields, intro, preview="/buckets/access/swift/preview", submit="Save")


@routes.query("/buckets/access/swift/preview", MEMBER)
async def preview_swift_acls(visit: Visit) -> Sequence[Block]:
    settings = (await bucket_of(visit)).require(Action.GET_BUCKET_ACL).settings
    try:
        read, write = clean_read_acl(visit.text("read", "")), clean_write_acl(visit.text("write", ""))
    except ValueError as error:
        return [Notice(short_message(str(error)), "bad")]
    if settings.ignores_public_acls:
        read, write = (",".join(one for one in acl.split(",") if not is_public(one)) for acl in (read, write))
    return await _verdict(Bucket(visit, replace(settings, read_acl=read, write_acl=write)), _AFTER_SAVING)


@routes.action("/buckets/access/swift", "Set Swift ACLs", MEMBER, form=_swift_form)
async def set_swift_acls(visit: Visit) -> Done:
    bucket = await bucket_of(visit)
    await bucket.post_to_swift({f"x-container-{name}": visit.text(name, "") for name in ("read", "write")})
    return Done("Saved the Swift ACLs")
