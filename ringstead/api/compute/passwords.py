"""`adminPass` in requests and answers.

Nova makes up a password where a request has none, unless `enable_instance_password` is off. Here it is off by default: a
password that nobody asked for would be set in every guest. Strict clients reject the field where they do not expect it, so
with the setting off no answer has it, as in Nova.
"""

from __future__ import annotations

import secrets
from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.fields import Fields

_CLASSES: Final = ("23456789", "ABCDEFGHJKLMNPQRSTUVWXYZ", "abcdefghijkmnopqrstuvwxyz")
"""Without characters that look alike. Windows wants some of each class."""
_LENGTH: Final = 16


def wanted_password(call: Call, body: Fields) -> str:
    """Return the request's password, or else a new one; empty if the settings turn passwords off."""
    password = body.text("adminPass", "")
    if password or not call.backend.config.enable_instance_password:
        return password
    while not all({*password} & {*each} for each in _CLASSES):
        password = "".join(secrets.choice("".join(_CLASSES)) for _ in range(_LENGTH))
    return password


def password_field(call: Call, password: str) -> Json:
    return {"adminPass": password} if call.backend.config.enable_instance_password else {}
