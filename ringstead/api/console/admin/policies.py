"""A project's IAM policies, and the IAM users, groups and roles that have them.

Every change is an operation of the IAM API, run for the visitor, so its checks and limits are the same.
"""

from __future__ import annotations

import json
from collections import Counter
from typing import Any, Final

from proxy.access.conditions import RequestFacts
from proxy.iam.app import IamApp
from proxy.iam.call import NOUNS
from proxy.iam.issuers import Issuers
from proxy.iam.policies import VERSIONS_MAX
from proxy.identity.directory import BUILT_IN, Directory, Holder, IamUser, ManagedPolicy
from proxy.identity.directory_store import read_directory
from ringstead.api.console.admin.access_keys import new_key_blocks
from ringstead.api.console.frame.routes import Menu, Routes, Rule
from ringstead.api.console.frame.view import (
    Badge,
    Button,
    Cell,
    Code,
    Done,
    Facts,
    Field,
    Form,
    Link,
    Page,
    Refused,
    Table,
    Time,
    url,
)
from ringstead.api.console.frame.visit import Visit
from ringstead.api.console.security.account import new_password
from ringstead.api.core.backend import Backend
from ringstead.api.core.rights import is_member

routes = Routes()

OWNER: Final = Rule("member who is not an IAM user", lambda visit: is_member(visit.user))
_TABS: Final = (Link("Policies", "/policies"), Link("IAM users", "/policies/holders"))
_EXAMPLE: Final = """{
  "Version": "2012-10-17",
  "Statement": [{
    "Effect": "Allow",
    "Action": ["s3:ListBucket", "s3:GetObject"],
    "Resource": ["arn:aws:s3:::BUCKET", "arn:aws:s3:::BUCKET/*"]
  }]
}"""


def _iam_app(backend: Backend) -> IamApp:
    return IamApp(backend.store, backend.identity, Issuers())


async def run_iam(visit: Visit, operation: str, **parameters: str) -> Any:
    """Run an operation of the IAM API for the visitor. Raises IamError."""
    facts = RequestFacts(visit.client, visit.request.url.is_secure, {})
    return await visit.shared(_iam_app).run_for(visit.user, operation, parameters, facts)


async def _directory(visit: Visit) -> Directory:
    return await read_directory(visit.backend.store, visit.project)


async def _policy(visit: Visit) -> ManagedPolicy:
    policy = (await _directory(visit)).by_arn(ManagedPolicy, visit.exact("arn"))
    if policy is None:
        raise Refused("There is no such policy.", 404)
    return policy


async def _holder(visit: Visit) -> Holder:
    holder = (await _directory(visit)).entities.get(visit.exact("id"))
    if not isinstance(holder, Holder):
        raise Refused("There is no such IAM user, group or role.", 404)
    return holder


async def _user(visit: Visit) -> IamUser:
    holder = await _holder(visit)
    if not isinstance(holder, IamUser):
        raise Refused(f"{holder.name} is a {holder.kind}, not a user.")
    return holder


def _all_policies(directory: Directory) -> dict[str, ManagedPolicy]:
    own = sorted(directory.all(ManagedPolicy), key=lambda one: one.name)
    return {directory.arn(one): one for one in own} | BUILT_IN


def _link(arn: str) -> Link:
    return Link(arn.rpartition("/")[2], "/policies/show", {"arn": arn})


def _indented(document: str) -> str:
    return document if "\n" in document else json.dumps(json.loads(document), indent=2, ensure_ascii=False)


# ------------------------------------------------------------------------------------------------------------- policies


@routes.page("/policies", "Policies", OWNER, menu=Menu("Storage", "document-check", 90))
async def policies(visit: Visit) -> Page:
    directory = await _directory(visit)
    found, uses = _all_policies(directory), Counter(arn for one in directory.all(Holder) for arn in one.attached)
    table = Table(
        list(found),
        {
            "Policy": _link,
            "Description": lambda arn: Badge("built in") if arn in BUILT_IN else found[arn].description,
            "Attached": lambda arn: uses[arn],
        },
        key=lambda arn: {"arn": arn},
        actions=["/policies/edit", "/policies/delete"],
        offers=lambda arn, _: arn not in BUILT_IN,
    )
    subtitle = "What the IAM users of this project may do with its buckets."
    return Page("Policies", [table], subtitle=subtitle, tabs=_TABS, buttons=[Button("/policies/create", primary=True)])


