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
    """What may be kept. RequestError for a key that would be ignored."""
    for key, value in info.items():
        if not any(key in each for each in KEYS.values()) and str(value) not in _AS_WE_DO.get(key, ()):
            raise RequestError(f"driver_info.{short(key)} is not supported; leave it out")
        if not isinstance(value, str | int) or len(str(value)) > _VALUE_CHARACTERS_MAX:
            raise RequestError(f"driver_info.{key} must be text of at most {_VALUE_CHARACTERS_MAX} characters")
    return {key: MASK if key in _PASSWORDS else value for key, value in info.items() if value != ""}


def without_stale_password(old: Mapping[str, Any], new: Mapping[str, Any]) -> dict[str, Any]:
    """A sealed password goes only to the address, and under the checks, that it was given for, or to the first address."""
    has_moved = any(f"{driver}_address" in old for driver in KEYS) and any(
        str(old.get(key)) != str(new.get(key)) for key in _DESTINATION
    )
    return {key: value for key, value in new.items() if not (has_moved and key in _PASSWORDS and value == MASK)}


def password_of(driver: str, info: Mapping[str, Any], sealed: str) -> str:
    """The password from now on; empty if there is none. RequestError."""
    given = {key: sealed if info[key] == MASK else str(info[key]) for key in _PASSWORDS if info.get(key, "") != ""}
    new = {password for key, password in given.items() if info[key] != MASK}
    password = given.get(f"{driver}_password") or min(new or given.values(), default="")
    if new - {password}:
        raise RequestError(f"a machine has one BMC password, so {' and '.join(_PASSWORDS)} must be the same")
    return password


def missing(driver: str, info: Mapping[str, Any]) -> str:
    """Why the driver has no login yet; empty if it has one or needs none."""
    needed = [f"{driver}_{word}" for word in ("address", "username", "password") if driver in KEYS]
    absent = [key for key in needed if key not in info]
    return f"driver_info lacks {', '.join(absent)}" if absent else ""


def login_of(driver: str, info: Mapping[str, Any], password: str) -> BmcLogin | None:
    """None while something is missing. RequestError."""
    if driver not in KEYS or missing(driver, info) or not password:
        return None
    own = {key.removeprefix(f"{driver}_"): str(value) for key, value in info.items() if key in KEYS[driver]}
    address, check = own["address"], own.get("verify_ca", "true")
    if driver == "ipmi":
        port = f":{own['port']}" if "port" in own else ""
        cipher = f"?cipher={own['cipher_suite']}" if "cipher_suite" in own else ""
        url = f"ipmi://{f'[{address}]' if ':' in address else address}{port}{cipher}"
    elif "://" in (host := address.removeprefix("https://")):
        raise RequestError("driver_info.redfish_address must begin with https://")
    else:
        url = f"redfish://{host.rstrip('/').removesuffix('/redfish/v1')}/{own.get('system_id', '').lstrip('/')}"
    verify = _VERIFY.get(check.lower()) or (check if check.startswith("pin:") else f"ca:{check}")
    return BmcLogin(BmcAddress.parse(url), own["username"], password, verify)


def with_bmc(info: Mapping[str, Any], bmc: BmcRecord | None) -> dict[str, Any]:
    """The kept keys, unless the BMC was set in another way since."""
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
