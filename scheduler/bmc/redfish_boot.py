"""A Redfish system's boot override.

Problem: no one request suits all BMCs. Some demand the firmware's mode and others refuse it; some refuse a lasting override;
some take the override only at a second resource; and some say yes and do not apply it.

Idea: send the forms of the request in the order that suits the vendor, until the BMC shows what was asked for. That can't
find the virtual CD drives of Dell and Supermicro, which accept `Cd` and boot something else. Those are known by name.

Invariant: an override counts as set only if the BMC shows no other target, and a mode that it had or was asked for.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from typing import Final
from xml.sax.saxutils import quoteattr

from ringstead_common.messages import short
from scheduler.bmc.login import BmcRefusal
from scheduler.bmc.redfish_service import Accepted, Page, RequestRefused, Service, allowed, comes_true, part
from scheduler.bmc.vendors import Vendor, vendor_by_name

TASK_S_MAX: Final = 20.0
IMPORT_S_MAX: Final = 180.0
"""Dell's import of a configuration is a job, also for two attributes."""
SHOWN_S_MAX: Final = 3.0
"""Some BMCs show a change a moment after they have accepted it."""
_TARGET: Final = "BootSourceOverrideTarget"
_ENABLED: Final = "BootSourceOverrideEnabled"
_MODE: Final = "BootSourceOverrideMode"
_TARGETS: Final = {"pxe": "Pxe", "disk": "Hdd", "cdrom": "Cd", "bios": "BiosSetup"}
_DEVICES: Final = {target: device for device, target in _TARGETS.items()} | {"UsbCd": "cdrom"}
_SUPERMICRO_WITH_CD: Final = ("ars-111gl-nhr",)
"""These models offer `UsbCd` like the others, but their virtual drive is `Cd`."""
_DELL_DEVICE: Final = "ServerBoot.1.FirstBootDevice"
_DELL_ONCE: Final = "ServerBoot.1.BootOnce"
_DELL_VIRTUAL_CD: Final = "VCD-DVD"


@dataclass(frozen=True, slots=True)
class _Resource:
    path: str
    page: Page

    @property
    def boot(self) -> Page:
        """Its `Boot` properties, which hold the override; empty if it has none."""
        return part(self.page, "Boot")


@dataclass(frozen=True, slots=True)
class _State:
    """A system, and the resource for its pending settings if it has one."""

    system: _Resource
    settings: _Resource | None

    @property
    def vendor(self) -> Vendor:
        return vendor_by_name(self.system.page.get("Manufacturer"))

    @property
    def boot(self) -> Page:
        """The `Boot` properties that hold for the next boot: the system's, overridden by pending settings."""
        pending = self.settings.boot if self.settings else {}
        return self.system.boot | {name: value for name, value in pending.items() if value is not None}


def target_for(device: str, system: Page, boot: Page) -> str:
    """Return this system's Redfish target for one of our boot devices, such as `Pxe` for `pxe`."""
    is_supermicro = vendor_by_name(system.get("Manufacturer")) is Vendor.SUPERMICRO
    if device == "cdrom" and is_supermicro and str(system.get("Model")).lower() not in _SUPERMICRO_WITH_CD:
        listed = boot.get(f"{_TARGET}@Redfish.AllowableValues")
        return "UsbCd" if isinstance(listed, list) and "UsbCd" in listed else "Cd"
    return _TARGETS[device]


def request_forms(vendor: Vendor, boot: Page, target: str, mode: str | None, *, is_persistent: bool) -> list[Page]:
    """List the values of `Boot` to try, the most promising first. `mode` is None if nobody knows it."""
    with_mode: Page = {_MODE: mode} if mode else {}
    if vendor is Vendor.DELL:  # it would make a job that changes the BIOS's settings
        modes: list[Page] = [{}]
    elif vendor in (Vendor.SUPERMICRO, Vendor.AMI) or boot.get(_MODE) not in (None, mode):
        modes = [with_mode, {}]
    else:
        modes = [{}, with_mode]
    durations = (allowed(boot, _ENABLED, "Continuous", "Once"), "Once") if is_persistent else ("Once",)
    forms: list[Page] = []
    for duration in durations:
        forms += [{_TARGET: target, _ENABLED: duration} | each for each in modes]
        if boot.get(_ENABLED) == duration:  # some refuse the value that they have
            forms.append({_TARGET: target} | modes[0])
    return [form for index, form in enumerate(forms) if form not in forms[:index]]  # each only once


def clearing_forms(vendor: Vendor, boot: Page) -> list[Page]:
    """List the values of `Boot` that may end an override. They name the mode first, so that no BMC resets it."""
    modes: list[Page] = [{}]
    if boot.get(_MODE) and vendor is not Vendor.DELL:
        modes.insert(0, {_MODE: boot[_MODE]})
    ends: list[Page] = [{_TARGET: "None", _ENABLED: "Disabled"}, {_ENABLED: "Disabled"}, {_TARGET: "None"}]
    return [end | mode for end in ends for mode in modes]


