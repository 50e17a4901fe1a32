"""The stages of `machine check`: each thing that an installation needs of a BMC is tried alone, and then undone.

Problem: an installation stops at its first failure, perhaps after it has written the disks. A machine that boots the wrong
device shows only as an installer that never calls.

Idea: each step is a stage, which enters its result into the machine's record. A failure skips only the steps that depend on
it. A machine that boots from the network asks the cluster what to load, and so tells which device its firmware has chosen.
A wrong guess costs nothing here, so the check also gives up on a sighting for which an installation would go on waiting.

Rejected: cancelling the task for an abort. Nobody would then eject the media. An abort sets a flag, and the task goes on to
its last stages.

Invariants:
- No installer gets an order, so no disk is written.
- What is to be restored is stored before anything is changed.
- Each stage claims the machine's mark, so a task from a restored database neither switches nor tidies.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import partial, wraps
from typing import Final

import trio
from sqlalchemy import Connection

from ringstead_common.trio_waiting import polls
from scheduler.bmc import power
from scheduler.bmc.login import BmcError, BmcLogin, BmcRefusal
from scheduler.metal import installers
from scheduler.metal.check_report import ABORTED, MEDIA, NETWORK, Step, fault_of, with_result
from scheduler.metal.installers import Fleet
from scheduler.metal.machines import change_check, is_uefi, read_check
from scheduler.metal.tasks import marks, sightings
from scheduler.metal.tasks.booting import find_installer
from scheduler.metal.tasks.sightings import Sighting
from scheduler.metal.tasks.stage import ATTEMPTS_MAX, POLL_S, MachineStage, action
from scheduler.records import store
from scheduler.records.infrastructure.machines import Check, CheckResult, InstallerRecord
from scheduler.tasks.machine import DONE, FAILED, Event, Go, Stage
from scheduler.tasks.task_data.machines import CheckData
from scheduler.tasks.task_kinds import Action
from scheduler.tasks.tools import Change, Outcome
from scheduler.transactions.operations import WrongStateForThis

TRIES_MAX: Final = 4
"""Of a step while the BMC is silent or busy: a few seconds, since the operator waits. Tidying up gets longer."""
FETCH_SHARE: Final = 0.3
"""Of a boot's time: so long after its firmware has chosen a device, a machine must have fetched something from it."""
LOOK_S: Final = 15.0
_UNCOUNTED: Final = 2**53
"""A count that no later one reaches, which makes a sighting's unknown. None would leave that of the first boot stored."""


class _StepFailed(Exception):
    """The machine's or its BMC's fault, which another try would not change."""


@dataclass(frozen=True)
class _Trial:
    """One stage of a check. `step` is where its result is entered."""

    stage: MachineStage
    step: Step
    data: CheckData
    login: BmcLogin

    @property
    def bmc(self) -> power.Bmc:
        return power.connect(self.login)

    def passed(self, detail: str = "", data: CheckData | None = None, *changes: Change) -> Outcome:
        """Return the outcome that enters this step as passed, and also stores `data` and `changes`."""
        entry = _result_change(self.stage, self.step, CheckResult.PASSED, detail)
        return Outcome(data=data or CheckData(), changes=[*changes, entry])

    async def read_check(self) -> Check:
        """Read the check's report afresh. It also tells of an abort."""
        return await self.stage.job.tools.database.look_up(partial(read_check, machine_id=self.stage.machine.id))


_Try = Callable[[_Trial], Awaitable[Outcome]]


def _result_change(stage: MachineStage, step: Step, result: CheckResult, detail: str) -> Change:
    """Return the change that enters a step's result into the machine's report."""
    enter = partial(with_result, step=step, result=result, detail=detail)
    return lambda connection: change_check(connection, stage.machine.id, enter)


