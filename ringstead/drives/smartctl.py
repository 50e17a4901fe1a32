"""What to ask smartctl, and what its JSON means, for SATA, SAS and NVMe. Pure.

Problem: SATA's attributes are no standard. A healthy Seagate reports millions of "read errors", several counters share one
raw value, and the number of a wear indicator means something else on the next model.

Idea: take the drive's own verdict, the standard logs, and a short list of attributes. An attribute counts only if both its
number and its name in smartctl's drive database are known here.

Invariants: a figure that is missing or implausible is None, never 0. No output raises an exception.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final

from ringstead.drives.kernel import BlockDevice
from ringstead_common.control_characters import replace_unprintable

COUNT_MAX: Final = 1 << 16
"""A larger raw value is several counters in one. The first of them is at most this large."""
TEXT_CHARS_MAX: Final = 200

_REALLOCATED: Final = 5, "Reallocated_Sector_Ct|Retired_Block_Count|Reallocate_NAND_Blk_Cnt|Reallocated_Block_Count"
_UNCORRECTABLE: Final = 187, "Reported_Uncorrect|Uncorrectable_Error_Cnt|Uncorrectable_ECC_Ct|Reported_Uncorr_Errors"
_PENDING: Final = 197, "Current_Pending_Sector|Pending_Sector_Count"
_LIFE_LEFT: Final = (
    (202, "Percent_Lifetime_Remain|Percent_Lifetime_Used|Perc_Rated_Life_Used"),
    (231, "SSD_Life_Left|Percent_Lifetime_Remain"),
    (233, "Media_Wearout_Indicator"),
    (177, "Wear_Leveling_Count"),
)
"""Their normalized value falls from 100 as the flash wears."""
_TEMPERATURES: Final = (190, 194)
_NVME_TEMPERATURE: Final = 0x02
_NVME_WARNINGS: Final = {
    0x01: "its spare blocks are running out",
    0x04: "its reliability is degraded",
    0x08: "it has become read-only",
    0x10: "its protection against power loss has failed",
    0x20: "its persistent memory is unreliable",
}
"""The other bits of the Critical Warning in NVMe's health log."""
_SCSI_TEMPERATURE: Final = 0x0B, 0x01
"""The additional sense code of "specified temperature exceeded"."""
_HDD_CELSIUS_MAX: Final = 60
_SSD_CELSIUS_MAX: Final = 70
"""The usual limits of data sheets, for drives that state none."""
_VIRTUAL: Final = re.compile(r"QEMU|VBOX|VMware|Virtual|Elastic Block Store|PersistentDisk", re.IGNORECASE)
_RAID: Final = re.compile(r"-d (megaraid|cciss|3ware|aacraid)")


class Outcome(StrEnum):
    READ = "read"
    ASLEEP = "asleep"
    UNSUPPORTED = "unsupported"
    """The drive has no SMART that can be reached. Nothing is broken."""
    FAILED = "failed"


@dataclass(frozen=True)
class Values:
    """What a drive says of itself."""

    failure: str = ""
    """Why it expects to fail; empty if it does not."""
    wear_percent: int | None = None
    """How much of its rated endurance is used. It can exceed 100."""
    reallocated_sectors: int | None = None
    pending_sectors: int | None = None
    """Sectors that it can't read now."""
    uncorrectable_errors: int | None = None
    temperature_celsius: int | None = None
    is_hot: bool = False
    power_on_hours: int | None = None


@dataclass(frozen=True)
class Answer:
    """The result of one attempt to read a drive."""

    outcome: Outcome
    reason: str = ""
    """Why there are no values."""
    model: str = ""
    serial: str = ""
    values: Values | None = None


def answer_without_asking(drive: BlockDevice) -> Answer | None:
    """Answer for a drive that smartctl can't read or would wake. None for all others."""
    if drive.name.startswith(("vd", "xvd")):
        return Answer(Outcome.UNSUPPORTED, "it is a virtual disk")
    if not drive.name.startswith(("sd", "nvme")):
        return Answer(Outcome.UNSUPPORTED, "it is no SATA, SAS or NVMe drive")
    if drive.is_suspended and drive.rotates:
        return Answer(Outcome.ASLEEP)
    return None


def arguments(drive: BlockDevice) -> list[str]:
    """Build smartctl's arguments. They only read, and start no self-test."""
    words = ["--json=c", "--info", "--health", "--attributes", "--log=selftest"]
    if drive.name.startswith("sd"):
        words += ["--log=error", "--log=ssd"]
    if drive.rotates:
        # With a second exit code, smartctl also gives up if it can't learn whether the disk sleeps.
        words.append("--nocheck=standby,3,5" if drive.is_usb else "--nocheck=standby,3")
    return [*words, f"/dev/{drive.name}"]


