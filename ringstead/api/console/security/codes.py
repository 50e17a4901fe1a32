"""One-time codes: those of an authenticator app (TOTP, RFC 6238), and recovery codes. Pure."""

from __future__ import annotations

import base64
import hashlib
import hmac
import re
import textwrap
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from cryptography.hazmat.primitives.hashes import SHA1
from cryptography.hazmat.primitives.twofactor.totp import TOTP

from proxy.identity.console_profiles import ConsoleProfile

SECRET: Final = re.compile(r"[A-Z2-7]{32}")
STEP_S: Final = 30
RECOVERY_CODE_COUNT: Final = 8
WRONG_CODES_MAX: Final = 50
"""In a row; then the app's codes no longer count. A rate limit alone would let a patient guesser in within months."""


def totp(secret: str) -> TOTP:
    """Return the generator of one-time codes, with the parameters that every app supports."""
    return TOTP(base64.b32decode(secret), 6, SHA1(), STEP_S)


def new_secret(random_bytes: Callable[[int], bytes]) -> str:
    """160 bits, in base32."""
    return base64.b32encode(random_bytes(20)).decode()


def new_recovery_codes(random_bytes: Callable[[int], bytes]) -> list[str]:
    """80 bits each, so a fast digest is enough to store them."""
    codes = (base64.b32encode(random_bytes(10)).decode().lower() for _ in range(RECOVERY_CODE_COUNT))
    return ["-".join(textwrap.wrap(code, 4)) for code in codes]


def digest_of(code: str) -> str:
    """A recovery code as it is stored."""
    return hashlib.sha256(_plain(code)).hexdigest()


def spend(profile: ConsoleProfile, code: str, now_s: float) -> ConsoleProfile | None:
    """The profile with this code used up; None if it is wrong or used. The app's clock may be one step off."""
    digest = digest_of(code)
    if digest in profile.recovery_codes:
        return replace(profile, recovery_codes=[other for other in profile.recovery_codes if other != digest])
    if profile.totp_secret and profile.wrong_codes < WRONG_CODES_MAX:
        current = int(now_s // STEP_S)
        for step in range(max(current - 1, profile.totp_step + 1), current + 2):
            if hmac.compare_digest(totp(profile.totp_secret).generate(step * STEP_S), _plain(code)):
                return replace(profile, totp_step=step)
    return None


def _plain(code: str) -> bytes:
    return "".join(code.replace("-", "").lower().split()).encode()
