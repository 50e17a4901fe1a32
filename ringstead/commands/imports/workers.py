"""Threads that copy, the rate that they share, and the line that says how far they are.

Problem: Ctrl-C has to end an import at once, while its threads wait for two servers; Python's own pool would keep the
process until the last of them is done.

Idea: daemon threads around one queue. Whole objects are handed out a few ahead, so a listing of millions is never in
memory. The parts of a large object are added by the thread that began it, and go first.

Invariant: the first failure that nobody explained, or that ends everything, comes out of `finish` or `submit` in the main
thread.
"""

from __future__ import annotations

import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from types import TracebackType
from typing import Final

import click

from ringstead.commands.imports.endpoints import Stopped
from ringstead.commands.output import decimal_size_text
from ringstead.commands.progress import ERASE_LINE
from ringstead_common.control_characters import escape_unprintable
from ringstead_common.duration_text import short_duration

Task = Callable[[], None]
TERMINAL_PERIOD_S: Final = 0.5
LOG_PERIOD_S: Final = 30.0
CLEAN_UP_S: Final = 5.0
"""How long an interrupted import aborts its uploads. What it leaves, Ringstead aborts later."""
_RATE_SPAN_S: Final = 30.0


class Workers:
    """A number of threads that run tasks."""

    def __init__(self, count: int, stop: threading.Event) -> None:
        self.stop = stop
        self._ahead_max = 2 * count
        self._objects: deque[Task] = deque()
        self._parts: deque[Task] = deque()
        self._busy = 0
        self._changed = threading.Condition()
        self._failure: BaseException | None = None
        self._closed = False
        for _ in range(count):
            threading.Thread(target=self._work, daemon=True).start()

    def submit(self, task: Task) -> None:
        """Run a task when there is a thread for it; waits while enough others do. Raises what another one raised."""
        with self._changed:
            self._changed.wait_for(lambda: len(self._objects) < self._ahead_max or self._failure is not None)
            self._raise_failure()
            self._objects.append(task)
            self._changed.notify_all()

    def add_parts(self, tasks: list[Task]) -> None:
        """Run these before other objects. Never waits: for tasks themselves."""
        with self._changed:
            self._parts.extend(tasks)
            self._changed.notify_all()

    def finish(self) -> None:
        """Wait until all tasks are done. Raises what one of them raised."""
        with self._changed:
            self._changed.wait_for(
                lambda: not (self._objects or self._parts or self._busy) or self._failure is not None
            )
            self._raise_failure()

    def close(self, within_s: float) -> None:
        """Begin no more tasks, and give those that run a moment to clean up."""
        self.stop.set()
        with self._changed:
            self._closed = True
            self._changed.notify_all()
            self._changed.wait_for(lambda: not self._busy, within_s)

    def _raise_failure(self) -> None:
        if self._failure is not None:
            raise self._failure

    def _work(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._parts or self._objects or self._closed)
                if self._closed:
                    return
                task = (self._parts or self._objects).popleft()
                self._busy += 1
                self._changed.notify_all()
            failure: BaseException | None = None
            try:
                task()
            except Stopped:
                pass
            except BaseException as error:
                failure = error
            with self._changed:
                self._busy -= 1
                self._failure = self._failure or failure
                self._changed.notify_all()


@contextmanager
def cleaned_up(workers: Workers) -> Iterator[None]:
    """End the threads, however the import ends."""
    try:
        yield
    finally:
        workers.close(CLEAN_UP_S)


class Limit:
    """A limit on the bytes a second of all threads together; None for no limit."""

    def __init__(self, bytes_per_s: float | None, stop: threading.Event) -> None:
        self._bytes_per_s = bytes_per_s
        self._stop = stop
        self._lock = threading.Lock()
        self._free_at = 0.0

    def take(self, size_bytes: int) -> None:
        """Wait until so many bytes may pass. Raises Stopped."""
        if self._bytes_per_s is not None:
            with self._lock:
                begin = max(self._free_at, time.monotonic())
                self._free_at = begin + size_bytes / self._bytes_per_s
            self._stop.wait(begin - time.monotonic())
        if self._stop.is_set():
            raise Stopped


@dataclass(frozen=True, slots=True)
class Amount:
    """A number of objects and their bytes."""

    objects: int
    size_bytes: int

    def __sub__(self, other: Amount) -> Amount:
        return Amount(self.objects - other.objects, self.size_bytes - other.size_bytes)


class Progress:
    """Counts what is done and says so on standard error: one line that changes on a terminal, else a line now and then."""

    def __init__(self, all_: Amount) -> None:
        self._all = all_
        self._done = Amount(0, 0)
        self._lock = threading.Lock()
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def add(self, objects: int = 0, size_bytes: int = 0) -> None:
        """Count so much more as done, or less where something has to be done again."""
        with self._lock:
            self._done = Amount(self._done.objects + objects, self._done.size_bytes + size_bytes)

    def __enter__(self) -> Progress:
        self._thread.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None) -> None:
        self._over.set()
        self._thread.join()

    def _run(self) -> None:
        terminal = sys.stderr.isatty()
        samples = deque([(time.monotonic(), Amount(0, 0))])
        while not self._over.wait(TERMINAL_PERIOD_S if terminal else LOG_PERIOD_S):
            samples.append((time.monotonic(), self._done))
            while len(samples) > 2 and samples[1][0] < samples[-1][0] - _RATE_SPAN_S:
                samples.popleft()
            (begin_s, before), (end_s, done) = samples[0], samples[-1]
            line = progress_text(done, self._all, done - before, end_s - begin_s)
            if terminal:
                show(line)
            else:
                click.echo(line, err=True)
        show("")


def show(text: str) -> None:
    """Replace the last line of a terminal. Elsewhere nothing is shown."""
    if sys.stderr.isatty():
        click.echo(ERASE_LINE + escape_unprintable(text), err=True, nl=False)


def progress_text(done: Amount, all_: Amount, lately: Amount, span_s: float) -> str:
    """`1,204 of 20,000 objects, 3.1 GB of 52 GB (6%), 104 MB/s, 8 min left`.

    Small objects cost time by their number and large ones by their bytes: what is left takes as long as the slower of both.
    """
    share = (
        done.size_bytes / all_.size_bytes if all_.size_bytes else done.objects / all_.objects if all_.objects else 1.0
    )
    text = f"{done.objects:,} of {all_.objects:,} objects, "
    text += f"{decimal_size_text(done.size_bytes)} of {decimal_size_text(all_.size_bytes)}"
    text += f" ({min(1.0, share):.0%}), {decimal_size_text(max(0, lately.size_bytes) / span_s)}/s"
    left = all_ - done
    spans = [
        amount / part
        for amount, part in ((left.objects, lately.objects), (left.size_bytes, lately.size_bytes))
        if amount > 0 and part > 0
    ]
    return f"{text}, {short_duration(max(spans) * span_s, coarse=True)} left" if spans else text
