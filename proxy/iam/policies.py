"""Identity policies: inline ones, managed ones with their versions, attachments and permissions boundaries.

Invariants:
- Only a document that compiles is stored. It is shown as it was set, URL-encoded as AWS does.
- A managed policy can't be deleted while it is attached or a boundary.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final
from urllib.parse import quote

from proxy.access.bucket_policy import POLICY_BYTES_MAX
from proxy.access.policy_language import PolicyKind
from proxy.iam.call import NOUNS, Call, Operation
from proxy.iam.protocol import PAGING, IamError, Result, check_limit
from proxy.iam.tags import show_tags, with_tags
from proxy.identity.directory import BUILT_IN, Group, Holder, IamUser, ManagedPolicy, PolicyVersion, Role
from proxy.s3.dates import iso_date

ATTACHED_MAX: Final = 20
VERSIONS_MAX: Final = 5


# ---------------------------------------------------------------------------------------------------------------- inline


def _inline_name(call: Call, holder: Holder, *, new: bool = False) -> str:
    """The request's PolicyName, spelled as it is stored."""
    wanted = call.parameters.name("PolicyName")
    name = next((name for name in holder.inline if name.lower() == wanted.lower()), None)
    if name is None and not new:
        raise IamError("NoSuchEntity", f"The {holder.kind} {holder.name} has no inline policy {wanted}.")
    return name or wanted


async def _put_inline(kind: type[Holder], call: Call) -> None:
    document = call.parameters.policy("PolicyDocument", PolicyKind.IDENTITY)
    holder = call.get(kind)
    inline = {**holder.inline, _inline_name(call, holder, new=True): document}
    check_limit(len("".join(inline.values()).encode()), POLICY_BYTES_MAX, f"bytes of inline policies for a {kind.kind}")
    await call.save(replace(holder, inline=inline))


async def _get_inline(kind: type[Holder], call: Call) -> Result:
    holder = call.get(kind)
    name = _inline_name(call, holder)
    return {
        f"{NOUNS[kind]}Name": holder.name,
        "PolicyName": name,
        "PolicyDocument": quote(holder.inline[name], safe=""),
    }


async def _delete_inline(kind: type[Holder], call: Call) -> None:
    holder = call.get(kind)
    inline = dict(holder.inline)
    del inline[_inline_name(call, holder)]
    await call.save(replace(holder, inline=inline), revokes=True)


async def _list_inline(kind: type[Holder], call: Call) -> Result:
    page, more = call.parameters.page(call.get(kind).inline, str.lower)
    return {"PolicyNames": page, **more}


# ------------------------------------------------------------------------------------------------ attachments, boundaries


async def _attach(kind: type[Holder], call: Call) -> None:
    holder = call.get(kind)
    attached = tuple(dict.fromkeys((*holder.attached, call.directory.arn(call.get(ManagedPolicy)))))
    check_limit(len(attached), ATTACHED_MAX, f"attached policies for a {kind.kind}")
    await call.save(replace(holder, attached=attached))


async def _detach(kind: type[Holder], call: Call) -> None:
    holder, arn = call.get(kind), call.parameters.text("PolicyArn")
    if arn not in holder.attached:
        raise IamError("NoSuchEntity", f"The policy {arn} is not attached to the {kind.kind} {holder.name}.")
    await call.save(replace(holder, attached=tuple(one for one in holder.attached if one != arn)), revokes=True)


async def _list_attached(kind: type[Holder], call: Call) -> Result:
    directory = call.directory
    policies = [policy for arn in call.get(kind).attached if (policy := directory.by_arn(ManagedPolicy, arn))]
    return call.listing(
        "AttachedPolicies", policies, lambda one: {"PolicyName": one.name, "PolicyArn": directory.arn(one)}
    )


def boundary_of(call: Call) -> str:
    """The ARN of the policy that the request makes a permissions boundary."""
    arn = call.parameters.text("PermissionsBoundary")
    if call.directory.by_arn(ManagedPolicy, arn) is None:
        raise IamError("NoSuchEntity", f"The policy {arn} cannot be found.")
    return arn


async def _put_boundary(kind: type[Holder], call: Call) -> None:
    await call.save(replace(call.get(kind), boundary=boundary_of(call)))


async def _delete_boundary(kind: type[Holder], call: Call) -> None:
    await call.save(replace(call.get(kind), boundary=""))