def _tries(step: Step, way: str = "", *, tidies: bool = False) -> Callable[[_Try], Action]:
    """Return a decorator that turns the attempt of one step into a stage's action, and enters its failure in the report.

    The action's event is NEXT if the step fails or its `way` is left out, and IMPOSSIBLE after an abort. A step that
    `tidies` runs after an abort too, and gets more tries.
    """

    def decorate(attempt: _Try) -> Action:
        @wraps(attempt, assigned=("__name__", "__doc__"))
        async def perform(stage: MachineStage) -> Outcome:
            data = CheckData.of(stage.data)
            if way and way not in data.ways:
                return Outcome(Event.NEXT)
            if stage.login is None:
                raise WrongStateForThis("its BMC was removed")
            await marks.claim(stage.services, stage.machine.id, data)
            await stage.commit()
            trial = _Trial(stage, step, data, stage.login)
            if not tidies and (await trial.read_check()).is_stopping:
                return Outcome(Event.IMPOSSIBLE, ABORTED)
            try:
                return await attempt(trial)
            except (BmcError, _StepFailed) as error:
                tries_max = ATTEMPTS_MAX if tidies else TRIES_MAX
                has_tries = stage.job.task.attempt + 1 < tries_max
                is_final = isinstance(error, BmcRefusal | _StepFailed)
                if has_tries and not is_final:
                    raise
                failure = _result_change(stage, step, CheckResult.FAILED, str(error))
                return Outcome(Event.NEXT, changes=[failure])

        return action(perform)

    return decorate


def _override_text(device: str, *, is_persistent: bool) -> str:
    """Describe a boot override for the report."""
    if not device:
        return "no boot override"
    return f"boots from {device}" if is_persistent else f"boots from {device} the next time"


# ------------------------------------------------------------------------------------------------------------------- power


@_tries(Step.LOGIN)
async def read_bmc(trial: _Trial) -> Outcome:
    """Log in to the BMC, and store the power state and the boot override, so that they can be restored."""
    is_on = not await trial.bmc.is_off()
    if is_on and not (trial.data.may_restart or trial.data.had_installer):
        raise _StepFailed("it has been switched on since the command, and may be in use")
    device, is_persistent = await trial.bmc.boot_device()
    found = CheckData(
        was_on=is_on,
        had_installer=is_on and trial.data.had_installer,
        earlier_device=device,
        was_persistent=is_persistent,
    )
    state = "on" if is_on else "off"
    detail = f"it is {state}; {_override_text(device, is_persistent=is_persistent)}"
    return trial.passed(detail, found, trial.stage.change(power=state))


async def _switch_off(trial: _Trial) -> Outcome:
    """Cut the power, and note the installers that have called so far: the next new one is this machine's."""
    stage = trial.stage
    tools = stage.job.tools
    was_off = await trial.bmc.is_off()
    await stage.commit(stage.change(approved_key=""))
    await power.power_off(trial.login)
    known = await tools.database.transact(lambda connection: store.all_of(connection, InstallerRecord))

    def forget_boot(connection: Connection) -> None:
        for installer in Fleet.read(connection, tools.now_s()).claimants.get(stage.machine.id, ()):
            installers.note_ended(connection, installer)
        change_check(connection, stage.machine.id, lambda check: replace(check, has_asked_network=False))

    data = CheckData(key="", earlier_calls={each.id: each.call_count for each in known}, has_taken_power=True)
    changes = [forget_boot, stage.change(power="off")]
    was_seen_on = bool(trial.data.key) if trial.data.has_taken_power else trial.data.was_on
    if was_off and not was_seen_on:  # so no power was cut, not even by a controller that has died in this stage
        return Outcome(data=data, changes=changes)
    return trial.passed("", data, *changes)


async def _switch_on(trial: _Trial) -> Outcome:
    """Switch the machine on through its BMC, and pass the step."""
    await power.power_on(trial.login)
    return trial.passed("", None, trial.stage.change(power="on"))


@_tries(Step.POWER_OFF)
async def take_power(trial: _Trial) -> Outcome:
    """Switch the machine off before the first boot. Whatever runs on it afterwards was started by the check."""
    return await _switch_off(trial)


