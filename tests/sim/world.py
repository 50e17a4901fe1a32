"""What a simulated run is made of beside the cluster: one seed, one virtual clock, processes that can die, a trace.

Problem: the same seed must give the same run to the last byte, though the code under test sleeps, draws random numbers, asks
for the time and hands work to threads; and a process must be able to die at any instruction, though all live in one.

Idea: everything random is drawn from generators that are named after what they are for and seeded with the run's seed, so
that one more draw in the workload does not change the faults. trio runs on a virtual clock (timeline.py), and
its choice among tasks that could run is seeded as well. What is left of the machine (threads, perf_counter, urandom) is
replaced for the duration of a run, by name, in `deterministic`; a test reads the sources for any that is not on that list.

A process is a tree of tasks with a context variable. To die is this: its doors to disk and network (disk.py, network.py)
do nothing from that moment on and raise `Killed`, and its tasks are cancelled. `Killed` is a BaseException: no handler
takes it for an error of the disk, so what runs is what a kill -9 would have let run.

Rejected: threads that run for real beside the virtual clock (no two runs the same), a process of its own for each service
(the same, and a hundred times slower).
"""

from __future__ import annotations

import gc
import os
import random
import sys
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from hashlib import sha256
from random import Random
from types import FunctionType, MappingProxyType, ModuleType, SimpleNamespace
from typing import Any, TypeAlias, TypeVar

import numpy
import structlog
import trio
from xxhash import xxh3_128

import proxy.conversion.waiting
import proxy.identity.passwords
import proxy.s3.objects.completion
import proxy.store.bodies.rewriting
import proxy.store.bodies.upload
import proxy.store.bucket_settings.wanted_storage
import proxy.store.listings.expiry_queue
import proxy.store.policies.body
import proxy.store.policies.stripes
import proxy.store.replicas.sender
import proxy.store.storage_classes.conversion_queue
import proxy.store.writes.object_commits
import proxy.store.writes.object_writes
import replicator.comparing.container_watch
import replicator.copying.repair
import replicator.copying.transfer
import ringstead.rings.spread
import ringstead.services.daemons.store_daemons
import storage_node.device.device
import storage_node.device.reads.reader
import storage_node.device.reads.view
import storage_node.device.upkeep.checkpoint
import storage_node.server.bulk_server
import storage_node.server.control_session
import storage_node.server.group_commit
import storage_node.server.housekeeping
import storage_node.server.server
import storage_node.server.stopwatch
import storage_node.timestamp
import storage_node.wire.client
import storage_node.wire.hub
from ringstead.services.daemons.store_daemons import StoreQueue
from storage_node.device.files.digest import DigestTable
from tests.sim.timeline import GRID_S, Timeline, grid

T = TypeVar("T")
BASE_US = 1_700_000_000_000_000
"""The wall clock when a run begins, microseconds since 1970."""
BASE_S = 1_000.0
"""The monotonic clocks when a run begins."""
TRACE_LINES = 400
THREAD_S = GRID_S
"""How long handing something to a thread takes."""
Focus: TypeAlias = Mapping[str, Any]
"""Values that replace what a seed draws, by name: fields of the cluster's `Shape`, and choices of the workload."""
Numbers: TypeAlias = tuple[tuple[Any, str, float], ...]
"""Constants to replace: the module, the name and the value."""
NO_FOCUS: Focus = MappingProxyType({})


class Killed(BaseException):
    """This process is dead: nothing it does has any effect."""


class Violation(AssertionError):
    """A promise was broken: what the run is there to find."""


class Unsettled(Violation):
    """Something is not yet what it must be in the end. It is a failure only if it stays so."""


class Process:
    """One process of one machine, from its start to its end."""

    def __init__(self, world: World, name: str, machine: Any) -> None:
        self.world = world
        self.name = name
        self.machine = machine
        self.alive = True
        self.scope = trio.CancelScope()
        self.killed = trio.Event()
        self.done = trio.Event()
        self.random = world.stream(f"process {name} {world.next_number()}")
        self.busy_s = 0.0
        """Time that calls in place have taken: the clock stands still while code runs."""

    def __repr__(self) -> str:
        return self.name

    def random_bytes(self, count: int) -> bytes:
        """Instead of os.urandom."""
        return self.random.randbytes(count)

    def check_alive(self) -> None:
        """Raises Killed."""
        if not self.alive:
            raise Killed(self.name)


