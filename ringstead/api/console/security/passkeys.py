"""Passkeys as a second factor (WebAuthn). The library fido2 verifies them.

The browser keeps the challenge between the two steps, sealed for one user and purpose, so each step may reach another
machine. Signature counters are ignored: passkeys that are synchronized between devices have none.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from ipaddress import ip_address
from typing import Any, Final
from urllib.parse import urlsplit

import orjson
from fido2.server import Fido2Server, reject_cross_origin
from fido2.webauthn import AttestedCredentialData, PublicKeyCredentialRpEntity, PublicKeyCredentialUserEntity

from proxy.identity.console_profiles import ConsoleProfile, Passkey
from proxy.identity.users import User
from ringstead.api.console.frame.view import Refused
from ringstead.api.console.frame.visit import Visit

CHALLENGE_S: Final = 300
ANSWER_CHARS_MAX: Final = 32_768
NEEDS: Final = "Browsers offer passkeys only at localhost, or at a host name with HTTPS."


def site_of(origin: str) -> str:
    """The host name that passkeys are bound to; empty where browsers offer none."""
    parts = urlsplit(origin)
    host = parts.hostname or ""
    try:
        ip_address(host)
    except ValueError:
        return host if parts.scheme == "https" or host == "localhost" else ""
    return ""


class Passkeys:
    """The passkeys of one user, at the address of one request. Methods raise Refused."""

    def __init__(self, visit: Visit, user: User) -> None:
        self._visit = visit
        self._user = user
        origin = visit.backend.url(visit.request).lower().removesuffix(":443")
        self.site = site_of(origin)
        party = PublicKeyCredentialRpEntity(name="Ringstead", id=self.site or "invalid")
        self._server = Fido2Server(
            party, verify_origin=lambda claimed: claimed == origin, verify_top_origin=reject_cross_origin
        )

    def registration(self, profile: ConsoleProfile) -> dict[str, object]:
        """What the browser needs to create one."""
        if not self.site:
            raise Refused(NEEDS)
        name = self._user.full_name
        handle = hashlib.sha256(f"{name} {self._user.created_us}".encode()).digest()
        entity = PublicKeyCredentialUserEntity(name=name, id=handle, display_name=name)
        return self._offer("create", *self._server.register_begin(entity, credentials=self._credentials(profile)))

    def created(self, name: str) -> Passkey:
        """The one that the browser has sent."""
        with self._answer("create") as (state, _, answer):
            credential = self._server.register_complete(state, answer).credential_data
            if credential is None:
                raise ValueError("no credential")
        return Passkey(name, self.site, credential.hex(), self._visit.backend.clock())

    def challenge(self, profile: ConsoleProfile) -> dict[str, object] | None:
        """What the browser needs to prove that it has one; None if none works here."""
        credentials = self._credentials(profile)
        return self._offer("get", *self._server.authenticate_begin(credentials)) if credentials else None

    def spend(self, profile: ConsoleProfile) -> ConsoleProfile | None:
        """The profile with the challenge used up that the browser has answered; None if it was used before."""
        with self._answer("get") as (state, issued_s, answer):
            self._server.authenticate_complete(state, self._credentials(profile), answer)
        return replace(profile, challenge_s=issued_s) if issued_s > profile.challenge_s else None

    def _credentials(self, profile: ConsoleProfile) -> list[AttestedCredentialData]:
        here = (passkey for passkey in profile.passkeys if passkey.site == self.site)
        return [AttestedCredentialData(bytes.fromhex(passkey.credential)) for passkey in here]

    def _offer(self, step: str, options: Any, state: object) -> dict[str, object]:
        sealed = self._visit.sessions.seal([state, self._visit.backend.clock()], f"{step} {self._user.full_name}")
        return {"options": dict(options)["publicKey"], "state": sealed}

    @contextmanager
    def _answer(self, step: str) -> Iterator[tuple[Any, float, Any]]:
        visit = self._visit
        state, issued_s = visit.sessions.unseal(visit.exact("state"), f"{step} {self._user.full_name}") or (None, 0)
        if visit.backend.clock() > issued_s + CHALLENGE_S:
            raise Refused("That took too long. Reload the page and try again.", 403)
        try:
            yield state, issued_s, orjson.loads(visit.exact("passkey")[:ANSWER_CHARS_MAX])
        except (ValueError, TypeError, LookupError, AttributeError, AssertionError, RuntimeError, struct.error):
            raise Refused("The passkey was not accepted.", 403) from None  # fido2 has no error type of its own