def _uses(call: Call, holder: Holder) -> list[str]:
    """The ARNs of the policies that an entity uses, in the way that the request's PolicyUsageFilter asks for."""
    usage = call.parameters.choice("PolicyUsageFilter", ("", "PermissionsPolicy", "PermissionsBoundary"), "")
    attached = [] if usage == "PermissionsBoundary" else list(holder.attached)
    return attached if usage == "PermissionsPolicy" else [*attached, holder.boundary]


async def _list_holders(call: Call) -> Result:
    arn = call.directory.arn(call.get(ManagedPolicy))
    nouns = ("User", "Group", "Role")
    wanted = call.parameters.choice("EntityFilter", ("", *nouns), "")
    prefix = call.parameters.text("PathPrefix", "/")
    holders = [
        one
        for one in call.directory.all(Holder)
        if wanted in ("", NOUNS[type(one)]) and one.path.startswith(prefix) and arn in _uses(call, one)
    ]
    page, result = call.parameters.page(holders, lambda one: f"{one.kind}/{one.name.lower()}")
    for noun in nouns:
        result[f"Policy{noun}s"] = [
            {f"{noun}Name": one.name, f"{noun}Id": one.id} for one in page if NOUNS[type(one)] == noun
        ]
    return result


# --------------------------------------------------------------------------------------------------------------- managed


def _describer(call: Call) -> Callable[[ManagedPolicy], Result]:
    """Shows policies. Their uses are counted once for all of them."""
    holders = call.directory.all(Holder)
    attachments = Counter(arn for one in holders for arn in one.attached)
    boundaries = Counter(one.boundary for one in holders)

    def show(policy: ManagedPolicy) -> Result:
        arn = call.directory.arn(policy)
        return {
            "PolicyName": policy.name,
            "PolicyId": policy.id,
            "Arn": arn,
            "Path": policy.path,
            "DefaultVersionId": policy.default_version,
            "AttachmentCount": attachments[arn],
            "PermissionsBoundaryUsageCount": boundaries[arn],
            "IsAttachable": True,
            "Description": policy.description or None,
            "CreateDate": iso_date(policy.created_us),
            "UpdateDate": iso_date(max(one.created_us for one in policy.versions.values())),
            "Tags": show_tags(policy.tags.items()) or None,
        }

    return show


def _new_version(call: Call) -> PolicyVersion:
    return PolicyVersion(call.parameters.policy("PolicyDocument", PolicyKind.IDENTITY), call.now_us)


async def _create(call: Call) -> Result:
    policy = replace(
        with_tags(call, call.proposed(ManagedPolicy)),
        description=call.parameters.text("Description", "", 1000),
        versions={"v1": _new_version(call)},
    )
    if call.directory.arn(policy) in BUILT_IN:  # in a project that is called aws
        raise IamError("EntityAlreadyExists", f"The policy {policy.name} is built in.")
    await call.save(policy)
    return {"Policy": _describer(call)(policy)}


async def _get(call: Call) -> Result:
    return {"Policy": _describer(call)(call.get(ManagedPolicy))}


async def _delete(call: Call) -> None:
    policy = call.get(ManagedPolicy)
    arn = call.directory.arn(policy)
    for holder in call.directory.all(Holder):
        if arn in (*holder.attached, holder.boundary):
            raise IamError("DeleteConflict", f"The {holder.kind} {holder.name} uses this policy; detach it first.")
    if len(policy.versions) > 1:
        raise IamError("DeleteConflict", "First delete all versions of this policy except the default one.")
    await call.delete(policy)


async def _list(call: Call) -> Result:
    scope = call.parameters.choice("Scope", ("All", "AWS", "Local"), "All")
    policies = [] if scope == "AWS" else call.directory.all(ManagedPolicy)
    if scope != "Local":
        policies += BUILT_IN.values()
    if call.parameters.flag("OnlyAttached") or "PolicyUsageFilter" in call.parameters:
        used = {arn for holder in call.directory.all(Holder) for arn in _uses(call, holder)}
        policies = [one for one in policies if call.directory.arn(one) in used]
    return call.listing("Policies", policies, _describer(call))


# -------------------------------------------------------------------------------------------------------------- versions


