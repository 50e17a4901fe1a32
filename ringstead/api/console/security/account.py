"""The visitor's own password and second factors.

Every change asks for the password, so an unattended browser is not enough to take the account over. It also ends the
user's other sessions.
"""

from __future__ import annotations

import os
import textwrap
from collections.abc import Callable
from dataclasses import replace
from typing import Final

import segno

from proxy.identity.console_profiles import ConsoleProfile
from ringstead.api.console.frame.routes import NOT_IAM, SIGNED_IN, Routes
from ringstead.api.console.frame.view import (
    Badge,
    Beside,
    Button,
    Code,
    Custom,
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
from ringstead.api.console.security import codes
from ringstead.api.console.security.passkeys import NEEDS, Passkeys
from ringstead.api.console.security.sign_in import by_password

routes = Routes()

PASSKEYS_MAX: Final = 20
PASSKEY_NAME_CHARS_MAX: Final = 64
PASSWORD_CHARS_MIN: Final = 8
_PASSWORD: Final = Field("password", "Your password", "password", required=True, autocomplete="current-password")


@routes.page("/account", "Your account", SIGNED_IN)
async def account(visit: Visit) -> Page:
    user, profile = visit.user, await visit.sessions.profiles.get(visit.user)
    who = Facts(
        "Sign-in",
        {"User": user.full_name, "Email": user.email, "Role": f"{user.role or 'IAM user'} in {visit.project}"},
        [Button("/account/password")],
    )
    app = (Badge("on", "good"), Button("/account/remove-app"))
    recovery = (f"{len(profile.recovery_codes)} left", Button("/account/recovery-codes"))
    factors = Facts(
        "Second factor",
        {
            "Authenticator app": app if profile.totp_secret else (Badge("off"), Button("/account/add-app")),
            "Recovery codes": recovery if profile.has_second_factor else "You get them with your first second factor.",
        },
    )
    possible = bool(Passkeys(visit, user).site)
    passkeys = Table(
        profile.passkeys,
        {"Name": lambda one: one.name, "Site": lambda one: one.site, "Added": lambda one: Time(one.created_s)},
        title="Passkeys",
        empty="Confirm sign-ins with your fingerprint, face or security key." if possible else NEEDS,
        key=lambda one: {"name": one.name},
        actions=["/account/remove-passkey"],
        buttons=[Button("/account/add-passkey")] if possible else [],
    )
    buttons = [Button("/account/end-sessions")]
    return Page("Your account", [Beside([who, factors]), passkeys], buttons=buttons, scripts=["account.js"])


def new_password(visit: Visit, default: str | None = None) -> str:
    """The new password in the form. Raises Refused."""
    password = visit.exact("new_password", default)
    if len(password) < PASSWORD_CHARS_MIN:
        raise Refused(f"Choose at least {PASSWORD_CHARS_MIN} characters.", field="new_password")
    return password


_PASSWORD_FORM: Final = Form(
    [
        _PASSWORD,
        Field("new_password", "New password", "password", required=True, autocomplete="new-password"),
        Field("repetition", "Repeat it", "password", required=True, autocomplete="new-password"),
    ],
    "Your other sessions, tokens and share links end. Access keys keep working.",
)


@routes.action("/account/password", "Change password", NOT_IAM, form=_PASSWORD_FORM)
async def change_password(visit: Visit) -> Done:
    identity, password = visit.backend.identity, new_password(visit)
    if password != visit.exact("repetition"):
        raise Refused("The two passwords differ.", field="repetition")
    await by_password(visit, visit.user.full_name)
    changed = await identity.set_password(visit.user.full_name, password, own_stamp=visit.user.stamp)
    assert visit.session is not None
    visit.session = replace(visit.session, token=visit.issue_token(replace(visit.user, stamp=changed.stamp)))
    return Done("Changed the password")


@routes.action("/account/end-sessions", "Sign out other browsers", SIGNED_IN)
async def end_sessions(visit: Visit) -> Done:
    await _store(visit, lambda profile: profile)
    return Done("Signed out all other browsers")


async def _app_form(visit: Visit) -> Form:
    secret = codes.new_secret(os.urandom)
    address = codes.totp(secret).get_provisioning_uri(f"{visit.user.name}@{visit.request.url.hostname}", "Ringstead")
    return Form(
        [Field("secret", "", "hidden", value=secret), Field("code", "Code from the app", required=True), _PASSWORD],
        "Scan this with your authenticator app, or type the setup key.",
        blocks=[
            Custom("qr_code.html", {"source": segno.make_qr(address).png_data_uri(scale=4)}),
            Facts("", {"Setup key": Code(" ".join(textwrap.wrap(secret, 4)), copy=True)}),
        ],
        submit="Turn on",
    )


@routes.action("/account/add-app", "Set up an app", SIGNED_IN, form=_app_form)
async def add_app(visit: Visit) -> Done:
    secret = visit.text("secret")
    if not codes.SECRET.fullmatch(secret):
        raise Refused("The setup key is damaged. Open the form again.")
    proved = codes.spend(ConsoleProfile(totp_secret=secret), visit.text("code"), visit.backend.clock())
    if proved is None:
        raise Refused("That code is wrong. Check the clock of your phone.", field="code")
    return await _change(
        visit,
        "Turned the authenticator app on",
        lambda old: replace(old, totp_secret=secret, totp_step=proved.totp_step),
    )


@routes.action("/account/remove-app", "Turn off", SIGNED_IN, form=Form([_PASSWORD]), danger=True)
async def remove_app(visit: Visit) -> Done:
    return await _change(visit, "Turned the authenticator app off", lambda old: replace(old, totp_secret=""))


@routes.query("/account/passkey-options", SIGNED_IN)
async def passkey_options(visit: Visit) -> dict[str, object]:
    """Checks the form first: a passkey that we then refuse would stay on the user's device."""
    await by_password(visit, visit.user.full_name)
    profile = await visit.sessions.profiles.get(visit.user, fresh=True)
    _passkey_name(visit, profile)
    return Passkeys(visit, visit.user).registration(profile)


_PASSKEY_FORM: Final = Form([Field("name", "Name", required=True, help="Such as Laptop or YubiKey."), _PASSWORD])


@routes.action("/account/add-passkey", "Add passkey", SIGNED_IN, form=_PASSKEY_FORM)
async def add_passkey(visit: Visit) -> Done:
    def add(old: ConsoleProfile) -> ConsoleProfile:
        return replace(old, passkeys=[*old.passkeys, Passkeys(visit, visit.user).created(_passkey_name(visit, old))])

    return await _change(visit, f"Added the passkey {visit.text('name')}", add)


def _passkey_name(visit: Visit, profile: ConsoleProfile) -> str:
    name = visit.text("name")
    if len(profile.passkeys) >= PASSKEYS_MAX:
        raise Refused(f"You can have {PASSKEYS_MAX} passkeys. Remove one first.")
    if len(name) > PASSKEY_NAME_CHARS_MAX or any(one.name == name for one in profile.passkeys):
        raise Refused(f"Choose a new name of at most {PASSKEY_NAME_CHARS_MAX} characters.", field="name")
    return name


@routes.action("/account/remove-passkey", "Remove", SIGNED_IN, form=Form([_PASSWORD]), danger=True)
async def remove_passkey(visit: Visit) -> Done:
    name = visit.exact("name")

    def remove(old: ConsoleProfile) -> ConsoleProfile:
        if all(one.name != name for one in old.passkeys):
            raise Refused(f"You have no passkey {name}.", 404)
        return replace(old, passkeys=[one for one in old.passkeys if one.name != name])

    return await _change(visit, f"Removed the passkey {name}", remove)


@routes.action("/account/recovery-codes", "New codes", SIGNED_IN, form=Form([_PASSWORD], "The old codes stop working."))
async def renew_recovery_codes(visit: Visit) -> Done:
    if not (await visit.sessions.profiles.get(visit.user)).has_second_factor:
        raise Refused("Set up a second factor first.", 409)
    return await _change(visit, "Made new recovery codes", lambda old: replace(old, recovery_codes=()))


async def _change(visit: Visit, message: str, change: Callable[[ConsoleProfile], ConsoleProfile]) -> Done:
    """Change the second factors. A user who has any and no recovery codes gets new ones."""
    await by_password(visit, visit.user.full_name)
    fresh = codes.new_recovery_codes(os.urandom)
    digests = [codes.digest_of(code) for code in fresh]

    def with_codes(old: ConsoleProfile) -> ConsoleProfile:
        new = replace(change(old), wrong_codes=0)
        return replace(new, recovery_codes=(new.recovery_codes or digests) if new.has_second_factor else ())

    if (await _store(visit, with_codes)).recovery_codes != digests:
        return Done(message)
    advice = "They are not shown again. Each one signs you in once if you lose your second factor."
    return Done(
        message, show=[Notice("Save these recovery codes", "warn", [advice, Code("\n".join(fresh), copy=True)])]
    )


async def _store(visit: Visit, change: Callable[[ConsoleProfile], ConsoleProfile]) -> ConsoleProfile:
    """Change the profile, and end all sessions but this one."""
    session = visit.session
    assert session is not None

    def checked(old: ConsoleProfile) -> ConsoleProfile:
        if session.has_ended(old):  # on another machine, a moment ago
            raise Refused("Sign in first.", 401)
        return change(old).signed_out()

    profile = await visit.sessions.profiles.change(visit.user, checked)
    visit.session = replace(session, generation=profile.generation)
    return profile