def parse(output: bytes, drive: BlockDevice) -> Answer:
    """Interpret smartctl's output. Its exit code is ignored: it is not 0 for many a healthy drive."""
    try:
        said = json.loads(output.decode(errors="replace"))
    except (ValueError, RecursionError):
        said = None
    if not isinstance(_at(said, "smartctl"), dict):
        return Answer(Outcome.FAILED, "smartctl printed no JSON; it must be version 7.3 or later")
    model = _text(said, "model_name") or _text(said, "scsi_model_name")
    serial = _text(said, "serial_number")
    if _VIRTUAL.search(model):  # emulators make values up
        return Answer(Outcome.UNSUPPORTED, "it is a virtual disk", model, serial)
    if values := _values(said, model, drive):
        return Answer(Outcome.READ, "", model, serial, values)
    return Answer(*_why_no_values(said, drive), model, serial)


def _why_no_values(said: Any, drive: BlockDevice) -> tuple[Outcome, str]:
    messages = "; ".join(_text(one, "string") for one in _list(said, "smartctl", "messages"))
    if "Device is in SLEEP mode" in messages:  # smartctl's words for any error of CHECK POWER MODE
        if drive.is_usb:
            return Outcome.UNSUPPORTED, "its USB bridge does not say whether it sleeps"
        return Outcome.FAILED, "it does not answer, or is in its deepest sleep"
    if "Device is in " in messages:
        return Outcome.ASLEEP, ""
    if _RAID.search(messages):
        return Outcome.UNSUPPORTED, "it is a volume of a RAID controller, which hides its drives"
    if drive.is_usb and _at(said, "smartctl", "exit_status") == 5:
        return Outcome.UNSUPPORTED, "its USB bridge does not say whether it sleeps"
    if _at(said, "smart_support", "enabled") is False and _at(said, "device", "protocol") == "ATA":
        return Outcome.FAILED, f"SMART is off; `smartctl --smart=on /dev/{drive.name}` turns it on"
    if drive.is_usb and "open device" not in messages:
        return Outcome.UNSUPPORTED, "its USB bridge passes no SMART on"
    if _at(said, "device", "protocol") == "SCSI" and _text(said, "scsi_vendor"):
        return Outcome.UNSUPPORTED, "it reports no values, like the volumes of RAID controllers and SANs"
    if _at(said, "smart_support", "available") is False:
        return Outcome.UNSUPPORTED, "it has no SMART"
    return Outcome.FAILED, messages[:TEXT_CHARS_MAX] or "smartctl got no values"


def _values(said: Any, model: str, drive: BlockDevice) -> Values | None:
    protocol = _at(said, "device", "protocol")
    if protocol == "NVMe":
        return _nvme_values(said)
    if protocol == "ATA":
        return _ata_values(said, model, drive)
    return _scsi_values(said, drive)


def _nvme_values(said: Any) -> Values | None:
    """Read the values of an NVMe drive from smartctl's answer.

    Its count of error log entries is left out: that grows with every command that the drive does not know.
    """
    log = _at(said, "nvme_smart_health_information_log")
    if (warnings := _number(log, "critical_warning")) is None:
        return None
    failures = [text for bit, text in _NVME_WARNINGS.items() if warnings & bit]
    tests = [_number(one, "self_test_result", "value") for one in _list(said, "nvme_self_test_log", "table")]
    if next((result for result in tests if result in (0, 5, 6, 7)), 0):  # the others were aborted
        failures.append("its last self-test failed")
    return Values(
        failure=", ".join(failures),
        wear_percent=_number(log, "percentage_used"),
        uncorrectable_errors=_number(log, "media_errors", below=1 << 32),
        temperature_celsius=_temperature(said),
        is_hot=bool(warnings & _NVME_TEMPERATURE),
        power_on_hours=_number(said, "power_on_time", "hours"),
    )


def _ata_values(said: Any, model: str, drive: BlockDevice) -> Values | None:
    attributes = {_number(one, "id"): one for one in _list(said, "ata_smart_attributes", "table")}
    passed = _at(said, "smart_status", "passed")
    if not attributes and passed is not False:
        return None
    failures = [
        f"{_text(one, 'name')} is at its maker's limit"
        for number, one in attributes.items()
        if _at(one, "when_failed") == "now" and _at(one, "flags", "prefailure") and number not in _TEMPERATURES
    ]
    if passed is False and not failures:
        failures.append("its own health check fails")
    tests = [_at(one, "status", "passed") for one in _list(said, "ata_smart_self_test_log", "standard", "table")]
    if next((result for result in tests if result is not None), True) is False:
        failures.append("its last self-test failed")
    temperature = _temperature(said)
    return Values(
        failure=", ".join(failures),
        wear_percent=_ata_wear(said, attributes, model),
        reallocated_sectors=_raw_count(_attribute(attributes, *_REALLOCATED)),
        pending_sectors=_raw_count(_attribute(attributes, *_PENDING)),
        uncorrectable_errors=_raw_count(_attribute(attributes, *_UNCORRECTABLE)),
        temperature_celsius=temperature,
        is_hot=(temperature or 0) >= _usual_celsius_max(drive),
        power_on_hours=_number(said, "power_on_time", "hours"),
    )