def difference(boot: Page, target: str, modes: tuple[object, ...]) -> str:
    """Say how `Boot` differs from an override for `target` in one of these modes. What it omits can't differ."""
    if boot.get(_TARGET) not in (None, target):
        return f"the target {short(str(boot[_TARGET]))!r}"
    if boot.get(_ENABLED) == "Disabled":
        return "the override as disabled"
    if any(modes) and boot.get(_MODE) not in (None, *modes):
        return f"the mode {short(str(boot[_MODE]))!r}"
    return ""


class BootOverride:
    """The boot override of the system at `path`. All methods raise BmcError."""

    def __init__(self, service: Service, path: str) -> None:
        self._service = service
        self._path = path

    async def read(self) -> tuple[str, bool]:
        """Return the override's device, or empty for none or an unknown one, and whether it is persistent."""
        state = await self._state()
        if state.vendor is Vendor.DELL and (found := await self._dell_attributes(state)):
            attributes = part(found.page, "Attributes")
            if attributes[_DELL_DEVICE] == _DELL_VIRTUAL_CD:
                return "cdrom", attributes.get(_DELL_ONCE) == "Disabled"
        device = _DEVICES.get(str(state.boot.get(_TARGET)), "")
        enabled = state.boot.get(_ENABLED)
        if not device or enabled not in ("Once", "Continuous"):
            return "", False
        return device, enabled == "Continuous"

    async def set(self, device: str, *, is_persistent: bool, is_uefi: bool | None) -> None:
        """Set the override to a device, trying forms of the request until the BMC shows it. See `Bmc.set_boot_device`."""
        state = await self._state()
        if state.vendor is Vendor.DELL:
            if device != "cdrom":
                await self._leave_dell_cd(state)
            elif await self._choose_dell_cd(state, is_persistent=is_persistent):
                return
        target = target_for(device, state.system.page, state.boot)
        mode = old_mode = state.boot.get(_MODE)
        if is_uefi is not None:
            mode = "UEFI" if is_uefi else "Legacy"
        refusals: list[RequestRefused] = []
        for form in request_forms(state.vendor, state.boot, target, mode, is_persistent=is_persistent):
            try:
                await self._apply(form, (mode, old_mode) if old_mode else ())
                return
            except RequestRefused as refusal:
                refusals.append(refusal)
        raise refusals[0]

    async def clear(self) -> None:
        """Remove the override, trying forms of the request until the BMC shows none."""

        async def is_cleared() -> bool:
            device, _ = await self.read()
            return not device

        state = await self._state()
        if state.vendor is Vendor.DELL:
            await self._leave_dell_cd(state)
        if await is_cleared():
            return
        refusals: list[RequestRefused] = []
        for form in clearing_forms(state.vendor, state.boot):
            try:
                await self._write(form)
            except RequestRefused as refusal:
                refusals.append(refusal)
                continue
            if await comes_true(is_cleared, SHOWN_S_MAX):
                return
        raise refusals[0] if refusals else RequestRefused(f"{self._service.address} keeps its boot override")

    async def _apply(self, form: Page, modes: tuple[object, ...]) -> None:
        """Write one form of the override, and read it back. Raises RequestRefused if the BMC does not show it.

        `modes` are the firmware's modes that the BMC may show afterwards; any, if there are none.
        """
        target = form[_TARGET]
        shown = ""

        async def is_shown() -> bool:
            nonlocal shown
            state = await self._state()
            shown = difference(state.boot, target, modes)
            return not shown or not difference(state.system.boot, target, modes)

        accepted = await self._write(form)
        if not await comes_true(is_shown, SHOWN_S_MAX):
            at = self._service.address
            raise RequestRefused(f"{at} has accepted the boot target {target}, but shows {shown}{accepted.remark}")

    async def _write(self, form: Page) -> Accepted:
        """Write each property to the resource for settings if that shows it, and otherwise to the system."""
        state = await self._state()  # for its ETags
        system = state.system
        settings = state.settings
        if settings is None:
            return await self._patch(system, form)
        pending = {name: value for name, value in form.items() if name in settings.boot}
        direct = {name: value for name, value in form.items() if name not in pending}
        accepted = Accepted()
        try:
            if direct:
                accepted = await self._patch(system, direct)
        except RequestRefused as refusal:
            if not refusal.mentions("PropertyNotWritable"):
                raise
            pending = form  # some show there only what is pending
        return await self._patch(settings, pending) if pending else accepted

    async def _patch(self, resource: _Resource, boot: Page) -> Accepted:
        """Send these `Boot` properties to a resource. Wait for the BMC's task, or until the resource shows them."""

        async def is_written() -> bool:  # a task for pending settings may end only with the next boot
            page = await self._service.get(resource.path)
            return boot.items() <= part(page, "Boot").items()

        return await self._service.patch(resource.path, resource.page, {"Boot": boot}, TASK_S_MAX, is_written)

    async def _state(self) -> _State:
        """Read the system afresh, and its resource for pending settings if it has one."""
        system = _Resource(self._path, await self._service.get(self._path))
        link = part(system.page, "@Redfish.Settings", "SettingsObject")
        settings = await self._optional(self._service.path(link)) if link else None
        return _State(system, settings)

    async def _optional(self, path: str) -> _Resource | None:
        """Read a resource that the standard request can do without. None if the BMC does not show it."""
        with suppress(BmcRefusal):
            return _Resource(path, await self._service.get(path))
        return None

    async def _choose_dell_cd(self, state: _State, *, is_persistent: bool) -> bool:
        """Make a Dell boot from its virtual drive, by Dell's own attributes; the standard `Cd` is its physical drive.

        Returns False if the BMC has no such way.
        """
        wanted = {_DELL_ONCE: "Disabled" if is_persistent else "Enabled", _DELL_DEVICE: _DELL_VIRTUAL_CD}
        if state.boot.get(_ENABLED) != "Disabled" and state.boot.get(_TARGET) not in (None, "None"):
            with suppress(RequestRefused):  # the standard override would compete with it
                await self._write({_TARGET: "None"})
        if attributes := await self._dell_attributes(state):
            await self._set_dell_attributes(attributes, wanted)
            return True
        for manager in self._managers(state):  # iDRAC 7 and 8 take attributes only as an imported configuration
            page = await self._service.get(manager)
            for name, action in part(page, "Actions", "Oem").items():
                if name.endswith(".ImportSystemConfiguration"):
                    await self._import_dell_attributes(part(action), manager.rpartition("/")[2], wanted)
                    return True
        return False

    async def _leave_dell_cd(self, state: _State) -> None:
        """Set a Dell's first boot device back to normal, if it is the virtual drive."""
        attributes = await self._dell_attributes(state)
        if attributes and part(attributes.page, "Attributes")[_DELL_DEVICE] == _DELL_VIRTUAL_CD:
            await self._set_dell_attributes(attributes, {_DELL_DEVICE: "Normal"})

    async def _dell_attributes(self, state: _State) -> _Resource | None:
        """Find the resource of a Dell's manager that has the attribute for the first boot device; None if there is none."""
        for manager in self._managers(state):
            manager_id = manager.rpartition("/")[2]
            for path in (f"{manager}/Oem/Dell/DellAttributes/{manager_id}", f"{manager}/Attributes"):
                found = await self._optional(path)
                if found and _DELL_DEVICE in part(found.page, "Attributes"):
                    return found
        return None

    async def _set_dell_attributes(self, attributes: _Resource, wanted: Page) -> None:
        """Write attributes of a Dell's manager, and read them back. Raises RequestRefused if it does not show them."""
        service = self._service

        async def is_shown() -> bool:
            page = await service.get(attributes.path)
            return wanted.items() <= part(page, "Attributes").items()

        accepted = await service.patch(attributes.path, attributes.page, {"Attributes": wanted}, TASK_S_MAX, is_shown)
        if not await comes_true(is_shown, SHOWN_S_MAX):
            raise RequestRefused(
                f"{service.address} has accepted {_DELL_DEVICE}, but does not show it{accepted.remark}"
            )

    async def _import_dell_attributes(self, action: Page, manager_id: str, wanted: Page) -> None:
        """Set a Dell's attributes by importing a configuration.

        They can't be read back, so only the end of the task confirms them.
        """
        names = {"#".join(name.rsplit(".", 1)): value for name, value in wanted.items()}
        elements = "".join(f'<Attribute Name="{name}">{value}</Attribute>' for name, value in names.items())
        component = f"<Component FQDD={quoteattr(manager_id)}>{elements}</Component>"
        body = {
            "ShareParameters": {"Target": "ALL"},
            "ImportBuffer": f"<SystemConfiguration>{component}</SystemConfiguration>",
        }
        accepted = await self._service.post(action, body, IMPORT_S_MAX)
        if not accepted.has_ended:
            at = self._service.address
            raise RequestRefused(f"{at} has not set {_DELL_DEVICE}{accepted.remark}; look at its job queue")

    def _managers(self, state: _State) -> list[str]:
        """Return the paths of the system's managers, which are its BMCs."""
        links = part(state.system.page, "Links").get("ManagedBy")
        return [path.rstrip("/") for path in self._service.paths(links)]
