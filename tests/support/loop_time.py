"""Measures how long one step of a task holds trio's loop.

While a step runs, the controller renews no lease and answers nobody. The measure is the CPU time of the loop's thread,
so a busy machine does not change it. Work in other threads and processes does not count, also where it keeps the GIL.

    with measured_loop() as loop:
        await service.ask(request)
    assert loop.longest.cpu_s < MAX_STEP_CPU_S, loop.longest

A full garbage collection walks every object of the test process, and falls into whichever step happens to run. Objects
that exist when the measurement begins are therefore frozen. Collecting those that the measured code creates does count.
"""

import gc
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import trio

# No request may hold the controller's loop for this long.
MAX_STEP_CPU_S = 0.2


@dataclass(frozen=True)
class Step:
    """What a task did between two checkpoints. `place` says where it waited next."""

    cpu_s: float = 0.0
    task: str = "no task"
    place: str = "its end"

    def __str__(self) -> str:
        return f"{self.task} held the loop for {self.cpu_s * 1000:.0f} ms of CPU time, until {self.place}"


class LoopTime(trio.abc.Instrument):
    """Keeps the longest step. Give it to `trio.run(instruments=...)`, or use `measured_loop` in a running loop."""

    def __init__(self) -> None:
        self.longest = Step()
        self._began_s: float | None = None

    def take(self) -> Step:
        """Return the longest step so far, and forget it. The caller's own step counts up to this moment."""
        if self._began_s is not None:
            self.after_task_step(trio.lowlevel.current_task())
            self.begin_step()
        longest = self.longest
        self.longest = Step()
        return longest

    def begin_step(self) -> None:
        self._began_s = time.thread_time()

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self.begin_step()

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        if self._began_s is None:
            return
        cpu_s = time.thread_time() - self._began_s
        self._began_s = None
        if cpu_s > self.longest.cpu_s:
            self.longest = Step(cpu_s, task.name, _place(task))


@contextmanager
def measured_loop() -> Iterator[LoopTime]:
    """Measure all tasks of the running loop during the block, including the block's own first and last steps."""
    loop = LoopTime()
    gc.freeze()
    trio.lowlevel.add_instrument(loop)
    loop.begin_step()
    try:
        yield loop
    finally:
        loop.after_task_step(trio.lowlevel.current_task())
        trio.lowlevel.remove_instrument(loop)
        gc.unfreeze()


def _place(task: trio.lowlevel.Task) -> str:
    """Name the three innermost calls outside trio in which the task waits."""
    calls = [
        f"{Path(frame.f_code.co_filename).name}:{line} {frame.f_code.co_name}"
        for frame, line in task.iter_await_frames()
        if frame is not None and not frame.f_globals.get("__name__", "").startswith("trio.")
    ]
    return " > ".join(calls[-3:]) or "its end"
