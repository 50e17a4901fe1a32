"""Users, groups and roles: created, shown, changed and deleted, and who is in which group.

Invariant: as at AWS, an entity is deleted only when nothing hangs on it any more. So no reference dangles.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Final
from urllib.parse import quote

from proxy.access.policy_language import ANY_USER, PolicyKind, parse_policy
from proxy.iam.call import NOUNS, Call, Operation, caller_arn
from proxy.iam.credentials import KEYS_MAX
from proxy.iam.policies import ATTACHED_MAX, VERSIONS_MAX, boundary_of
from proxy.iam.protocol import PAGING, Entries, IamError, Result, check_limit, invalid
from proxy.iam.tags import show_tags, with_tags
from proxy.identity.directory import Group, Holder, IamUser, ManagedPolicy, Provider, Role
from proxy.identity.user_store import UserStore
from proxy.identity.users import is_name
from proxy.s3.dates import iso_date

GROUPS_PER_USER_MAX: Final = 10


def _show(call: Call, holder: Holder) -> Result:
    noun = NOUNS[type(holder)]
    shown: Result = {
        "Path": holder.path,
        f"{noun}Name": holder.name,
        f"{noun}Id": holder.id,
        "Arn": call.directory.arn(holder),
        "CreateDate": iso_date(holder.created_us),
        "Tags": show_tags(holder.tags.items()) or None,
    }
    if holder.boundary:
        shown["PermissionsBoundary"] = {"PermissionsBoundaryType": "Policy", "PermissionsBoundaryArn": holder.boundary}
    if isinstance(holder, Role):
        shown["AssumeRolePolicyDocument"] = quote(holder.trust_policy, safe="")
        shown["Description"] = holder.description or None
        shown["MaxSessionDuration"] = holder.session_s_max
    return shown


async def _create(kind: type[Holder], call: Call) -> Result:
    holder = with_tags(call, call.proposed(kind))
    if "PermissionsBoundary" in call.parameters:
        holder = replace(holder, boundary=boundary_of(call))
    if isinstance(holder, Role):
        holder = replace(
            _with_settings(call, holder), trust_policy=await _trust_policy(call, "AssumeRolePolicyDocument")
        )
    await _check_name(call, holder)
    await call.save(holder)
    return {NOUNS[kind]: _show(call, holder)}


async def _check_name(call: Call, holder: Holder) -> None:
    """IAM users share their names with the project's owners: in Swift's log-in, in ACLs and in policies."""
    if not isinstance(holder, IamUser):
        return
    if not is_name(holder.name):
        raise invalid("A user's name must not have a comma, which separates users in Swift's ACLs.")
    record = await UserStore(call.store).find(f"{call.user.project}:{holder.name}")
    if record is not None and record.user.iam is None:
        raise IamError("EntityAlreadyExists", f"The project already has an owner called {holder.name}.")


async def _rename(kind: type[Holder], call: Call) -> None:
    holder = call.get(kind)
    name = call.parameters.name(f"New{NOUNS[kind]}Name", holder.name, 64 if kind is IamUser else 128)
    renamed = replace(holder, name=name, path=call.parameters.path("NewPath", holder.path))
    call.require(call.directory.arn(renamed))
    await _check_name(call, renamed)
    await call.save(renamed)


async def _delete(kind: type[Holder], call: Call) -> None:
    holder = call.get(kind)
    left: dict[str, object] = {"inline policies": holder.inline, "attached policies": holder.attached}
    if isinstance(holder, IamUser):
        left |= {"access keys": holder.keys, "login profile": holder.password_hash, "group memberships": holder.groups}
    elif isinstance(holder, Group):
        left["users"] = _members(call, holder)
    if any(left.values()):
        what = ", ".join(name for name, found in left.items() if found)
        raise IamError("DeleteConflict", f"Cannot delete the {kind.kind} {holder.name}; first remove its {what}.")
    await call.delete(holder)


async def _list(kind: type[Holder], call: Call) -> Result:
    return call.listing(f"{NOUNS[kind]}s", call.directory.all(kind), partial(_show, call))


async def _list_none(kind: type[Holder], element: str, call: Call) -> Result:
    """What can't be created here. Tools ask for it before they delete a user or a role."""
    call.get(kind)
    return {element: [], "IsTruncated": False}


async def _get_user(call: Call) -> Result:
    if call.is_about_owner:
        user = call.user
        return {"User": {"UserId": user.project, "Arn": caller_arn(user), "CreateDate": iso_date(user.created_us)}}
    return {"User": _show(call, call.get(IamUser))}


# ---------------------------------------------------------------------------------------------------------------- groups


def _members(call: Call, group: Group) -> list[IamUser]:
    return [user for user in call.directory.all(IamUser) if group.id in user.groups]


async def _get_group(call: Call) -> Result:
    group = call.get(Group)
    return {"Group": _show(call, group), **call.listing("Users", _members(call, group), partial(_show, call))}


