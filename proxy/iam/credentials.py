"""Access keys and login profiles. A login profile is an IAM user's password for Swift.

Without a UserName the key operations are about the caller. An owner's keys are in the owner's record, not in the directory.

Invariants:
- Nobody but an owner reaches that owner's keys, whatever a policy allows.
- A key is claimed before the directory lists it and released afterwards. A crash between the two leaves a claim that lets
  nobody in.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from proxy.iam.call import Call, Operation
from proxy.iam.protocol import PAGING, IamError, Result, check_limit
from proxy.identity.access_keys import AccessKey
from proxy.identity.directory import IamUser
from proxy.identity.directory_store import DirectoryChanged, DirectoryFull
from proxy.identity.principals import record_of
from proxy.identity.user_store import UserStore, key_holder
from proxy.s3.dates import iso_date

KEYS_MAX: Final = 10
PASSWORD_CHARS_MIN: Final = 8


async def _keys(call: Call) -> list[AccessKey]:
    if call.is_about_owner:
        keys = await call.identity.list_access_keys(call.user.full_name)
        return [key for user, key in keys if (key.project or user.home) == call.user.project]
    return [key for key, _ in call.get(IamUser).keys]


async def _named_key(call: Call) -> str:
    access_key = call.parameters.text("AccessKeyId")
    if not any(key.access_key == access_key for key in await _keys(call)):
        raise IamError("NoSuchEntity", "The user has no such access key.")
    return access_key


def _show_key(call: Call, key: AccessKey) -> Result:
    return {
        "UserName": call.user.name if call.is_about_owner else call.get(IamUser).name,
        "AccessKeyId": key.access_key,
        "Status": "Active" if key.works(call.now_us) else "Inactive",
        "CreateDate": iso_date(key.created_us),
    }


async def _create_key(call: Call) -> Result:
    check_limit(len(await _keys(call)) + 1, KEYS_MAX, "access keys for a user")
    if call.is_about_owner:
        access_key, secret = await call.identity.add_access_key(call.user.full_name, project=call.user.project)
    else:
        access_key, secret = await _add_key(call, call.get(IamUser))
    return {"AccessKey": {**_show_key(call, AccessKey(access_key, created_us=call.now_us)), "SecretAccessKey": secret}}


async def _add_key(call: Call, user: IamUser) -> tuple[str, str]:
    access_key, secret, encrypted = call.identity.new_key()
    claims, holder = UserStore(call.store), key_holder(record_of(call.directory, user).user)
    await claims.claim_key(access_key, holder)
    try:
        await call.save(replace(user, keys=(*user.keys, (AccessKey(access_key, created_us=call.now_us), encrypted))))
    except (DirectoryChanged, DirectoryFull):
        await claims.release_key(access_key, holder)
        raise
    return access_key, secret


async def _update_key(call: Call) -> None:
    disabled = call.parameters.choice("Status", ("Active", "Inactive")) == "Inactive"
    access_key = await _named_key(call)
    if call.is_about_owner:
        await call.identity.switch_access_key(call.user.full_name, access_key, disabled=disabled)
        return
    user = call.get(IamUser)
    keys = [
        (replace(key, disabled=disabled) if key.access_key == access_key else key, secret) for key, secret in user.keys
    ]
    await call.save(replace(user, keys=tuple(keys)), revokes=disabled)


async def _delete_key(call: Call) -> None:
    access_key = await _named_key(call)
    if call.is_about_owner:
        await call.identity.remove_access_key(call.user.full_name, access_key)
        return
    user = call.get(IamUser)
    await call.save(
        replace(user, keys=tuple(one for one in user.keys if one[0].access_key != access_key)), revokes=True
    )
    await UserStore(call.store).release_key(access_key, key_holder(record_of(call.directory, user).user))


async def _list_keys(call: Call) -> Result:
    page, more = call.parameters.page(await _keys(call), lambda key: key.access_key)
    return {"AccessKeyMetadata": [_show_key(call, key) for key in page], **more}


# -------------------------------------------------------------------------------------------------------- login profiles


def _with_profile(call: Call) -> IamUser:
    user = call.get(IamUser)
    if not user.password_hash:
        raise IamError("NoSuchEntity", f"The user {user.name} has no login profile.")
    return user


def _show_profile(user: IamUser) -> Result:
    created = iso_date(user.password_created_us)
    return {"LoginProfile": {"UserName": user.name, "CreateDate": created, "PasswordResetRequired": False}}


async def _set_password(call: Call, user: IamUser) -> None:
    if call.parameters.flag("PasswordResetRequired"):
        raise IamError("NotImplemented", "PasswordResetRequired is not implemented.")
    password = call.parameters.text("Password", chars_max=128)
    if len(password) < PASSWORD_CHARS_MIN:
        raise IamError("PasswordPolicyViolation", f"A password needs at least {PASSWORD_CHARS_MIN} characters.")
    salt, hashed = await call.identity.hash_password(password)
    await call.save(replace(user, salt=salt.hex(), password_hash=hashed.hex()))


async def _create_profile(call: Call) -> Result:
    user = replace(call.get(IamUser), password_created_us=call.now_us)
    if user.password_hash:
        raise IamError("EntityAlreadyExists", f"The user {user.name} already has a login profile.")
    await _set_password(call, user)
    return _show_profile(user)


async def _get_profile(call: Call) -> Result:
    return _show_profile(_with_profile(call))


async def _update_profile(call: Call) -> None:
    await _set_password(call, _with_profile(call))


async def _delete_profile(call: Call) -> None:
    await call.save(replace(_with_profile(call), salt="", password_hash=""), revokes=True)


def operations() -> dict[str, Operation]:
    return {
        "CreateAccessKey": Operation(_create_key, IamUser),
        "UpdateAccessKey": Operation(_update_key, IamUser, "AccessKeyId Status"),
        "DeleteAccessKey": Operation(_delete_key, IamUser, "AccessKeyId"),
        "ListAccessKeys": Operation(_list_keys, IamUser, PAGING),
        "CreateLoginProfile": Operation(_create_profile, IamUser, "Password PasswordResetRequired"),
        "GetLoginProfile": Operation(_get_profile, IamUser),
        "UpdateLoginProfile": Operation(_update_profile, IamUser, "Password PasswordResetRequired"),
        "DeleteLoginProfile": Operation(_delete_profile, IamUser),
    }