def _version(call: Call) -> tuple[ManagedPolicy, str]:
    policy, version = call.get(ManagedPolicy), call.parameters.name("VersionId")
    if version not in policy.versions:
        raise IamError("NoSuchEntity", f"The policy {policy.name} has no version {version}.")
    return policy, version


def _show_version(policy: ManagedPolicy, version: str) -> Result:
    created = iso_date(policy.versions[version].created_us)
    return {"VersionId": version, "IsDefaultVersion": version == policy.default_version, "CreateDate": created}


async def _create_version(call: Call) -> Result:
    policy = call.get(ManagedPolicy)
    check_limit(len(policy.versions) + 1, VERSIONS_MAX, "versions of a policy; delete an old one")
    version = f"v{policy.version_count + 1}"
    policy = replace(
        policy,
        versions={**policy.versions, version: _new_version(call)},
        version_count=policy.version_count + 1,
        default_version=version if call.parameters.flag("SetAsDefault") else policy.default_version,
    )
    await call.save(policy)
    return {"PolicyVersion": _show_version(policy, version)}


async def _get_version(call: Call) -> Result:
    policy, version = _version(call)
    document = quote(policy.versions[version].document, safe="")
    return {"PolicyVersion": {"Document": document, **_show_version(policy, version)}}


async def _delete_version(call: Call) -> None:
    policy, version = _version(call)
    if version == policy.default_version:
        raise IamError("DeleteConflict", "The default version can't be deleted; first make another one the default.")
    versions = {name: one for name, one in policy.versions.items() if name != version}
    await call.save(replace(policy, versions=versions), revokes=True)


async def _set_default_version(call: Call) -> None:
    policy, version = _version(call)
    await call.save(replace(policy, default_version=version))


async def _list_versions(call: Call) -> Result:
    policy = call.get(ManagedPolicy)
    page, more = call.parameters.page(policy.versions, lambda name: str(10**12 - int(name[1:])))  # newest first
    return {"Versions": [_show_version(policy, version) for version in page], **more}


def operations() -> dict[str, Operation]:
    filters = f"PathPrefix PolicyUsageFilter {PAGING}"
    found = {
        "CreatePolicy": Operation(
            _create, ManagedPolicy, "PolicyName Path PolicyDocument Description Tags", creates=True
        ),
        "GetPolicy": Operation(_get, ManagedPolicy),
        "DeletePolicy": Operation(_delete, ManagedPolicy),
        "ListPolicies": Operation(_list, None, f"Scope OnlyAttached {filters}", lists=ManagedPolicy.kind),
        "ListEntitiesForPolicy": Operation(_list_holders, ManagedPolicy, f"EntityFilter {filters}"),
        "CreatePolicyVersion": Operation(_create_version, ManagedPolicy, "PolicyDocument SetAsDefault"),
        "GetPolicyVersion": Operation(_get_version, ManagedPolicy, "VersionId"),
        "DeletePolicyVersion": Operation(_delete_version, ManagedPolicy, "VersionId"),
        "SetDefaultPolicyVersion": Operation(_set_default_version, ManagedPolicy, "VersionId"),
        "ListPolicyVersions": Operation(_list_versions, ManagedPolicy, PAGING),
    }
    for kind in (IamUser, Group, Role):
        noun = NOUNS[kind]
        found |= {
            f"Put{noun}Policy": Operation(partial(_put_inline, kind), kind, "PolicyName PolicyDocument"),
            f"Get{noun}Policy": Operation(partial(_get_inline, kind), kind, "PolicyName"),
            f"Delete{noun}Policy": Operation(partial(_delete_inline, kind), kind, "PolicyName"),
            f"List{noun}Policies": Operation(partial(_list_inline, kind), kind, PAGING),
            f"Attach{noun}Policy": Operation(partial(_attach, kind), kind, "PolicyArn"),
            f"Detach{noun}Policy": Operation(partial(_detach, kind), kind, "PolicyArn"),
            f"ListAttached{noun}Policies": Operation(partial(_list_attached, kind), kind, f"PathPrefix {PAGING}"),
        }
        if kind is not Group:
            found[f"Put{noun}PermissionsBoundary"] = Operation(
                partial(_put_boundary, kind), kind, "PermissionsBoundary"
            )
            found[f"Delete{noun}PermissionsBoundary"] = Operation(partial(_delete_boundary, kind), kind)
    return found
