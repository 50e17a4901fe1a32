"""S3 access keys. Users manage their own, administrators everybody's. IAM users get theirs from a project's member."""

from __future__ import annotations

from typing import Final

from proxy.identity.access_keys import AccessKey, KeyLimits
from proxy.identity.users import UserRecord
from proxy.s3.key_reach import key_warnings
from ringstead.api.console.frame.routes import NOT_IAM, Menu, Routes
from ringstead.api.console.frame.view import (
    Badge,
    Block,
    Button,
    Code,
    Done,
    Facts,
    Field,
    Form,
    Notice,
    Page,
    Refused,
    Table,
    Time,
)
from ringstead.api.console.frame.visit import Visit
from ringstead.settings.figures import parse_expiry

routes = Routes()

KEYS_MAX: Final = 100
"""The limit for one user. Keys are part of the record that requests read."""


@routes.page("/access-keys", "Access keys", NOT_IAM, menu=Menu("Storage", "key", 80))
async def access_keys(visit: Visit) -> Page:
    table = key_table(visit, await visit.backend.identity.record(visit.user.full_name))
    buttons = [Button("/access-keys/create", primary=True)]
    return Page("Access keys", [table], subtitle="Your credentials for S3 clients.", buttons=buttons)


def key_table(visit: Visit, record: UserRecord) -> Table[AccessKey]:
    def state(key: AccessKey) -> Badge:
        if key.works(visit.backend.clock() * 1e6):
            return Badge("active", "good")
        return Badge("disabled" if key.disabled else "expired", "warn")

    return Table(
        [record.access_key(name) for name in record.user.access_keys],
        {
            "Access key": lambda key: Code(key.access_key),
            "State": state,
            "Note": lambda key: key.note,
            "Project": lambda key: record.project_of(key.access_key),
            "Limits": lambda key: "own policy" if key.policy else _limits_text(key.limits),
            "Expires": lambda key: Time(key.expires_us / 1e6),
        },
        empty="No access keys yet.",
        key=lambda key: {"user": record.user.full_name, "key": key.access_key},
        actions=["/access-keys/enable", "/access-keys/disable", "/access-keys/delete"],
        offers=lambda key, path: path != ("/access-keys/disable" if key.disabled else "/access-keys/enable"),
        name="key_",
    )


def _limits_text(limits: KeyLimits | None) -> str:
    if limits is None:
        return "none"
    places = [*limits.buckets, *(prefix + b"*" for prefix in limits.prefixes)]
    words = ["read only"] if limits.read_only else []
    words += [place.decode(errors="replace") for place in places]
    return ", ".join(words)


def new_key_blocks(visit: Visit, access_key: str, secret: str) -> list[Block]:
    values = {"Access key": access_key, "Secret key": secret, "Endpoint": visit.backend.store_url(visit.request)}
    facts = Facts("", {name: Code(value, copy=True) for name, value in values.items()})
    return [Notice("Copy the secret key now. It is not shown again.", "warn"), facts]


def _owner(visit: Visit) -> str:
    owner = visit.exact("user", visit.user.full_name)
    if owner != visit.user.full_name and not visit.admin:
        raise Refused("Only administrators manage the keys of others.", 403)
    return owner


async def _create_form(visit: Visit) -> Form:
    projects = {name: f"{name} ({role})" for name, role in (await visit.backend.logins.projects(_owner(visit))).items()}
    return Form(
        [
            Field("note", "Note", help="What the key is for."),
            Field("project", "Project", "select", value=visit.project, choices=projects, required=True),
            Field("expires", "Expires", help="Such as 30d or 2030-01-31. Leave empty for a key that never expires."),
            Field("read_only", "Read only", "checkbox"),
            Field("buckets", "Only these buckets", "textarea", help="One on each line.", advanced=True),
            Field("prefixes", "Only these prefixes", "textarea", help="One on each line.", advanced=True),
        ]
    )


@routes.action("/access-keys/create", "Create access key", NOT_IAM, form=_create_form)
async def create(visit: Visit) -> Done:
    owner, identity, expires = _owner(visit), visit.backend.identity, visit.text("expires", "")
    project = visit.choice("project", await visit.backend.logins.projects(owner))
    if len((await identity.show_user(owner)).access_keys) >= KEYS_MAX:
        raise Refused(f"A user can have {KEYS_MAX} access keys. Delete unused ones.", 409)
    access_key, secret = await identity.add_access_key(
        owner,
        note=visit.text("note", ""),
        expires_us=int(parse_expiry(expires, visit.backend.clock()) * 1e6) if expires else 0,
        limits=_limits(visit),
        project=project,
        own_stamp=visit.user.stamp if owner == visit.user.full_name else None,
    )
    warnings = await key_warnings(identity, access_key, for_admin=visit.admin)
    notices = [Notice("Check the key's buckets.", "warn", warnings)] if warnings else []
    return Done(f"Created the access key {access_key}", show=[*notices, *new_key_blocks(visit, access_key, secret)])


def _limits(visit: Visit) -> KeyLimits | None:
    buckets, prefixes = (
        tuple(line.strip().encode() for line in visit.text(name, "").split("\n") if line.strip())
        for name in ("buckets", "prefixes")
    )
    try:
        return (
            KeyLimits(visit.flag("read_only"), buckets, prefixes)
            if visit.flag("read_only") or buckets or prefixes
            else None
        )
    except ValueError as error:
        raise Refused(str(error), field="buckets") from error


@routes.action("/access-keys/enable", "Enable", NOT_IAM, bulk=True)
async def enable(visit: Visit) -> Done:
    await visit.backend.identity.switch_access_key(_owner(visit), visit.exact("key"), disabled=False)
    return Done(f"Enabled the access key {visit.exact('key')}")


@routes.action("/access-keys/disable", "Disable", NOT_IAM, bulk=True)
async def disable(visit: Visit) -> Done:
    await visit.backend.identity.switch_access_key(_owner(visit), visit.exact("key"), disabled=True)
    return Done(f"Disabled the access key {visit.exact('key')}")


@routes.action("/access-keys/delete", "Delete", NOT_IAM, danger=True, bulk=True)
async def delete(visit: Visit) -> Done:
    await visit.backend.identity.remove_access_key(_owner(visit), visit.exact("key"))
    return Done(f"Deleted the access key {visit.exact('key')}")