@routes.page("/policies/show", "Policy", OWNER)
async def show(visit: Visit) -> Page:
    policy, arn = await _policy(visit), visit.exact("arn")
    facts = Facts(
        "",
        {"ARN": Code(arn, copy=True), "Version": policy.default_version, "Document": Code(_indented(policy.document))},
    )
    holders = _holder_table(
        [one for one in (await _directory(visit)).all(Holder) if arn in one.attached], "Attached to"
    )
    buttons = [Button(path, {"arn": arn}) for path in ("/policies/edit", "/policies/delete") if not policy.built_in]
    return Page(policy.name, [facts, holders], subtitle=policy.description, crumbs=_TABS[:1], buttons=buttons)


def _document_field(document: str) -> Field:
    return Field("document", "Document", "textarea", value=_indented(document), required=True)


_CREATE_FORM: Final = Form(
    [Field("name", "Name", required=True), Field("description", "Description"), _document_field(_EXAMPLE)]
)


@routes.action("/policies/create", "Create policy", OWNER, form=_CREATE_FORM)
async def create(visit: Visit) -> Done:
    name, description = visit.text("name"), visit.text("description", "")
    await run_iam(
        visit, "CreatePolicy", PolicyName=name, Description=description, PolicyDocument=visit.text("document")
    )
    return Done(f"Created the policy {name}")


async def _edit_form(visit: Visit) -> Form:
    intro = f"This makes a new version. The last {VERSIONS_MAX} are kept."
    return Form([_document_field((await _policy(visit)).document)], intro, submit="Save")


@routes.action("/policies/edit", "Edit", OWNER, form=_edit_form)
async def edit(visit: Visit) -> Done:
    arn = visit.exact("arn")
    await _prune(visit, VERSIONS_MAX - 1)
    await run_iam(
        visit, "CreatePolicyVersion", PolicyArn=arn, PolicyDocument=visit.text("document"), SetAsDefault="true"
    )
    return Done(f"Changed the policy {_link(arn).text}")


@routes.action("/policies/delete", "Delete", OWNER, danger=True, bulk=True)
async def delete(visit: Visit) -> Done:
    arn = visit.exact("arn")
    if all(arn not in (*one.attached, one.boundary) for one in (await _directory(visit)).all(Holder)):
        await _prune(visit, 1)
    await run_iam(visit, "DeletePolicy", PolicyArn=arn)
    return Done(f"Deleted the policy {_link(arn).text}", go=url("/policies"))


async def _prune(visit: Visit, kept: int) -> None:
    """Delete the oldest versions that are not in force."""
    policy = await _policy(visit)
    for version in [one for one in policy.versions if one != policy.default_version][::-1][kept - 1 :]:
        await run_iam(visit, "DeletePolicyVersion", PolicyArn=visit.exact("arn"), VersionId=version)


# -------------------------------------------------------------------------------------------------------- their holders


def _holder_table(holders: list[Holder], title: str = "") -> Table[Holder]:
    return Table(
        sorted(holders, key=lambda one: one.name),
        {
            "Name": lambda one: Link(one.name, "/policies/holder", {"id": one.id}),
            "Kind": lambda one: one.kind,
            "Policies": lambda one: (*map(_link, one.attached), *one.inline),
            "Created": lambda one: Time(one.created_us / 1e6),
        },
        title=title,
        empty="No IAM users, groups or roles.",
        key=lambda one: {"id": one.id},
        actions=["/policies/attach", "/policies/delete-user"],
        offers=lambda one, path: isinstance(one, IamUser) or path == "/policies/attach",
    )


@routes.page("/policies/holders", "IAM users", OWNER)
async def holders(visit: Visit) -> Page:
    return Page(
        "IAM users",
        [_holder_table((await _directory(visit)).all(Holder))],
        subtitle="Programs and people who may do only what their policies allow.",
        tabs=_TABS,
        buttons=[Button("/policies/create-user", primary=True)],
    )


@routes.page("/policies/holder", "IAM user", OWNER)
async def show_holder(visit: Visit) -> Page:
    holder, directory = await _holder(visit), await _directory(visit)
    key = {"id": holder.id}
    facts: dict[str, Cell] = {
        "ARN": Code(directory.arn(holder), copy=True),
        "Boundary": holder.boundary and _link(holder.boundary),
        **{f"Inline policy {name}": Code(_indented(document)) for name, document in holder.inline.items()},
    }
    attached = Table(
        holder.attached,
        {"Policy": _link},
        title="Policies",
        empty="None attached.",
        key=lambda arn: {**key, "arn": arn},
        actions=["/policies/detach"],
        buttons=[Button("/policies/attach", key)],
    )
    if not isinstance(holder, IamUser):
        return Page(holder.name, [Facts("", facts), attached], crumbs=_TABS[1:])
    facts["Groups"] = tuple(Link(one.name, "/policies/holder", {"id": one.id}) for one in directory.groups_of(holder))
    facts["Signs in as"] = f"{visit.project}:{holder.name}" if holder.password_hash else "No password is set."
    keys = Table(
        [one for one, _ in holder.keys],
        {"Access key": lambda one: Code(one.access_key), "Created": lambda one: Time(one.created_us / 1e6)},
        title="Access keys",
        empty="No access keys yet.",
        key=lambda one: {**key, "key": one.access_key},
        actions=["/policies/delete-key"],
        buttons=[Button("/policies/create-key", key)],
        name="key_",
    )
    buttons = [Button("/policies/password", key), Button("/policies/delete-user", key)]
    return Page(holder.name, [Facts("", facts), attached, keys], crumbs=_TABS[1:], buttons=buttons)


