"""State machines of tasks: the stages of each kind of work, and which stage follows each result, rollback included.

Problem: when a controller dies in the middle of a build, another one must continue it, and a failed build must be rolled
back in the right order, also in cases that no manual test reaches. Code that makes one call after the other inside `try`
keeps its state in memory, and a crash loses it.

Idea: the state is a row: kind and stage. A table says for each stage which action it is, and for each `Event` that it can
end in the next stage. `advance` computes the row that comes after; it knows no clock, no database, no pool. The
executor (`scheduler.lifecycle.executor`) performs the action and stores what `advance` said, under the fencing token.

Rules that the tables keep (a test walks them all):
- An action may be performed any number of times: each looks for what is there first.
- Rollback is retried until it succeeds, at growing intervals. As long as it is unknown whether a VM exists, its claim is not
  released.
- Every stage has an answer to every event.
- Each stage can still lead to every end (done, failed) that its kind of work has.
- A host that could not (NEXT) is left out in the rounds that follow.

Rejected: a workflow engine (a dependency larger than all of this), sagas with compensation lists in the row (the undo of a
build is one verb, `destroy_server`, whatever had been made).
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import Final

from scheduler.lifecycle.task_data import UNSHELVE, ResizeData
from scheduler.records.types import TaskRecord, TaskState


class Event(Enum):
    """How an action ended."""

    OK = "ok"
    AGAIN = "again"
    """Passing, or nobody knows: the same again, later."""
    NEXT = "next"
    """This host or SR cannot; another may."""
    NO_ROOM = "no room"
    """Nobody can, now."""
    IMPOSSIBLE = "impossible"
    """Refused, in the wrong state, or gone: trying again changes nothing."""
    ARRIVED = "arrived"
    """A rollback found the server at its target, the next stage has nothing to do, or a stage has done its first half."""


@dataclass(frozen=True, slots=True)
class Go:
    """Where an event leads; `again` decides what DECIDE will do later."""

    stage: str
    again: bool | None = None


@dataclass(frozen=True, slots=True)
class Stage:
    """One stage.

    action         what is performed (`scheduler.lifecycle.actions.table`)
    on             where each event leads; AGAIN leads back to the stage itself as long as there are attempts left
    otherwise      where the events lead that `on` leaves out
    attempts_max   how often AGAIN is obeyed; None: for ever
    exhausted      what one AGAIN too many counts as
    """

    action: str
    on: Mapping[Event, Go]
    otherwise: Go
    attempts_max: int | None = 6
    exhausted: Event = Event.NEXT

    def next(self, event: Event) -> Go:
        """Where it goes on."""
        return self.on.get(event, self.otherwise)


@dataclass(frozen=True, slots=True)
class Machine:
    """One kind of work: its first stage, its stages, and how often the whole is begun anew."""

    first: str
    stages: Mapping[str, Stage]
    rounds_max: int = 1
    verb: str = field(default="")
    """What people call it: "build server"."""


DONE: Final = "done"
FAILED: Final = "failed"
DECIDE: Final = "decide"
"""Not a stage: begin anew if the failure lets another host be tried and rounds are left, else fail."""

REFUSALS: Final = "refusals"
"""The key of `TaskData.refusals`. A released name."""

BACKOFF_FIRST_S: Final = 0.5
BACKOFF_MAX_S: Final = 60.0
BUILD_ROUNDS_MAX: Final = 4
MOVE_ROUNDS_MAX: Final = 3


def _simple(action: str, verb: str, *, attempts_max: int | None = 6) -> Machine:
    """One stage, that works or does not."""
    stage = Stage(action, {Event.OK: Go(DONE)}, Go(FAILED), attempts_max, Event.IMPOSSIBLE)
    return Machine("do", {"do": stage}, verb=verb)


def _undoing(action: str, then: Go) -> Stage:
    """A rollback stage: it is retried until it succeeds."""
    return Stage(action, {Event.OK: then}, Go("itself"), None)


def _or_undone(action: str, undo: str, verb: str) -> Machine:
    """One stage, that is rolled back if it fails."""
    stage = Stage(action, {Event.OK: Go(DONE)}, Go("undo"), exhausted=Event.IMPOSSIBLE)
    return Machine("do", {"do": stage, "undo": _undoing(undo, Go(FAILED))}, verb=verb)


def _taking_over(action: str, verb: str) -> Machine:
    """What is there becomes ours, and is claimed where it is."""
    stages = {
        "adopt": Stage(action, {Event.OK: Go("claim")}, Go(FAILED), 6, Event.IMPOSSIBLE),
        "claim": Stage("claim_adopted", {Event.OK: Go(DONE)}, Go(FAILED), 8, Event.NO_ROOM),
    }
    return Machine("adopt", stages, verb=verb)


def _step(action: str, then: str, otherwise: str, attempts_max: int | None = 6) -> Stage:
    """A stage with one way on after success, and one after any failure."""
    return Stage(action, {Event.OK: Go(then)}, Go(otherwise), attempts_max, Event.IMPOSSIBLE)


_CLAIM_FAILS: Final = Go(FAILED)

MACHINES: Final[Mapping[str, Machine]] = {
    "build": Machine(
        "claim",
        {
            "claim": Stage("claim_server", {Event.OK: Go("create")}, _CLAIM_FAILS, 8, Event.NO_ROOM),
            "create": Stage(
                "create_server",
                {Event.OK: Go("attach"), Event.ARRIVED: Go("start"), Event.IMPOSSIBLE: Go("undo", again=False)},
                Go("undo", again=True),
            ),
            "attach": Stage("attach_volumes", {Event.OK: Go("start")}, Go("undo", again=False)),
            "start": Stage(
                "start_server",
                {Event.OK: Go(DONE), Event.IMPOSSIBLE: Go("undo", again=False)},
                Go("undo", again=True),
            ),
            "undo": _undoing("destroy_server", Go("release")),
            "release": _undoing("release_server", Go(DECIDE)),
        },
        BUILD_ROUNDS_MAX,
        "build server",
    ),
    "delete": Machine(
        "destroy",
        {
            "destroy": Stage(
                "destroy_server", {Event.OK: Go("release"), Event.ARRIVED: Go("destroy")}, Go("itself"), None
            ),
            "release": _undoing("release_server", Go("forget")),
            "forget": _undoing("forget_server", Go(DONE)),
        },
        verb="delete server",
    ),
    "migrate": Machine(
        "claim",
        {
            "claim": Stage("claim_target", {Event.OK: Go("move")}, _CLAIM_FAILS, 8, Event.NO_ROOM),
            "move": Stage(
                "move_server",
                {Event.OK: Go("settle"), Event.IMPOSSIBLE: Go("back", again=False)},
                Go("back", again=True),
                20,
            ),
            "settle": _undoing("settle_move", Go(DONE)),
            "back": Stage("abort_move", {Event.OK: Go(DECIDE), Event.ARRIVED: Go("settle")}, Go("itself"), None),
        },
        MOVE_ROUNDS_MAX,
        "migrate server",
    ),
    "evacuate": Machine(
        "claim",
        {
            "claim": Stage("claim_target", {Event.OK: Go("fence")}, _CLAIM_FAILS, 8, Event.NO_ROOM),
            "fence": Stage("declare_dead", {Event.OK: Go("restart")}, Go("back", again=False)),
            "restart": Stage(
                "restart_server",
                {Event.OK: Go("settle"), Event.IMPOSSIBLE: Go("back", again=False)},
                Go("back", again=True),
            ),
            "settle": _undoing("settle_move", Go(DONE)),
            "back": Stage("abort_move", {Event.OK: Go(DECIDE), Event.ARRIVED: Go("settle")}, Go("itself"), None),
        },
        MOVE_ROUNDS_MAX,
        "evacuate server",
    ),
    "failover": Machine(
        "claim",
        {
            "claim": _step("claim_failover", "take", "back"),
            "take": _step("take_server", "settle", "back"),
            "settle": _undoing("settle_failover", Go("start")),
            "start": _step("start_failed_over", DONE, FAILED),
            "back": Stage("abort_failover", {Event.OK: Go(FAILED), Event.ARRIVED: Go("settle")}, Go("itself"), None),
        },
        verb="fail over server",
    ),
    "resize": Machine(
        "claim",
        {
            "claim": Stage(
                "claim_size", {Event.OK: Go("stop"), Event.NEXT: Go("target")}, Go(FAILED), 8, Event.NO_ROOM
            ),
            "target": _step("claim_target", "move", FAILED, 8),
            "move": _step("move_server", "settle", "back", 20),
            "settle": _undoing("settle_move", Go("claim")),
            "back": Stage("abort_move", {Event.OK: Go(FAILED), Event.ARRIVED: Go("settle")}, Go("itself"), None),
            "stop": _step("stop_for_resize", "resize", "release", 2),
            "resize": _step("resize_server", "trim", "undo", None),
            "trim": _undoing("trim_claim", Go("start")),
            "start": _step("start_if_it_ran", DONE, FAILED),
            "undo": _undoing("restore_size", Go("release")),
            "release": _undoing("trim_claim", Go("restart")),
            "restart": _step("start_if_it_ran", FAILED, FAILED),
        },
        verb="resize server",
    ),
    "rebuild": Machine(
        "eject",
        {
            "eject": _step("eject_iso", "prepare", FAILED),
            "prepare": _step("prepare_root", "stop", "undo"),
            "stop": _step("halt_server", "swap", "undo"),
            "swap": _step("swap_root", "configure", "itself", None),
            "configure": _step("configure_rebuilt", "start", FAILED, None),
            "start": _step("start_if_it_ran", DONE, FAILED),
            "undo": _undoing("discard_prepared", Go(FAILED)),
        },
        verb="rebuild server",
    ),
    "rescue": Machine(
        "eject",
        {
            "eject": _step("eject_iso", "prepare", FAILED),
            "prepare": _step("prepare_rescue", "stop", "undo"),
            "stop": _step("halt_server", "enter", "undo"),
            "enter": _step("enter_rescue", "start", "leave"),
            "start": _step("start_again", DONE, FAILED),
            "undo": _undoing("discard_prepared", Go(FAILED)),
            "leave": _undoing("leave_rescue", Go("restart")),
            "restart": _step("start_if_it_ran", FAILED, FAILED),
        },
        verb="rescue server",
    ),
    "unrescue": Machine(
        "stop",
        {
            "stop": _step("halt_server", "leave", FAILED),
            "leave": _undoing("leave_rescue", Go("start")),
            "start": _step("start_if_it_ran", DONE, FAILED),
        },
        verb="end rescue of server",
    ),
    "rename": _simple("rename_server", "rename server"),
    "eject": _simple("eject_iso", "eject ISO"),
    "cd": Machine(
        "check",
        {
            "check": _step("check_drive", "eject", FAILED),
            "eject": _step("empty_drive", "insert", FAILED),
            "insert": _step("fill_drive", DONE, "undo"),
            "undo": _undoing("empty_drive", Go(FAILED)),
        },
        verb="change CD of server",
    ),
    "hardware": _simple("change_hardware", "change hardware of server", attempts_max=None),
    "adopt": _taking_over("adopt_server", "take over server"),
    "adopt-vm": Machine(
        "tag",
        {
            "tag": Stage("tag_vm", {Event.OK: Go("claim")}, Go("undo")),
            "claim": Stage("claim_vm", {Event.OK: Go("cards")}, Go("undo")),
            "cards": Stage("adopt_cards", {Event.OK: Go("boot")}, Go("undo")),
            "boot": Stage("adopt_boot_settings", {Event.OK: Go(DONE)}, Go("undo")),
            "undo": _undoing("disown_vm", Go(FAILED)),
        },
        verb="adopt VM",
    ),
    "disown": Machine("disown", {"disown": _undoing("disown_vm", Go(DONE))}, verb="disown server"),
    "volume-adopt": _taking_over("adopt_volume", "take over volume"),
    "power": _simple("power_server", "change power of server"),
    "restart": Machine(
        "wait",
        {
            "wait": Stage("await_turn", {Event.OK: Go("start")}, Go(FAILED), None),
            "start": Stage("start_again", {Event.OK: Go(DONE)}, Go(FAILED), 10, Event.IMPOSSIBLE),
        },
        verb="start server again",
    ),
    "snapshot": _simple("snapshot_server", "snapshot server"),
    # One stage that runs twice, because earlier releases know no second one: for the disks, and then for the rest.
    "revert": Machine(
        "do",
        {"do": Stage("revert_server", {Event.OK: Go(DONE), Event.ARRIVED: Go("do")}, Go(FAILED), 6, Event.IMPOSSIBLE)},
        verb="revert server",
    ),
    "snapshot-delete": _simple("delete_snapshot", "delete snapshot", attempts_max=None),
    "capture": Machine(
        "freeze",
        {
            "freeze": Stage("freeze_disk", {Event.OK: Go("export")}, Go("undo")),
            "export": Stage("export_image", {Event.OK: Go("thaw")}, Go("undo")),
            "thaw": _undoing("thaw_disk", Go(DONE)),
            "undo": _undoing("thaw_disk", Go(FAILED)),
        },
        verb="save image of server",
    ),
    "volume-create": Machine(
        "claim",
        {
            "claim": Stage("claim_volume", {Event.OK: Go("create")}, _CLAIM_FAILS, 8, Event.NO_ROOM),
            "create": Stage(
                "create_volume",
                {Event.OK: Go(DONE), Event.IMPOSSIBLE: Go("undo", again=False)},
                Go("undo", again=True),
            ),
            "undo": _undoing("delete_disk", Go("release")),
            "release": _undoing("release_volume", Go(DECIDE)),
        },
        MOVE_ROUNDS_MAX,
        "create volume",
    ),
    "volume-delete": Machine(
        "destroy",
        {
            "destroy": _undoing("delete_disk", Go("release")),
            "release": _undoing("release_volume", Go("forget")),
            "forget": _undoing("forget_volume", Go(DONE)),
        },
        verb="delete volume",
    ),
    "attach": _simple("attach_volume", "attach volume"),
    "detach": _simple("detach_volume", "detach volume"),
    "extend": _simple("extend_volume", "extend volume"),
    "volume-snapshot": _simple("snapshot_volume", "snapshot volume"),
    "nic-add": _or_undone("add_card", "remove_card", "add network card"),
    "nic-remove": _simple("remove_card", "remove network card"),
    "network-create": _or_undone("create_vlan", "delete_vlan", "create network"),
    "network-extend": _simple("create_vlan", "extend network"),
    "network-delete": _simple("delete_vlan", "delete network"),
    "volume-move": Machine(
        "claim",
        {
            "claim": Stage(
                "claim_volume_target", {Event.OK: Go("copy"), Event.ARRIVED: Go(DONE)}, _CLAIM_FAILS, 8, Event.NO_ROOM
            ),
            "copy": Stage("copy_volume", {Event.OK: Go("settle")}, Go("back")),
            "settle": _undoing("settle_volume_move", Go(DONE)),
            "back": _undoing("abort_volume_move", Go(FAILED)),
        },
        verb="move volume",
    ),
    "backup": Machine(
        "snapshot",
        {
            "snapshot": Stage("snapshot_for_backup", {Event.OK: Go("export")}, Go("fail"), 10),
            "export": Stage("export_backup", {Event.OK: Go("seal")}, Go("fail"), 10),
            "seal": Stage("seal_backup", {Event.OK: Go("tidy")}, Go("fail"), None),
            "tidy": Stage("tidy_backup", {}, Go(DONE)),
            "fail": _undoing("fail_backup", Go(FAILED)),
        },
        verb="back up",
    ),
    "snapshot-backup": Machine(
        "find",
        {
            "find": Stage("find_snapshot_for_backup", {Event.OK: Go("export")}, Go("fail"), 10),
            "export": Stage("export_backup", {Event.OK: Go("seal")}, Go("fail"), 10),
            "seal": Stage("seal_backup", {Event.OK: Go(DONE)}, Go("fail"), None),
            "fail": _undoing("fail_backup", Go(FAILED)),
        },
        verb="back up snapshot",
    ),
    "backup-recover": Machine(
        "fetch",
        {
            "fetch": _step("fetch_backup", "seal", "fail", 10),
            "seal": _step("seal_recovered", DONE, "fail", None),
            "fail": _undoing("fail_recovery", Go(FAILED)),
        },
        verb="recover backup",
    ),
    "backup-verify": _simple("verify_backup", "verify backup"),
    "backup-test": Machine(
        "restore",
        {
            "restore": Stage("restore_for_test", {Event.OK: Go(DONE)}, Go("fail")),
            "fail": _undoing("fail_test", Go(FAILED)),
        },
        verb="test backup",
    ),
    "backup-prune": _simple("prune_backups", "delete backups", attempts_max=None),
    "restore": Machine(
        "fill",
        {
            "fill": Stage("fill_disks", {Event.OK: Go("exchange")}, Go(FAILED)),
            "exchange": _undoing("exchange_server_disks", Go("configure")),
            "configure": _step("configure_restored", "start", FAILED),
            "start": Stage("start_restored", {Event.OK: Go(DONE)}, Go(FAILED)),
        },
        verb="restore server",
    ),
    "restore-new": Machine(
        "volumes",
        {
            "volumes": Stage("restore_volumes", {Event.OK: Go("assemble")}, Go("undo")),
            "assemble": Stage("assemble_server", {Event.OK: Go("start")}, Go("undo"), None),
            "start": Stage("start_restored", {Event.OK: Go(DONE)}, Go(FAILED)),
            "undo": _undoing("undo_restore", Go(FAILED)),
        },
        verb="restore server",
    ),
    "volume-restore": Machine(
        "fill",
        {
            "fill": Stage("fill_disks", {Event.OK: Go("exchange")}, Go(FAILED)),
            "exchange": _undoing("exchange_disks", Go(DONE)),
        },
        verb="restore volume",
    ),
    "volume-revert": Machine(
        "fill",
        {
            "fill": Stage("copy_snapshot", {Event.OK: Go("exchange")}, Go(FAILED)),
            "exchange": _undoing("exchange_reverted", Go(DONE)),
        },
        verb="revert volume",
    ),
    "volume-upload": Machine(
        "freeze",
        {
            "freeze": Stage("freeze_volume", {Event.OK: Go("export")}, Go(FAILED)),
            "export": Stage("export_volume", {Event.OK: Go("thaw")}, Go(FAILED)),
            "thaw": Stage("thaw_volume", {}, Go(DONE)),
        },
        verb="save image of volume",
    ),
    "pool-check": Machine(
        "exercise",
        {"exercise": Stage("exercise_pool", {}, Go("clean")), "clean": _step("clean_pool", DONE, FAILED, 10)},
        verb="check pool",
    ),
    "drain": Machine(
        "plan",
        {
            "plan": Stage("plan_drain", {Event.OK: Go("wait"), Event.ARRIVED: Go(DONE)}, Go(FAILED), None),
            "wait": Stage("await_moves", {Event.OK: Go("plan")}, Go("plan"), None),
        },
        verb="empty",
    ),
    "level": Machine(
        "plan",
        {
            "plan": Stage("plan_level", {Event.OK: Go("wait"), Event.ARRIVED: Go(DONE)}, Go(FAILED), None),
            "wait": Stage("await_moves", {Event.OK: Go("plan")}, Go("plan"), None),
        },
        verb="level load",
    ),
}
"""Every kind of work."""


def advance(task: TaskRecord, event: Event, reason: str, now_s: float) -> TaskRecord:
    """The task after its present stage ended in `event`; `reason` says why, where it did not work out."""
    machine = MACHINES[task.kind]
    stage = machine.stages[task.stage]
    if event is Event.AGAIN:
        if stage.attempts_max is None or task.attempt + 1 < stage.attempts_max:
            return _again(task, reason, now_s)
        event = stage.exhausted
    go = stage.next(event)
    if go.stage == "itself":
        return _again(task, reason, now_s, refused=event is Event.IMPOSSIBLE)
    data = dataclasses.replace(task.data, refusals=0, again=task.data.again if go.again is None else go.again)
    if event is not Event.OK and reason:
        # That no further host is left explains nothing: what went wrong on those that were tried does.
        earlier = data.reason if event is Event.NO_ROOM and task.round else ""
        data = dataclasses.replace(data, reason=f"{earlier}; then {reason}"[:1000] if earlier else reason)
    if event is Event.NEXT and data.host:
        data = dataclasses.replace(data, excluded=tuple(sorted({*data.excluded, data.host})))
    task = dataclasses.replace(task, data=data, attempt=0, not_before_s=now_s, error="")
    if go.stage == DECIDE:
        return _decide(task, machine, now_s)
    if go.stage in (DONE, FAILED):
        return _close(task, TaskState.DONE if go.stage == DONE else TaskState.FAILED, now_s)
    return dataclasses.replace(task, stage=go.stage)


def cancel(task: TaskRecord, now_s: float) -> TaskRecord:
    """The task given up where it stands; whoever cancelled it tidies up."""
    data = dataclasses.replace(task.data, reason="cancelled")
    return _close(dataclasses.replace(task, data=data), TaskState.FAILED, now_s)


def backoff_s(attempt: int) -> float:
    """How long to wait after that many attempts: doubling, up to a minute."""
    return min(BACKOFF_MAX_S, BACKOFF_FIRST_S * 2.0 ** min(attempt, 16))


def _again(task: TaskRecord, reason: str, now_s: float, *, refused: bool = False) -> TaskRecord:
    data = dataclasses.replace(task.data, refusals=task.data.refusals + 1 if refused else 0)
    return dataclasses.replace(
        task, data=data, attempt=task.attempt + 1, not_before_s=now_s + backoff_s(task.attempt), error=reason
    )


def _decide(task: TaskRecord, machine: Machine, now_s: float) -> TaskRecord:
    if task.data.again and task.round + 1 < machine.rounds_max:
        return dataclasses.replace(task, stage=machine.first, round=task.round + 1)
    return _close(task, TaskState.FAILED, now_s)


def _close(task: TaskRecord, state: TaskState, now_s: float) -> TaskRecord:
    failed = state is TaskState.FAILED
    return dataclasses.replace(
        task,
        state=state,
        finished_s=now_s,
        progress=task.progress if failed else 1.0,
        error=task.data.reason if failed else "",
    )


def verb_of(task: TaskRecord) -> str:
    """What the task does, for people. Unshelving runs as a resize, which earlier releases know."""
    return UNSHELVE if task.kind == "resize" and ResizeData.of(task.data).unshelves else MACHINES[task.kind].verb
