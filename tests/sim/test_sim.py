"""The simulator as part of the tests: a few seeds of each area, and what a run depends on."""

from __future__ import annotations

import ast
import inspect
import os
from pathlib import Path
from random import Random

import pytest
import trio
import trio.testing

from proxy.store.encryption.key_service import KeyService
from scheduler.errors import SchedulerError
from scheduler.tasks import executor
from storage_node.device.files.digest import BUCKET_COUNT, DigestTable
from tests.sim.areas import all_areas
from tests.sim.cluster import FINISH_S, whole
from tests.sim.pending import ONE_ROUND
from tests.sim.run import CANARY_SEEDS, RunPlan, run_seed
from tests.sim.world import CLOCKS, PERF_COUNTERS, Violation, World, fold

ROOT = Path(__file__).resolve().parents[2]
AREAS = list(all_areas())
MAY_ASK = {
    "storage_node/cluster_time.py": "the default of an argument",
    "storage_node/device/files/disk.py": "the kernel's own disk, which is replaced",
    "storage_node/device/upkeep/work.py": "a thread, which is replaced",
    "storage_node/wire/bursts.py": "outside the event loop's thread, and a run has no other",
    "storage_node/wire/threads.py": "of the epoll hub, which is replaced",
    "storage_node/device/files/index.py": "a lock of the process",
    "storage_node/device/files/log_writer.py": "a lock of the process",
}
"""Files that may import threads or time though world.py does not replace it there."""


@pytest.mark.medium
@pytest.mark.parametrize("seed", [3, pytest.param(6, marks=pytest.mark.slow)])
def test_without_faults_every_answer_is_exact(seed: int) -> None:
    """Clients of a cluster in which nothing breaks see exactly what they wrote, and so does every replica."""
    result = run_seed(seed, RunPlan(busy_s=30.0, faults=False))
    if result.failure is not None:
        raise result.failure
    assert not [kind for kind in result.counts if kind.startswith("unanswered")]


@pytest.mark.medium
@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in (2, 3, 4, 7, 12))])
@pytest.mark.parametrize("area", AREAS)
def test_faults_break_no_promise(area: str, seed: int) -> None:
    """Whatever breaks, no answer is wrong; and when it ends, all is as it was promised."""
    result = run_seed(seed, RunPlan(area))
    if result.failure is not None:
        raise result.failure
    assert any(kind.startswith("fault") for kind in result.counts)
    assert area != "bursts" or result.counts[ONE_ROUND]


@pytest.mark.slow
def test_runs_with_versions_meet_locks() -> None:
    """Clients try to delete locked versions, so that the model's rule on locks is tested at all."""
    seeds = range(1, CANARY_SEEDS + 1)  # any change of the product gives each seed another run
    assert any(run_seed(seed, RunPlan("versions")).counts["a lock keeps a version"] for seed in seeds)


@pytest.mark.slow
@pytest.mark.parametrize("area", AREAS)
def test_a_seed_is_a_run(area: str) -> None:
    """The same seed gives the same run, faults and all, to the last line of its trace."""
    plan = RunPlan(area, busy_s=40.0)
    first, second = run_seed(5, plan), run_seed(5, plan)
    assert first.trace_hash == second.trace_hash
    assert first.counts == second.counts


def test_the_seed_decides_random_bytes_that_are_a_default_argument() -> None:
    """A secret's id is part of a name, so it decides which devices are asked. Outside a run it is random again."""

    def draw() -> bytes:
        return inspect.signature(KeyService).parameters["random_bytes"].default(8)

    drawn = []
    for seed in (1, 1, 2):
        with World(seed).deterministic():
            drawn.append(draw())
    assert drawn[0] == drawn[1] != drawn[2]
    assert inspect.signature(KeyService).parameters["random_bytes"].default is os.urandom


@pytest.mark.parametrize("part", [(0, 0, 0), (0, 0, 6), (6, 5, 10), (16, 7, 0)])
def test_the_faster_folding_of_digests_is_the_devices_own(part: tuple[int, int, int]) -> None:
    """A run replaces this function only for speed."""
    table, random = DigestTable(), Random(1)
    for bucket in range(BUCKET_COUNT):
        table.toggle(bucket, random.getrandbits(128))
    assert fold(table, *part) == table._fold(*part)


async def test_a_power_cut_is_not_left_half_done(autojump_clock: trio.testing.MockClock) -> None:
    """What is begun is finished though the faults are ended meanwhile, and what never ends is a failure of the run."""
    finished = False
    with trio.move_on_after(1.0):
        with whole("wait a little"):
            await trio.sleep(FINISH_S / 2)
            finished = True
    assert finished
    with pytest.raises(Violation, match="can't wait for ever"), whole("wait for ever"):
        await trio.sleep_forever()


def test_nothing_else_asks_for_the_time_or_a_thread() -> None:
    """Storage node and replicator take time and threads from where a run can replace them, and from nowhere else."""
    known = {Path(str(module.__file__)).resolve() for module in (*PERF_COUNTERS, *CLOCKS)}
    strangers = [
        str(path.relative_to(ROOT))
        for room in ("storage_node", "replicator", "ring")
        for path in sorted((ROOT / room).rglob("*.py"))
        if path.resolve() not in known
        and str(path.relative_to(ROOT)) not in MAY_ASK
        and _imports(path) & {"time", "threading", "uuid", "secrets"}
    ]
    assert not strangers


def _imports(path: Path) -> set[str]:
    found: set[str] = set()
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            found.update(alias.name.partition(".")[0] for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module:
            found.add(node.module.partition(".")[0])
    return found


@pytest.mark.parametrize("error", [KeyError(), OSError(), SchedulerError("a defect")])
def test_a_defect_in_a_periodic_job_fails_the_run(error: Exception, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also one that the controller takes for an outage."""

    async def fail(_: object) -> None:
        raise error

    monkeypatch.setattr(executor, "write_end_marks", fail)
    assert run_seed(1, RunPlan("failover")).cause is error