async def _add_to_group(call: Call) -> None:
    user = call.get(IamUser)
    groups = tuple(dict.fromkeys((*user.groups, call.get(Group).id)))
    check_limit(len(groups), GROUPS_PER_USER_MAX, "groups for a user")
    await call.save(replace(user, groups=groups))


async def _remove_from_group(call: Call) -> None:
    user, group = call.get(IamUser), call.get(Group)
    await call.save(replace(user, groups=tuple(one for one in user.groups if one != group.id)), revokes=True)


async def _groups_for_user(call: Call) -> Result:
    return call.listing("Groups", call.directory.groups_of(call.get(IamUser)), partial(_show, call))


# ----------------------------------------------------------------------------------------------------------------- roles


def _with_settings(call: Call, role: Role) -> Role:
    return replace(
        role,
        description=call.parameters.text("Description", role.description, 1000),
        session_s_max=call.parameters.number("MaxSessionDuration", role.session_s_max, 3600, 12 * 3600),
    )


async def _trust_policy(call: Call, parameter: str) -> str:
    """A trust policy whose users and roles exist. A provider may be registered later."""
    text = call.parameters.policy(parameter, PolicyKind.TRUST)
    providers = f"arn:aws:iam::{call.user.project}:{Provider.kind}/"
    for name in sorted(parse_policy(text, PolicyKind.TRUST).principals - {ANY_USER}):
        if not name.startswith(providers) and not await UserStore(call.store).is_principal(name):
            raise IamError("MalformedPolicyDocument", f"Invalid principal in policy: there is no {name!a}.")
    return text


async def _get_role(call: Call) -> Result:
    return {"Role": _show(call, call.get(Role))}


async def _update_role(call: Call) -> Result:
    role = _with_settings(call, call.get(Role))
    await call.save(role)
    return {"Role": _show(call, role)}


async def _update_trust_policy(call: Call) -> None:
    await call.save(replace(call.get(Role), trust_policy=await _trust_policy(call, "PolicyDocument")))


async def _summary(call: Call) -> Result:
    figures = {
        "AccessKeysPerUserQuota": KEYS_MAX,
        "GroupsPerUserQuota": GROUPS_PER_USER_MAX,
        "VersionsPerPolicyQuota": VERSIONS_MAX,
        "Providers": len(call.directory.all(Provider)),
        **{f"AttachedPoliciesPer{noun}Quota": ATTACHED_MAX for noun in ("User", "Group", "Role")},
    }
    for name, kind in (("Users", IamUser), ("Groups", Group), ("Roles", Role), ("Policies", ManagedPolicy)):
        figures |= {name: len(call.directory.all(kind)), f"{name}Quota": kind.count_max}
    return {"SummaryMap": Entries(figures)}


def operations() -> dict[str, Operation]:
    settings = "Description MaxSessionDuration"
    new_role = f"RoleName Path Tags PermissionsBoundary AssumeRolePolicyDocument {settings}"
    found = {
        "CreateUser": Operation(
            partial(_create, IamUser), IamUser, "UserName Path Tags PermissionsBoundary", creates=True
        ),
        "CreateGroup": Operation(partial(_create, Group), Group, "GroupName Path", creates=True),
        "CreateRole": Operation(partial(_create, Role), Role, new_role, creates=True),
        "GetUser": Operation(_get_user, IamUser),
        "GetGroup": Operation(_get_group, Group, PAGING),
        "GetRole": Operation(_get_role, Role),
        "UpdateUser": Operation(partial(_rename, IamUser), IamUser, "NewUserName NewPath"),
        "UpdateGroup": Operation(partial(_rename, Group), Group, "NewGroupName NewPath"),
        "UpdateRole": Operation(_update_role, Role, settings),
        "UpdateRoleDescription": Operation(_update_role, Role, "Description"),
        "UpdateAssumeRolePolicy": Operation(_update_trust_policy, Role, "PolicyDocument"),
        "AddUserToGroup": Operation(_add_to_group, Group, "UserName"),
        "RemoveUserFromGroup": Operation(_remove_from_group, Group, "UserName"),
        "ListGroupsForUser": Operation(_groups_for_user, IamUser, PAGING),
        "GetAccountSummary": Operation(_summary, None),
        "ListInstanceProfilesForRole": Operation(partial(_list_none, Role, "InstanceProfiles"), Role, PAGING),
        "ListSigningCertificates": Operation(partial(_list_none, IamUser, "Certificates"), IamUser, PAGING),
    }
    for element in ("MFADevices", "SSHPublicKeys", "ServiceSpecificCredentials"):
        found[f"List{element}"] = Operation(partial(_list_none, IamUser, element), IamUser, PAGING)
    for kind in (IamUser, Group, Role):
        found[f"Delete{NOUNS[kind]}"] = Operation(partial(_delete, kind), kind)
        found[f"List{NOUNS[kind]}s"] = Operation(partial(_list, kind), None, f"PathPrefix {PAGING}", lists=kind.kind)
    return found