current: ContextVar[Process | None] = ContextVar("process", default=None)


class World:
    """One run."""

    def __init__(self, seed: int, echo: bool = False, focus: Focus = NO_FOCUS) -> None:
        self.seed = seed
        self._focus = focus
        self.unused_focus = set(focus)
        self.timeline = Timeline(self.fail)
        self.counts: Counter[str] = Counter()
        """Operations and faults, by kind."""
        self.failure: BaseException | None = None
        self.nursery: trio.Nursery
        self._echo = echo
        self._hash = xxh3_128()
        self._lines: deque[str] = deque(maxlen=TRACE_LINES)
        self._number = 0
        self._urandom = self.stream("urandom")

    def stream(self, purpose: str) -> Random:
        """A generator of its own for each purpose."""
        return Random(f"{self.seed} {purpose}")

    def choice(self, name: str, drawn: T) -> T:
        """What the seed has drawn, unless the run's focus fixes this choice."""
        self.unused_focus.discard(name)
        return self._focus.get(name, drawn)

    def next_number(self) -> int:
        """Counts what was begun."""
        self._number += 1
        return self._number

    # ------------------------------------------------------------------------------------------------------------- time

    @property
    def now_s(self) -> float:
        """Virtual seconds since the run began."""
        return self.timeline.now_s

    def monotonic_ms(self) -> int:
        """What devices and readers take for the monotonic clock."""
        return int((BASE_S + self.now_s) * 1000)

    def perf_counter(self) -> float:
        """The virtual clock and what calls in place have taken."""
        process = current.get()
        return BASE_S + self.now_s + (process.busy_s if process is not None else 0.0)

    # ------------------------------------------------------------------------------------------------------------ trace

    def note(self, text: str) -> None:
        """Add a line to the trace; runs of one seed have the same lines."""
        line = f"{self.now_s:12.4f}  {text}"
        self._hash.update(line.encode())
        self._lines.append(line)
        if self._echo:
            print(line, flush=True)

    @property
    def trace(self) -> list[str]:
        """The last lines."""
        return list(self._lines)

    @property
    def trace_hash(self) -> str:
        """Of all lines."""
        return self._hash.hexdigest()

    def fail(self, error: BaseException) -> None:
        """Something is wrong: end the run."""
        if self.failure is None:
            self.failure = error
            self.nursery.cancel_scope.cancel()

    # --------------------------------------------------------------------------------------------------------- processes

    def start(self, process: Process, body: Callable[[], Awaitable[None]]) -> None:
        """Let a process run until its body ends or it is killed. What it raises while it lives is a fault of the product."""
        self.nursery.start_soon(self._run, process, body)

    async def _run(self, process: Process, body: Callable[[], Awaitable[None]]) -> None:
        current.set(process)
        try:
            with process.scope:
                await body()
        except BaseException as error:
            if isinstance(error, trio.Cancelled):
                raise
            if process.alive and not _only_cancelled(error):
                self.fail(error)
            elif _has_cancelled(error) and self.nursery.cancel_scope.cancel_called:
                raise
        finally:
            process.alive = False
            process.done.set()

    # ------------------------------------------------------------------------------------------------------- determinism

    def run(self, main: Callable[..., Awaitable[T]], *arguments: Any) -> T:
        """trio.run on the virtual clock. Call it within `deterministic`."""
        return trio.run(main, *arguments, clock=self.timeline.clock, instruments=[self.timeline])

    async def _run_in_thread(
        self, function: Callable[..., T], *arguments: Any, limiter: Any = None, **_options: Any
    ) -> T:
        """Instead of trio.to_thread.run_sync: some time passes, then it is done in one piece."""
        process = current.get()
        wait_s = THREAD_S
        if process is not None:
            wait_s += process.machine.thread_s()
        with trio.CancelScope(shield=True):
            await trio.sleep(wait_s)
        if process is not None:
            process.check_alive()
        return function(*arguments)

    @contextmanager
    def deterministic(self, numbers: Numbers = ()) -> Iterator[None]:
        """Replace what would make two runs differ, and these constants beside REPLACED_NUMBERS."""
        perf = self.perf_counter
        a_clock = SimpleNamespace(
            perf_counter=perf,
            monotonic_ns=lambda: self.monotonic_ms() * 1_000_000,
            time_ns=lambda: BASE_US * 1000 + int(self.now_s * 1e9),
            time=lambda: BASE_US / 1e6 + self.now_s,
            monotonic=lambda: BASE_S + self.now_s,
        )
        replaced: list[tuple[Any, str, Any]] = [
            (trio.to_thread, "run_sync", self._run_in_thread),
            (trio, "sleep", self.timeline.sleep),
            (trio, "sleep_until", self.timeline.sleep_until),
            (trio._core._run, "_ALLOW_DETERMINISTIC_SCHEDULING", True),
            (os, "urandom", self._urandom.randbytes),
            (storage_node.device.upkeep.checkpoint, "Worker", InlineWorker),
            (storage_node.server.stopwatch, "run_delay_s", _no_delay),
            (DigestTable, "_fold", fold),
            (proxy.identity.passwords, "_scrypt", _cheap_hash),
            *_defaults_with(self._urandom.randbytes),
            *REPLACED_NUMBERS,
            *numbers,
            *((module, "perf_counter", perf) for module in PERF_COUNTERS),
            *((module, "time", a_clock) for module in CLOCKS),
        ]
        before = [(owner, name, getattr(owner, name)) for owner, name, _ in replaced]
        state = random.getstate()
        random.seed(f"{self.seed} global")
        trio._core._run._r.seed(f"{self.seed} trio")
        for owner, name, value in replaced:
            setattr(owner, name, value)
        logging = structlog.get_config()
        structlog.configure(processors=[_drop], cache_logger_on_first_use=False)
        thresholds = gc.get_threshold()
        gc.set_threshold(GC_ALLOCATIONS)
        try:
            yield
        finally:
            gc.set_threshold(*thresholds)
            structlog.configure(**logging)
            for owner, name, value in before:
                setattr(owner, name, value)
            random.setstate(state)


