"""The makers whose BMCs accept a standard request and then do something else. Pure.

A habit that shows as a refusal needs no name here: the clients try another form of the request. A name is needed only where
the BMC says yes and the machine boots the wrong thing. docs/reference/bmcs.md lists the habits.
"""

from __future__ import annotations

import re
from enum import Enum
from typing import Final


class Vendor(Enum):
    AMI = "AMI"
    DELL = "Dell"
    LENOVO = "Lenovo"
    SUPERMICRO = "Supermicro"
    OTHER = "other"


_NAMES: Final = {
    Vendor.AMI: r"\bami\b|american megatrends|asrock",
    Vendor.DELL: r"\bdell\b",
    Vendor.LENOVO: r"\blenovo\b",
    Vendor.SUPERMICRO: r"\bsuper ?micro\b",
}
_ENTERPRISE_NUMBERS: Final = {674: Vendor.DELL, 10876: Vendor.SUPERMICRO, 19046: Vendor.LENOVO}


def vendor_by_name(manufacturer: object) -> Vendor:
    """Recognize the `Manufacturer` of a Redfish system."""
    name = str(manufacturer).lower()
    for vendor, pattern in _NAMES.items():
        if re.search(pattern, name):
            return vendor
    return Vendor.OTHER


def vendor_by_number(enterprise_number: int) -> Vendor:
    """Recognize the IANA number in the answer to IPMI's Get Device ID."""
    return _ENTERPRISE_NUMBERS.get(enterprise_number, Vendor.OTHER)