@_tries(Step.POWER_ON)
async def boot_from_network(trial: _Trial) -> Outcome:
    """Switch the machine on, after its boot device was set to the network."""
    return await _switch_on(trial)


@_tries(Step.POWER_OFF, MEDIA)
async def stop_for_media(trial: _Trial) -> Outcome:
    """Switch the machine off before the boot from virtual media, and note that media may have to be ejected later."""
    outcome = await _switch_off(trial)
    return replace(outcome, data=replace(CheckData.of(outcome.data), may_have_media=True))


@_tries(Step.POWER_ON)
async def boot_from_media(trial: _Trial) -> Outcome:
    """Switch the machine on, after its boot device was set to the virtual CD."""
    return await _switch_on(trial)


# ------------------------------------------------------------------------------------------------- boot devices and media


async def _set_device(trial: _Trial, device: str) -> None:
    """Set the boot device for the next boot only."""
    await trial.bmc.set_boot_device(device, is_persistent=False, is_uefi=is_uefi(trial.stage.machine))


async def _before_boot(trial: _Trial, device: str) -> CheckData:
    """Return the data that later sightings are compared with: the boot device, and what was served to the machine so far."""
    served = await sightings.served_count(trial.stage, device)
    baseline = _UNCOUNTED if served is None else served
    return CheckData(boot_device=device, earlier_served=baseline, sighting="")


@_tries(Step.DISK_DEVICE)
async def choose_disk(trial: _Trial) -> Outcome:
    """Try setting the boot device to the disk, without booting it.

    An installation asks for this only after it has written the disks.
    """
    await power.prefer_disk(trial.bmc, is_uefi=is_uefi(trial.stage.machine))
    return trial.passed()


@_tries(Step.NETWORK_DEVICE, NETWORK)
async def choose_network(trial: _Trial) -> Outcome:
    """Set the device of the next boot to the network."""
    await _set_device(trial, "pxe")
    return trial.passed("", await _before_boot(trial, "pxe"))


@_tries(Step.INSERT)
async def insert_installer(trial: _Trial) -> Outcome:
    """Put the installer's ISO into the BMC's virtual CD drive."""
    url = (await trial.stage.services.boot_service()).iso_url
    if not url:
        raise _StepFailed("no node serves the installer; see `ringstead machine netboot show`")
    data = await _before_boot(trial, "cdrom")  # some BMCs download the image now
    await trial.bmc.insert_media(url)
    return trial.passed(url, data)


@_tries(Step.MEDIA_DEVICE)
async def choose_media(trial: _Trial) -> Outcome:
    """Set the device of the next boot to the virtual CD."""
    await _set_device(trial, "cdrom")
    return trial.passed()


# ---------------------------------------------------------------------------------------------------- the installer's call


def why_no_call(
    sighting: Sighting,
    *,
    is_known: bool,
    has_asked_network: bool,
    waited_s: float,
    passed_over_s: float,
    boot_s_max: float,
) -> str:
    """Say why the installer is not expected any more; empty while it still is.

    is_known            see `CheckData.is_known`
    has_asked_network   the machine has asked the controller what to boot
    waited_s            since it was switched on, or since it asked
    passed_over_s       since its firmware has used the boot override; 0 if that was not seen
    """
    if has_asked_network and sighting.device == "cdrom":
        return (
            "wrong boot target: it boots from the network, not from the virtual CD; "
            "check that the BMC reaches the image's URL, and that Secure Boot is off"
        )
    limit = f"{boot_s_max / 60:g} min"
    is_overdue = waited_s >= boot_s_max
    if has_asked_network or sighting.shows_boot:
        seen = replace(sighting, served=sighting.served or 1).text()
        return f"its installer did not call within {limit}; {seen}" if is_overdue else ""
    would_be_seen = (sighting.device == "pxe" and is_known) or sighting.served is not None
    if would_be_seen and passed_over_s >= boot_s_max * FETCH_SHARE:
        return f"wrong boot target: {sighting.text()}"
    if is_overdue:
        return f"probably a wrong boot target: nothing came within {limit}; {sighting.text()}"
    return ""


