"""The kinds of task on a machine. Each starts the installer, and ends by closing its mark, however it went."""

from __future__ import annotations

import itertools
import shlex
from dataclasses import replace
from typing import Final

from sqlalchemy import Connection

from scheduler.metal import check_report, installers
from scheduler.metal.machines import change_machine
from scheduler.metal.power import site_of
from scheduler.metal.tasks import checking, marks
from scheduler.metal.tasks.booting import end_installer, find_installer, start_installer, start_system
from scheduler.metal.tasks.joining import join_cluster
from scheduler.metal.tasks.work import ATTEMPTS_MAX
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
    await marks.close(site_of(job.tools), job.task.subject, job.data(MachineData))
    return Outcome()


def record_result(connection: Connection, task: TaskRecord) -> None:
    """Withdraw the order, keep the log, and give the machine its new state."""
    data, is_done = MachineData.of(task.data), task.state is TaskState.DONE
    is_restored = task.data.held is not None or task.data.was_held or marks.OUTDATED in task.error
    changes: dict[str, object] = {"state": MachineState(data.ends_as if is_done else data.fails_as)}
    changes["fault"] = "" if is_done else "it was aborted" if task.error == "cancelled" else task.error
    if installer := store.find(connection, InstallerRecord, data.key, lock=True):
        changes["log"] = installer.log
        installers.withdraw_order(connection, installer.id)
    machine, is_in_use = store.find(connection, MachineRecord, task.subject), data.earlier.state in _IN_USE
    if not is_done and is_in_use and machine and machine.written_by != data.nonce:
        changes["state"] = data.earlier.state
        if data.key and not is_restored:
            changes["fault"] = f"{changes['fault']}; {_UNCHANGED.format(shlex.quote(machine.name))}"
    if not is_done and is_restored and data.setup:  # it may have finished before the database went back
        changes["setup"] = replace(data.setup, is_invited=True)
    if is_done and task.kind == "machine-erase":
        changes |= {"disks": (), "image_id": "", "node": "", "setup": NodeSetup()}
    if is_done and data.node:
        changes |= {"node": data.node, "setup": data.setup}
    change_machine(connection, task.subject, task.finished_s, **changes)


def _kind(name: str, verb: str, **stages: tuple[Action, str]) -> TaskKind:
    """The stages run in this order."""
    steps = {
        stage: step(
            *stages[stage],
            then,
            "give-up",
            attempts_max=_ATTEMPTS_MAX_AFTER_WRITING.get(stage, ATTEMPTS_MAX),
            changes_pool=False,
        )
        for stage, then in itertools.pairwise((*stages, "finish"))
    }
    steps["finish"] = until_done(close_mark, "finishing", DONE, changes_pool=False)
    steps["give-up"] = until_done(close_mark, "giving up", FAILED, changes_pool=False)
    return TaskKind(
        name, verb, MachineData, destructive=True, reads_images=True, on_success=record_result, on_failure=record_result
    ).with_stages(**steps)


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
