"""Drivers, and the interfaces that each has. An interface is a name for what the driver does anyway, except for `boot`."""

from __future__ import annotations

from typing import Final

from ringstead.api.baremetal.forms import links
from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.routes import Routes, Rule
from ringstead_common.messages import short
from scheduler.records.infrastructure.machines import DRIVERS, FAKE_DRIVER, MANUAL_DRIVER
from scheduler.service.machine.driver_info import KEYS

routes = Routes("/v1/drivers")

CONDUCTOR: Final = "ringstead"
VIRTUAL_MEDIA: Final = "redfish-virtual-media"
INTERFACES: Final = dict.fromkeys(("boot", "console", "deploy", "inspect", "management", "power", "raid", "vendor"), 31)
INTERFACES.update(network=20, storage=33, rescue=38, bios=40)
"""With the microversion from which nodes have each."""
_SHARED: Final = {
    **{kind: (f"no-{kind}",) for kind in ("bios", "console", "raid", "rescue", "vendor")},
    "boot": ("ipxe", "pxe"),
    "deploy": ("direct",),
    "inspect": ("agent",),
    "network": ("flat", "noop"),
    "storage": ("noop",),
}
_OWN: Final[dict[str, dict[str, tuple[str, ...]]]] = {
    "redfish": {"boot": ("ipxe", "pxe", VIRTUAL_MEDIA), "management": ("redfish",), "power": ("redfish",)},
    "ipmi": {"management": ("ipmitool",), "power": ("ipmitool",)},
    MANUAL_DRIVER: {"management": ("noop",), "power": ("fake",)},
    FAKE_DRIVER: {kind: ("fake", *_SHARED.get(kind, ())) for kind in INTERFACES if kind not in ("network", "storage")},
}


def interfaces_of(driver: str) -> dict[str, tuple[str, ...]]:
    """Return the names of a driver's interfaces by kind, the default first. Empty for an unknown driver."""
    if driver not in _OWN:
        return {}
    return _SHARED | _OWN[driver]


def _view(call: Call, driver: str, *, is_detailed: bool) -> Json:
    """Describe a driver as the request's microversion does. `is_detailed` adds its interfaces."""
    minor = call.version[1]
    view: Json = {"name": driver, "hosts": [CONDUCTOR], "links": links(call, f"drivers/{driver}")}
    if minor >= 14:
        view["properties"] = links(call, f"drivers/{driver}/properties")
    if minor >= 30:
        view["type"] = "dynamic"
        for kind, names in interfaces_of(driver).items():
            is_in_version = INTERFACES[kind] <= max(minor, 31)  # drivers had these one microversion before nodes
            if is_detailed and is_in_version:
                view |= {f"default_{kind}_interface": names[0], f"enabled_{kind}_interfaces": names}
    return view


def _named(call: Call) -> str:
    """Return the driver that the request's path names. Raises ApiError if there is none of that name."""
    driver = call.path("driver")
    if driver not in DRIVERS:
        raise ApiError(404, f"driver {short(driver)!r} is not one of {', '.join(DRIVERS)}")
    return driver


@routes.get("", Rule.ADMIN)
@routes.get("/", Rule.ADMIN)
async def list_drivers(call: Call) -> Json:
    query = call.query.only("type", "detail")
    kind = query.choice("type", ("classic", "dynamic"), "dynamic")
    found = DRIVERS if kind == "dynamic" else ()
    return {"drivers": [_view(call, each, is_detailed=query.flag("detail", False)) for each in found]}


@routes.get("/{driver}", Rule.ADMIN)
async def show_driver(call: Call) -> Json:
    call.query.only()
    return _view(call, _named(call), is_detailed=True)


@routes.get("/{driver}/properties", Rule.ADMIN)
async def show_properties(call: Call) -> Json:
    """List the keys of `driver_info` that a driver takes, with their descriptions.

    `fake-hardware` keeps the keys of all others, for a later change of driver.
    """
    driver = _named(call)
    properties: Json = {}
    for name, keys in KEYS.items():
        if driver in (name, FAKE_DRIVER):
            properties |= keys
    return properties