@routes.action("/policies/create-user", "Create IAM user", OWNER, form=Form([Field("name", "Name", required=True)]))
async def create_user(visit: Visit) -> Done:
    made = (await run_iam(visit, "CreateUser", UserName=visit.text("name")))["User"]
    return Done(f"Created the IAM user {made['UserName']}", go=url("/policies/holder", {"id": made["UserId"]}))


@routes.action("/policies/delete-user", "Delete", OWNER, danger=True, bulk=True)
async def delete_user(visit: Visit) -> Done:
    """Credentials go first: a policy may be what denies them something."""
    user = await _user(visit)
    steps: list[tuple[str, dict[str, str]]] = [
        *(("DeleteAccessKey", {"AccessKeyId": key.access_key}) for key, _ in user.keys),
        *([("DeleteLoginProfile", {})] if user.password_hash else []),
        *(("DetachUserPolicy", {"PolicyArn": arn}) for arn in user.attached),
        *(("DeleteUserPolicy", {"PolicyName": name}) for name in user.inline),
        *(("RemoveUserFromGroup", {"GroupName": one.name}) for one in (await _directory(visit)).groups_of(user)),
        ("DeleteUser", {}),
    ]
    for operation, parameters in steps:
        await run_iam(visit, operation, UserName=user.name, **parameters)
    return Done(f"Deleted the IAM user {user.name}", go=url("/policies/holders"))


async def _attach_form(visit: Visit) -> Form:
    choices = {arn: one.name for arn, one in _all_policies(await _directory(visit)).items()}
    return Form([Field("arn", "Policy", "select", choices={"": "Choose one"} | choices, required=True)])


@routes.action("/policies/attach", "Attach policy", OWNER, form=_attach_form, bulk=True)
async def attach(visit: Visit) -> Done:
    return await _set_attachment(visit, "Attach", "to")


@routes.action("/policies/detach", "Detach", OWNER, bulk=True)
async def detach(visit: Visit) -> Done:
    return await _set_attachment(visit, "Detach", "from")


async def _set_attachment(visit: Visit, verb: str, preposition: str) -> Done:
    holder, arn = await _holder(visit), visit.exact("arn")
    noun = NOUNS[type(holder)]
    await run_iam(visit, f"{verb}{noun}Policy", PolicyArn=arn, **{f"{noun}Name": holder.name})
    return Done(f"{verb}ed {_link(arn).text} {preposition} {holder.name}")


@routes.action("/policies/create-key", "Create access key", OWNER)
async def create_key(visit: Visit) -> Done:
    made = (await run_iam(visit, "CreateAccessKey", UserName=(await _user(visit)).name))["AccessKey"]
    blocks = new_key_blocks(visit, made["AccessKeyId"], made["SecretAccessKey"])
    return Done(f"Created the access key {made['AccessKeyId']} for {made['UserName']}", show=blocks)


@routes.action("/policies/delete-key", "Delete", OWNER, danger=True)
async def delete_key(visit: Visit) -> Done:
    await run_iam(visit, "DeleteAccessKey", UserName=(await _user(visit)).name, AccessKeyId=visit.exact("key"))
    return Done(f"Deleted the access key {visit.exact('key')}")


_PASSWORD_FORM: Final = Form(
    [Field("new_password", "Password", "password", required=True, autocomplete="new-password")],
    "For this console and for Swift.",
)


@routes.action("/policies/password", "Set password", OWNER, form=_PASSWORD_FORM)
async def set_password(visit: Visit) -> Done:
    user = await _user(visit)
    operation = "UpdateLoginProfile" if user.password_hash else "CreateLoginProfile"
    await run_iam(visit, operation, UserName=user.name, Password=new_password(visit))
    return Done(f"Set the password of {visit.project}:{user.name}")