def _ata_wear(said: Any, attributes: Mapping[int | None, Any], model: str) -> int | None:
    """Prefer the standard's figure. smartctl's `endurance_used` is not used, because it guesses for unknown models too."""
    for page in _list(said, "ata_device_statistics", "pages"):
        for entry in _list(page, "table"):
            if _at(entry, "name") == "Percentage Used Endurance Indicator" and _number(entry, "value") is not None:
                return _number(entry, "value")
    is_known = _at(said, "in_smartctl_database") is True or model.lower().startswith("samsung")
    for number, names in _LIFE_LEFT if is_known else ():
        attribute = _attribute(attributes, number, names)
        if left := _number(attribute, "value", below=101):
            if _at(attribute, "name") == "SSD_Life_Left":  # some firmware has the rest in the raw value instead
                left = max(left, _number(attribute, "raw", "value", below=101) or 0)
            return 100 - left
    return None


def _scsi_values(said: Any, drive: BlockDevice) -> Values | None:
    """A RAID controller answers "passed" and 0 degrees for any volume. That alone is no reading."""
    exception = _at(said, "smart_status", "scsi")
    warns_of_heat = (_at(exception, "asc"), _at(exception, "ascq")) == _SCSI_TEMPERATURE
    failures = []
    if _at(said, "smart_status", "passed") is False and not warns_of_heat:
        failures.append(_text(exception, "ie_string").lower() or "its own health check fails")
    if _number(said, "scsi_self_test_0", "result", "value") in (4, 5, 6, 7):
        failures.append("its last self-test failed")
    log = _at(said, "scsi_error_counter_log")
    counts = [_number(log, kind, "total_uncorrected_errors") for kind in ("read", "write", "verify")]
    known_counts = [count for count in counts if count is not None]
    temperature = _temperature(said)
    celsius_max = _number(said, "temperature", "drive_trip") or _usual_celsius_max(drive)
    values = Values(
        failure=", ".join(failures),
        wear_percent=_number(said, "scsi_percentage_used_endurance_indicator"),
        reallocated_sectors=_number(said, "scsi_grown_defect_list"),
        pending_sectors=_number(said, "scsi_pending_defects", "count"),
        uncorrectable_errors=sum(known_counts) if known_counts else None,
        temperature_celsius=temperature,
        is_hot=warns_of_heat or (temperature or 0) >= celsius_max,
        power_on_hours=_number(said, "power_on_time", "hours"),
    )
    return None if values == Values() else values


def _usual_celsius_max(drive: BlockDevice) -> int:
    return _HDD_CELSIUS_MAX if drive.rotates else _SSD_CELSIUS_MAX


def _temperature(said: Any) -> int | None:
    """Drives without a sensor report 0, 128 or 255."""
    return _number(said, "temperature", "current", below=128) or None


def _attribute(attributes: Mapping[int | None, Any], number: int, names: str) -> Any:
    attribute = attributes.get(number)
    return attribute if _text(attribute, "name") in names.split("|") else None


def _raw_count(attribute: Any) -> int | None:
    """Take the first number of the text, as in `8 (2 0)`. smartctl has split it from the vendor's other counters."""
    found = re.match(r"[0-9]+\b", _text(attribute, "raw", "string"))
    return int(found[0]) if found and int(found[0]) < COUNT_MAX else None


def _at(value: Any, *keys: str) -> Any:
    for key in keys:
        value = value.get(key) if isinstance(value, dict) else None
    return value


def _list(value: Any, *keys: str) -> list[Any]:
    found = _at(value, *keys)
    return found if isinstance(found, list) else []


def _number(value: Any, *keys: str, below: int = 1 << 53) -> int | None:
    found = _at(value, *keys)
    return found if type(found) is int and 0 <= found < below else None


def _text(value: Any, *keys: str) -> str:
    """Keep only printable characters, because firmware chooses these texts."""
    found = _at(value, *keys)
    text = found[:TEXT_CHARS_MAX] if isinstance(found, str) else ""
    return replace_unprintable(text, " ").strip()