async def _watch_boot(trial: _Trial) -> Outcome:
    """Watch the machine boot, and raise _StepFailed once its installer is not expected any more.

    It returns only after an abort. It runs beside `_await_call`, which cancels it when the installer calls.
    """
    sighting = await sightings.observe(trial.stage, trial.login)
    shows_override = sighting.override == (sighting.device, False)
    since_s = looked_s = trio.current_time()
    has_asked = False
    used_s = math.inf  # when the firmware was first seen to have used the override
    async for _ in polls(math.inf, POLL_S):
        check = await trial.read_check()
        if check.is_stopping:
            break
        now_s = trio.current_time()
        if check.has_asked_network and not has_asked:
            since_s = now_s
            has_asked = True
        if now_s - looked_s >= LOOK_S:
            sighting = await sightings.observe(trial.stage, trial.login)
            looked_s = now_s
        if shows_override and sighting.override == ("", False):
            used_s = min(used_s, now_s)
        why = why_no_call(
            sighting,
            is_known=trial.data.is_known,
            has_asked_network=has_asked,
            waited_s=now_s - since_s,
            passed_over_s=max(0.0, now_s - used_s),
            boot_s_max=trial.data.boot_s_max,
        )
        if why:
            raise _StepFailed(why)
    return Outcome(Event.IMPOSSIBLE, ABORTED)


async def _await_call(trial: _Trial) -> Outcome:
    """Wait for the installer's first call, as an installation does, and pass the step with its key. Raises _StepFailed."""
    try:
        found = await find_installer(trial.stage.job)
    except WrongStateForThis as error:
        raise _StepFailed(str(error)) from None
    data = CheckData.of(found.data)
    if data.is_outdated:
        raise _StepFailed(found.reason)
    if found.event is not Event.OK:
        return found
    return trial.passed(f"key {data.key}", data, *found.changes)


async def _first_of(*waits: Callable[[], Awaitable[Outcome]]) -> Outcome:
    """Run the waits at once, and return or raise as the one that ends first. The others are cancelled.

    The executor tells errors by their class, so none is put into an exception group.
    """
    ends: list[Outcome | Exception] = []

    async def run(wait: Callable[[], Awaitable[Outcome]]) -> None:
        try:
            ends.append(await wait())
        except Exception as error:
            ends.append(error)
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for wait in waits:
            nursery.start_soon(run, wait)
    if isinstance(ends[0], Exception):
        raise ends[0]
    return ends[0]


@_tries(Step.NETWORK_CALL)
async def await_network_call(trial: _Trial) -> Outcome:
    """Wait until the installer calls after the boot from the network, or until it is not expected any more."""
    return await _first_of(partial(_await_call, trial), partial(_watch_boot, trial))


@_tries(Step.MEDIA_CALL)
async def await_media_call(trial: _Trial) -> Outcome:
    """Wait until the installer calls after the boot from virtual media, or until it is not expected any more."""
    return await _first_of(partial(_await_call, trial), partial(_watch_boot, trial))


# -------------------------------------------------------------------------------------------------------------- tidying up


@_tries(Step.POWER_OFF, tidies=True)
async def stop_checked(trial: _Trial) -> Outcome:
    """Switch the machine off after the check's last boot, unless its installer can stand for one that ran before."""
    data = trial.data
    if not data.has_taken_power or (data.had_installer and data.key):
        return Outcome()
    return await _switch_off(trial)


@_tries(Step.EJECT, tidies=True)
async def eject_installer(trial: _Trial) -> Outcome:
    """Eject the virtual media, if the check may have inserted any."""
    if not trial.data.may_have_media:
        return Outcome()
    await trial.bmc.eject_media()
    return trial.passed()


