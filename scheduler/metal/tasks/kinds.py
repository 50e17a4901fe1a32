"""The kinds of task on a machine. Each starts the installer, and ends by closing its mark, however it went."""

from __future__ import annotations

import itertools
import shlex
from dataclasses import replace
from typing import Final

from sqlalchemy import Connection

from scheduler.metal import check_report, installers
from scheduler.metal.machines import change_machine
from scheduler.metal.power import services_of
from scheduler.metal.tasks import checking, marks
from scheduler.metal.tasks.booting import end_installer, find_installer, start_installer, start_system
from scheduler.metal.tasks.joining import join_cluster
from scheduler.metal.tasks.marks import Outdated
from scheduler.metal.tasks.stage import ATTEMPTS_MAX
from scheduler.metal.tasks.writing import await_image, erase_disks, install_node, write_image
from scheduler.records import store
from scheduler.records.infrastructure.machines import InstallerRecord, MachineRecord, MachineState, NodeSetup
from scheduler.records.types import TaskRecord, TaskState
from scheduler.tasks.machine import DONE, FAILED, step, until_done
from scheduler.tasks.task_data.machines import CheckData, MachineData
from scheduler.tasks.task_kinds import Action, TaskKind
from scheduler.tasks.tools import Job, Outcome

_ATTEMPTS_MAX_AFTER_WRITING: Final = {"leave": 20, "start": 20}
"""About a quarter of an hour. A BMC that restarts is silent for minutes, and giving up would waste the written disks."""
_IN_USE: Final = (MachineState.DEPLOYED, MachineState.NODE)
_UNCHANGED: Final = "its system is unchanged, and `ringstead machine power {} cycle` starts it again"


async def close_mark(job: Job) -> Outcome:
    """Close the machine's mark, so that no copy of this task can act again. It is each task's last stage."""
    await marks.close(services_of(job.tools), job.task.subject, job.data(MachineData))
    return Outcome()


def record_result(connection: Connection, task: TaskRecord) -> None:
    """Record the end of a task: withdraw its order, keep the installer's log, and give the machine its new state."""
    data = MachineData.of(task.data)
    changes: dict[str, object] = {}
    if installer := store.find(connection, InstallerRecord, data.key, lock=True):
        changes["log"] = installer.log
        installers.withdraw_order(connection, installer.id)
    machine = store.find(connection, MachineRecord, task.subject)
    if task.state is TaskState.DONE:
        changes |= _after_success(task, data)
    else:
        changes |= _after_failure(task, data, machine)
    change_machine(connection, task.subject, task.finished_s, **changes)


def _after_success(task: TaskRecord, data: MachineData) -> dict[str, object]:
    """Return the fields of the machine's record that change when its task has succeeded."""
    changes: dict[str, object] = {"state": MachineState(data.ends_as), "fault": ""}
    if task.kind == "machine-erase":
        changes |= {"disks": (), "image_id": "", "node": "", "setup": NodeSetup()}
    if data.node:
        changes |= {"node": data.node, "setup": data.setup}
    return changes


def _after_failure(task: TaskRecord, data: MachineData, machine: MachineRecord | None) -> dict[str, object]:
    """Return the fields of the machine's record that change when its task has failed.

    A machine in use keeps its state if the task has written nothing.
    """
    is_outdated = data.is_outdated or str(Outdated()) in task.error  # release 0.4 stored only the text
    is_restored = task.data.held is not None or task.data.was_held or is_outdated
    state = MachineState(data.fails_as)
    fault = "it was aborted" if task.cancelled else task.error
    if data.earlier.state in _IN_USE and machine and machine.written_by != data.nonce:
        state = data.earlier.state
        if data.key and not is_restored:
            fault += f"; {_UNCHANGED.format(shlex.quote(machine.name))}"
    changes: dict[str, object] = {"state": state, "fault": fault}
    if is_restored and data.setup:  # it may have finished before the database went back
        changes["setup"] = replace(data.setup, is_invited=True)
    return changes


def _kind(name: str, verb: str, **stages: tuple[Action, str]) -> TaskKind:
    """Make a kind of task that runs these stages in order, and then closes its mark, also after a failure.

    Each stage is an action, and the words that describe it to the operator.
    """
    steps = {}
    for stage, then in itertools.pairwise((*stages, "finish")):
        act, words = stages[stage]
        attempts_max = _ATTEMPTS_MAX_AFTER_WRITING.get(stage, ATTEMPTS_MAX)
        steps[stage] = step(act, words, then, "give-up", attempts_max=attempts_max, changes_pool=False)
    steps["finish"] = until_done(close_mark, "finishing", DONE, changes_pool=False)
    steps["give-up"] = until_done(close_mark, "giving up", FAILED, changes_pool=False)
    kind = TaskKind(
        name, verb, MachineData, destructive=True, reads_images=True, on_success=record_result, on_failure=record_result
    )
    return kind.with_stages(**steps)


_BOOT: Final = {
    "boot": (start_installer, "starting the installer"),
    "call": (find_installer, "waiting for the installer"),
}
_LEAVE: Final = (end_installer, "ending the installer")
_START: Final = (start_system, "switching it on")
KINDS: Final = (
    TaskKind(
        check_report.KIND,
        "check machine",
        CheckData,
        destructive=True,
        stages=checking.STAGES,
        on_success=record_result,
        on_failure=record_result,
    ),
    _kind("machine-inspect", "inspect machine", **_BOOT),
    _kind(
        "machine-deploy",
        "deploy machine",
        image=(await_image, "waiting for the image"),
        **_BOOT,
        write=(write_image, "writing the image"),
        leave=_LEAVE,
        start=_START,
    ),
    _kind("machine-erase", "undeploy machine", **_BOOT, write=(erase_disks, "erasing disks"), leave=_LEAVE),
    _kind(
        "machine-join",
        "join machine",
        **_BOOT,
        write=(install_node, "installing the system"),
        leave=_LEAVE,
        start=_START,
        join=(join_cluster, "waiting for its system to join"),
    ),
)
