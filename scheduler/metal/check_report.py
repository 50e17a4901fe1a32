"""The steps of `machine check`, and the verdict that follows from their results. Pure, and quick to import.

Invariant: a check passes only if each step has passed or does not apply. A step that was never reached is no pass.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from enum import Enum
from typing import Final

from scheduler.records.infrastructure.machines import Check, CheckResult, CheckStep

KIND: Final = "machine-check"
NETWORK, MEDIA = "network", "media"
"""The ways in which a BMC starts the installer."""
ABORTED: Final = "its check was aborted"


class Step(Enum):
    """The steps of a check, in the order of the report. Scripts read these names in `--json`."""

    LOGIN = "BMC login"
    DISK_DEVICE = "boot device disk"
    NETWORK_DEVICE = "boot device pxe"
    POWER_ON = "power on"
    NETWORK_CALL = "installer by network"
    INSERT = "insert media"
    MEDIA_DEVICE = "boot device cdrom"
    MEDIA_CALL = "installer by media"
    POWER_OFF = "power off"
    RESTORE_DEVICE = "restore boot device"
    EJECT = "eject media"
    RESTORE_POWER = "restore power"


_STEPS_OF_WAY: Final = {
    NETWORK: (Step.NETWORK_DEVICE, Step.NETWORK_CALL),
    MEDIA: (Step.INSERT, Step.MEDIA_DEVICE, Step.MEDIA_CALL, Step.EJECT),
}


def skipped_ways(protocol: str, boot_from: str, wanted: str, *, has_netboot: bool) -> dict[str, str]:
    """Return the ways that a check leaves out, each with the reason.

    `boot_from` is the machine's setting. `wanted` is the only way to try, or empty for all.
    """
    skipped = {}
    if wanted == MEDIA or (boot_from == MEDIA and not wanted):
        skipped[NETWORK] = "--boot-from is media"
    elif not has_netboot:
        skipped[NETWORK] = "network boot is off"
    if wanted == NETWORK:
        skipped[MEDIA] = "--boot-from is network"
    elif protocol == "ipmi":
        skipped[MEDIA] = "IPMI has no virtual media"
    return skipped


def new_check(skipped: Mapping[str, str], now_s: float) -> Check:
    """Make the report of a check that has yet to begin. `skipped` is from `skipped_ways`."""
    untried = tuple(CheckStep(step.value, CheckResult.NOT_TRIED) for step in Step)
    check = Check(started_s=now_s, steps=untried)
    for way, reason in skipped.items():
        for step in _STEPS_OF_WAY[way]:
            check = with_result(check, step, CheckResult.SKIPPED, reason)
    return check


def with_result(check: Check, step: Step, result: CheckResult, detail: str) -> Check:
    """Return the check with a step's result entered. The power is switched several times, and its first failure stays."""
    steps = []
    for each in check.steps:
        if each.name == step.value and not _has_failed(each):
            steps.append(CheckStep(each.name, result, detail))
        else:
            steps.append(each)
    return replace(check, steps=tuple(steps))


def _has_failed(step: CheckStep) -> bool:
    return step.result is CheckResult.FAILED


def failures(check: Check) -> tuple[str, ...]:
    """Return a line for each step that has failed."""
    return tuple(f"{each.name} failed: {each.detail}" for each in check.steps if _has_failed(each))


def fault_of(check: Check, interruption: str) -> str:
    """Say why an ended check has not passed; empty if it has. `interruption` is its task's last error."""
    failed = [each for each in check.steps if _has_failed(each)]
    if failed:
        names = ", ".join(f"`{each.name}`" for each in failed[1:])
        also = f" (it also failed at {names})" if names else ""
        return f"its check failed at `{failed[0].name}`: {failed[0].detail}{also}"
    if all(each.result is not CheckResult.NOT_TRIED for each in check.steps):
        return ""
    return ABORTED if check.is_stopping else f"its check did not finish: {interruption}"