PERF_COUNTERS = (
    storage_node.server.control_session,
    storage_node.server.group_commit,
    storage_node.server.housekeeping,
    storage_node.server.stopwatch,
    storage_node.wire.hub,
)
"""Modules that import perf_counter by name."""
CLOCKS = (storage_node.device.device, storage_node.device.reads.reader, storage_node.timestamp)
"""Modules that import time."""
PACKAGES = ("proxy", "replicator", "ring", "ringstead", "ringstead_common", "scheduler", "storage_node")
_URANDOM = os.urandom
GC_ALLOCATIONS = 200_000
"""Between two garbage collections. Python's default of 700 costs a tenth of a run."""
SMALL_BYTES_MAX = 8 * 1024
PART_BYTES_MIN = 16
"""Of every part of a multipart upload but the last."""
REPLACED_NUMBERS = (
    # So that some devices have enough containers to be watched by their digests.
    (replicator.comparing.container_watch, "DIGESTS_FROM", 4),
    # How often something looks whether there is anything to do: often enough here, and ten times cheaper.
    (storage_node.server.housekeeping, "IDLE_S", 1.0),
    (storage_node.server.server, "_WATCH_S", 5.0),
    (ringstead.rings.spread, "ASK_S", 8.0),
    (ringstead.rings.spread, "POLL_S", 1.0),
    (storage_node.wire.client, "PROGRESS_POLL_S", 30.0),
    (proxy.store.listings.expiry_queue, "SHARD_COUNT", 2),
    (proxy.store.storage_classes.conversion_queue, "SHARD_COUNT", 1),
    (StoreQueue, "shard_count", 2),
    # How long the expirer leaves unused parts to the request that noted them.
    (ringstead.services.daemons.store_daemons, "NOTES_WAIT_US", 1_000_000),
    # What is large, and so goes by bulk transfers and into blobs.
    (proxy.store.writes.object_commits, "SMALL_BYTES_MAX", SMALL_BYTES_MAX),
    (proxy.store.writes.object_writes, "SMALL_BYTES_MAX", SMALL_BYTES_MAX),
    (proxy.store.bucket_settings.wanted_storage, "SMALL_BYTES_MAX", SMALL_BYTES_MAX),
    (proxy.conversion.waiting, "SMALL_BYTES_MAX", SMALL_BYTES_MAX),
    (replicator.copying.repair, "SMALL_BYTES_MAX", SMALL_BYTES_MAX),
    (replicator.copying.transfer, "SMALL_BYTES_MAX", SMALL_BYTES_MAX),
    (storage_node.device.reads.view, "SMALL_BYTES_MAX", SMALL_BYTES_MAX),
    (proxy.s3.objects.completion, "PART_BYTES_MIN", PART_BYTES_MIN),
)
"""Constants that are smaller or larger in a run."""
UNIT_BYTES = 4 * 1024
SMALL_STRIPES = (
    (proxy.store.bodies.rewriting, "UNIT_BYTES", UNIT_BYTES),
    (proxy.store.policies.body, "UNIT_BYTES", UNIT_BYTES),
    (proxy.store.policies.stripes, "UNIT_BYTES", UNIT_BYTES),
    (storage_node.server.bulk_server, "CHUNK_BYTES", UNIT_BYTES),  # readers expect a frame to end with each unit
    (proxy.store.bodies.upload, "SHORT_FRAGMENT_BYTES_MAX", 2 * UNIT_BYTES),
    (proxy.store.replicas.sender, "ROUND_BYTES", 8 * UNIT_BYTES),
)
"""With these a body of some kilobytes has several stripes. They would make the large objects of other areas expensive."""