@_tries(Step.RESTORE_DEVICE, tidies=True)
async def restore_device(trial: _Trial) -> Outcome:
    """Put the boot override back as it was before the check."""
    data = trial.data
    bmc = trial.bmc
    if data.has_taken_power and data.earlier_device:
        uefi = is_uefi(trial.stage.machine)
        await bmc.set_boot_device(data.earlier_device, is_persistent=data.was_persistent, is_uefi=uefi)
    elif data.has_taken_power:
        await bmc.clear_boot_device()
    return trial.passed(_override_text(data.earlier_device, is_persistent=data.was_persistent))


@_tries(Step.RESTORE_POWER, tidies=True)
async def restore_power(trial: _Trial) -> Outcome:
    """Switch the machine on again if it was on before the check, and fail if it was off and still runs.

    A machine that ran the installer is not switched on: it would boot whatever its disks hold.
    """
    data = trial.data
    if data.was_on and not data.had_installer:
        await power.power_on(trial.login)
    state = "off" if await trial.bmc.is_off() else "on"
    if state == "on" and not data.was_on:
        raise _StepFailed("it was off, and is still on")
    detail = f"it is {state}"
    if data.was_on and state == "off":
        detail += "; the next command starts its installer again"
    return trial.passed(detail, None, trial.stage.change(power=state))


@action
async def give_verdict(stage: MachineStage) -> Outcome:
    """Close the machine's mark, and fail the task unless each step has passed or does not apply."""
    await marks.close(stage.services, stage.machine.id, stage.data)
    check = await stage.job.tools.database.look_up(partial(read_check, machine_id=stage.machine.id))
    fault = fault_of(check, stage.data.reason)
    return Outcome(Event.IMPOSSIBLE, fault) if fault else Outcome()


def _step_stage(act: Action, words: str, then: str, instead: str = "", interrupted: str = "stop") -> Stage[Action]:
    """Make a stage of the check. `words` describe it to the operator, and the stage `then` follows its success.

    `instead` follows a step that fails or is left out. `interrupted` follows an abort, and a failure without `instead`.
    """
    on = {Event.OK: Go(then), Event.NEXT: Go(instead or interrupted)}
    return Stage(act, on, Go(interrupted), ATTEMPTS_MAX, Event.IMPOSSIBLE, words, changes_pool=False)


def _tidying_stage(act: Action, words: str, then: str) -> Stage[Action]:
    """Make a stage that restores something. `then` follows it, whether it works or not."""
    return _step_stage(act, words, then, interrupted=then)


_VERDICTS: Final = {Event.OK: Go(DONE), Event.IMPOSSIBLE: Go(FAILED)}
STAGES: Final = {
    "login": _step_stage(read_bmc, "asking its BMC", "off", interrupted="finish"),
    "off": _step_stage(take_power, "switching it off", "disk"),
    "disk": _step_stage(choose_disk, "setting the boot device to disk", "pxe", "pxe"),
    "pxe": _step_stage(choose_network, "setting the boot device to pxe", "boot", "media-off"),
    # Only in stages of these two names does a machine get the installer from the network.
    "boot": _step_stage(boot_from_network, "switching it on", "call"),
    "call": _step_stage(await_network_call, "waiting for the installer from the network", "media-off", "media-off"),
    "media-off": _step_stage(stop_for_media, "switching it off", "media"),
    "media": _step_stage(insert_installer, "inserting virtual media", "cdrom"),
    "cdrom": _step_stage(choose_media, "setting the boot device to cdrom", "media-boot"),
    "media-boot": _step_stage(boot_from_media, "switching it on", "media-call"),
    "media-call": _step_stage(await_media_call, "waiting for the installer from virtual media", "stop"),
    "stop": _tidying_stage(stop_checked, "ending the installer", "restore"),
    # In an installation's order, so that the boot device never names an empty drive.
    "restore": _tidying_stage(restore_device, "restoring the boot device", "eject"),
    "eject": _tidying_stage(eject_installer, "ejecting virtual media", "power"),
    "power": _tidying_stage(restore_power, "restoring the power", "finish"),
    "finish": Stage(give_verdict, _VERDICTS, Go("itself"), None, Event.IMPOSSIBLE, "finishing", changes_pool=False),
}
