"""Between Ironic's `driver_info` and a machine's BMC. Pure.

Clients give the address, the user and the password in any order, for both protocols, and switch the driver later. So the
keys are kept as they were given, and the BMC follows from those of the present driver once they are complete.

Invariant: what is kept or shown has MASK in place of a password. A machine has one password, which is sealed.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from ringstead_common.messages import short
from scheduler.bmc.login import BmcAddress, BmcLogin
from scheduler.errors import RequestError
from scheduler.records.infrastructure.bmcs import BmcRecord

MASK: Final = "******"
KEYS: Final = {
    "redfish": {
        "redfish_address": "The BMC, as https://HOST[:PORT]. Required.",
        "redfish_system_id": "The machine's path, such as /redfish/v1/Systems/1. Required if the BMC has several.",
        "redfish_username": "Required.",
        "redfish_password": "Required.",
        "redfish_verify_ca": "True, False, a CA's file on the controller's node, or pin:SHA256. True by default.",
    },
    "ipmi": {
        "ipmi_address": "The BMC's host name or IP address. Required.",
        "ipmi_port": "623 by default.",
        "ipmi_username": "Required.",
        "ipmi_password": "Required.",
        "ipmi_cipher_suite": "From 1 to 17. Optional.",
    },
}
"""By driver, with their descriptions."""
_AS_WE_DO: Final = {"redfish_auth_type": ("auto", "basic"), "ipmi_protocol_version": ("2.0",), "ipmi_bridging": ("no",)}
_PASSWORDS: Final = tuple(f"{driver}_password" for driver in KEYS)
_DESTINATION: Final = ("redfish_address", "redfish_verify_ca", "ipmi_address", "ipmi_port", "ipmi_cipher_suite")
_VERIFY: Final = {"true": "system", "false": "off"}
_VALUE_CHARACTERS_MAX: Final = 240


def masked(info: Mapping[str, Any]) -> dict[str, Any]:
    """Return `driver_info` as it may be stored: with MASK for passwords, and without empty values.

    Raises RequestError for a key that would be ignored, and for a value that is no short text.
    """
    for key, value in info.items():
        is_known = any(key in keys for keys in KEYS.values())
        changes_nothing = str(value) in _AS_WE_DO.get(key, ())
        if not is_known and not changes_nothing:
            raise RequestError(f"driver_info.{short(key)} is not supported; leave it out")
        if not isinstance(value, str | int) or len(str(value)) > _VALUE_CHARACTERS_MAX:
            raise RequestError(f"driver_info.{key} must be text of at most {_VALUE_CHARACTERS_MAX} characters")
    return {key: MASK if key in _PASSWORDS else value for key, value in info.items() if value != ""}


def without_stale_password(old: Mapping[str, Any], new: Mapping[str, Any]) -> dict[str, Any]:
    """Return `new`, but without its masked passwords if the BMC's address or checks differ from those of `old`.

    A sealed password goes only to the address, and under the checks, that it was given for, or to the first address.
    """
    had_address = any(f"{driver}_address" in old for driver in KEYS)
    has_moved = any(str(old.get(key)) != str(new.get(key)) for key in _DESTINATION)
    if not (had_address and has_moved):
        return dict(new)
    return {key: value for key, value in new.items() if not (key in _PASSWORDS and value == MASK)}


def password_of(driver: str, info: Mapping[str, Any], sealed: str) -> str:
    """Return the BMC's password from now on; empty if there is none. MASK in `info` stands for `sealed`, the stored one.

    Raises RequestError if `info` has a new password that differs from the driver's.
    """
    given = {}
    new = set()
    for key in _PASSWORDS:
        value = info.get(key, "")
        if value == MASK:
            given[key] = sealed
        elif value != "":
            given[key] = str(value)
            new.add(str(value))
    password = given.get(f"{driver}_password") or min(new or given.values(), default="")
    if new - {password}:
        raise RequestError(f"a machine has one BMC password, so {' and '.join(_PASSWORDS)} must be the same")
    return password


def missing(driver: str, info: Mapping[str, Any]) -> str:
    """Say which keys the driver still lacks for a login; empty if it has them all or needs none."""
    needed = [f"{driver}_{word}" for word in ("address", "username", "password") if driver in KEYS]
    absent = [key for key in needed if key not in info]
    return f"driver_info lacks {', '.join(absent)}" if absent else ""


def login_of(driver: str, info: Mapping[str, Any], password: str) -> BmcLogin | None:
    """Make a BMC's login from the driver's keys in `driver_info`. None while something is missing. Raises RequestError."""
    if driver not in KEYS or missing(driver, info) or not password:
        return None
    own = {key.removeprefix(f"{driver}_"): str(value) for key, value in info.items() if key in KEYS[driver]}
    url = _ipmi_url(own) if driver == "ipmi" else _redfish_url(own)
    verify = _verify_of(own.get("verify_ca", "true"))
    return BmcLogin(BmcAddress.parse(url), own["username"], password, verify)


def _ipmi_url(keys: Mapping[str, str]) -> str:
    """Make a BMC's URL from the `ipmi_` keys of `driver_info`, which are given without that prefix."""
    address = keys["address"]
    host = f"[{address}]" if ":" in address else address
    port = f":{keys['port']}" if "port" in keys else ""
    cipher = f"?cipher={keys['cipher_suite']}" if "cipher_suite" in keys else ""
    return f"ipmi://{host}{port}{cipher}"


def _redfish_url(keys: Mapping[str, str]) -> str:
    """Make a BMC's URL from the `redfish_` keys of `driver_info`, which are given without that prefix."""
    host = keys["address"].removeprefix("https://")
    if "://" in host:
        raise RequestError("driver_info.redfish_address must begin with https://")
    host = host.rstrip("/").removesuffix("/redfish/v1")
    system = keys.get("system_id", "").lstrip("/")
    return f"redfish://{host}/{system}"


def _verify_of(verify_ca: str) -> str:
    """Translate Ironic's `redfish_verify_ca` into `BmcLogin.verify`."""
    if verify_ca.lower() in _VERIFY:
        return _VERIFY[verify_ca.lower()]
    return verify_ca if verify_ca.startswith("pin:") else f"ca:{verify_ca}"


def with_bmc(info: Mapping[str, Any], bmc: BmcRecord | None) -> dict[str, Any]:
    """Return the `driver_info` to show: the stored keys, or those of the machine's BMC if it was set otherwise since."""
    if bmc is None:
        return dict(info)
    address = BmcAddress.parse(bmc.url)
    driver = address.protocol
    kept = login_of(driver, info, MASK)
    if kept and (kept.address, kept.user, kept.verify) == (address, bmc.user, bmc.verify):
        return dict(info)
    own: dict[str, Any] = {"username": bmc.user, "password": MASK}
    if driver == "ipmi":
        own |= {"address": address.host, "port": address.port, "cipher_suite": address.cipher}
    else:
        check = {"system": True, "off": False}.get(bmc.verify, bmc.verify.removeprefix("ca:"))
        url = "https" + str(replace(address, system="")).removeprefix(driver)
        own |= {"address": url, "system_id": address.system, "verify_ca": check}
    others = {key: value for key, value in info.items() if key not in KEYS[driver]}
    return others | {f"{driver}_{key}": value for key, value in own.items() if value != ""}