def fold(table: DigestTable, bits: int, prefix: int, fan_out_bits: int) -> list[bytes]:
    """Replaces the devices' own folding of digests: the same result, with numpy, which storage nodes don't load."""
    words = numpy.frombuffer(table.words, numpy.uint64).reshape(1 << bits, 1 << fan_out_bits, -1, 2)[prefix]
    halves = [numpy.bitwise_xor.reduce(words[:, :, half], axis=1) for half in (0, 1)]
    return numpy.stack(halves, axis=1).astype(">u8").view("V16").ravel().tolist()


def _defaults_with(random_bytes: Callable[[int], bytes]) -> Iterator[tuple[Any, str, Any]]:
    """What replaces `os.urandom` where it is a default argument, and so was bound when its module was imported."""

    def seeded(default: Any) -> Any:
        return random_bytes if default is _URANDOM else default

    for name, module in list(sys.modules.items()):
        for function in _drawing_functions(module) if name.partition(".")[0] in PACKAGES else ():
            if function.__defaults__:
                yield function, "__defaults__", tuple(map(seeded, function.__defaults__))
            if function.__kwdefaults__:
                yield function, "__kwdefaults__", {key: seeded(one) for key, one in function.__kwdefaults__.items()}


@cache
def _drawing_functions(module: ModuleType) -> list[FunctionType]:
    """The module's functions and methods that have `os.urandom` as a default."""
    own = [one for one in vars(module).values() if getattr(one, "__module__", None) == module.__name__]
    members = [member for one in own if isinstance(one, type) for member in vars(one).values()]
    functions = [one.__func__ if isinstance(one, classmethod | staticmethod) else one for one in own + members]
    return [
        function
        for function in functions
        if isinstance(function, FunctionType)
        and any(one is _URANDOM for one in (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()))
    ]


def _cheap_hash(password: bytes, salt: bytes) -> bytes:
    """Replaces scrypt, which is slow on purpose."""
    return sha256(salt + password).digest()


def _no_delay() -> float:
    """Instead of storage_node.server.stopwatch.run_delay_s: here nobody waits for a processor."""
    return 0.0


class InlineWorker:
    """Instead of storage_node.device.upkeep.work.Worker: the same, without the thread."""

    def __init__(self, name: str) -> None:
        pass

    def call(self, function: Callable[[], T]) -> T:
        """Here and now."""
        return function()

    def close(self) -> None:
        """Nothing to end."""


def _drop(_logger: object, _name: str, _event: object) -> Any:
    raise structlog.DropEvent


def _leaves(error: BaseException) -> Iterator[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        for inner in error.exceptions:
            yield from _leaves(inner)
    else:
        yield error


def _only_cancelled(error: BaseException) -> bool:
    return all(isinstance(leaf, (trio.Cancelled, Killed)) for leaf in _leaves(error))


def _has_cancelled(error: BaseException) -> bool:
    return any(isinstance(leaf, trio.Cancelled) for leaf in _leaves(error))


def wall_clock(world: World, skew_us: Callable[[], int]) -> Callable[[], int]:
    """A machine's wall clock in microseconds."""
    return lambda: BASE_US + int(world.now_s * 1e6) + skew_us()


__all__ = ["BASE_US", "Killed", "Process", "Unsettled", "Violation", "World", "current", "grid", "wall_clock"]
