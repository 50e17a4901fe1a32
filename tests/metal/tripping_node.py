"""A real node whose controller dies, or waits, at the stages of tasks on machines.

    python -m tests.metal.tripping_node FOLDER

The files in FOLDER say what it does, and what it has done:

    kill          it kills itself once after each stage's action, before the result is stored
    killed-*      the kinds of task and the stages at which it did
    hold-STAGE    it waits before that stage's action
    at-STAGE      it has come that far
"""

from __future__ import annotations

import os
import signal
import sys
from pathlib import Path

import trio

from ringstead.cli import main as ringstead
from ringstead.processes import fork_server
from scheduler.tasks.task_kinds import Action, all_kinds
from scheduler.tasks.tools import Job, Outcome
from tests.support.task_actions import ACTION_NAMES, ACTIONS


def _watched(action: Action, folder: Path) -> Action:
    async def perform(job: Job) -> Outcome:
        stage = job.task.stage
        (folder / f"at-{stage}").touch()
        while (folder / f"hold-{stage}").exists():
            await trio.sleep(0.1)
        outcome, killed = await action(job), folder / f"killed-{job.task.kind}-{stage}"
        if (folder / "kill").exists() and not killed.exists():
            killed.touch()
            os.kill(os.getpid(), signal.SIGKILL)
        return outcome

    return perform


if __name__ == "__main__":
    names = {name for kind in all_kinds() if kind.startswith("machine-") for name in ACTION_NAMES[kind].values()}
    ACTIONS.update({name: _watched(ACTIONS[name], Path(sys.argv[1])) for name in names})
    fork_server.stamps = lambda _: {}  # or an edit of any source file would start the controller without the traps
    sys.argv = ["ringstead", "node", "run"]
    ringstead()
