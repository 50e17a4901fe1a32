"""What stacks and alarms cost. Exits with 1 if a target is missed.

    python -m bench.stacks [PART...]

heat     a stack is created, updated and deleted by Ringstead and by real Heat, on one cluster with simulated hosts
plan     the controller's CPU time for the plan of a large stack, with its checks of quotas and room
memory   an idle controller beside that of another commit
alarms   the CPU time of alarms on 1,000 servers

Real Heat needs `make build/orchestration/installed`, and Debian's package postgresql.
"""

from __future__ import annotations

import argparse
import json
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import yaml

from bench.endings import unwind_on_signals
from bench.load import WrongAnswerError
from bench.measure import say
from bench.openstack import Cloud, checkout_of, start
from bench.stacks import alarms
from bench.stacks.application import UPDATE, application
from bench.stacks.engines import HEAT, Engine, own_engine, real_heat
from bench.stacks.inventory import inventory
from bench.systems.base import wait_s
from bench.systems.ringstead import Ringstead
from bench.systems.usage import cpu_of, usage_of

PACKAGES = "ringstead_common ring storage_node replicator proxy scheduler ringstead"
SPEEDUP_MIN = 3
PLAN_CPU_S_MAX = 1
PLAN_ROUNDS = 5
GROWTH_MB_MAX = 15
IDLE_S = 20
"""Long enough for a first sample of metrics."""


class Phase(NamedTuple):
    """One operation on the stack. `work` describes its result."""

    wall_s: float
    cpu_s: float
    work: list[str]


def life(cloud: Cloud, engine: Engine, resource_count: int) -> dict[str, Phase]:
    """Create, update and delete the application."""
    operations: dict[str, Callable[[], None]] = {
        "create": lambda: engine.create(template=application(resource_count)),
        "update": lambda: engine.update(**UPDATE),
        "delete": engine.delete,
    }
    phases, servers = {}, set[str]()
    for name, operation in operations.items():
        began_s, cpu_before_s = time.monotonic(), cpu_of(engine.pids)
        operation()
        wall_s, cpu_s = time.monotonic() - began_s, cpu_of(engine.pids) - cpu_before_s
        before, servers = servers, {each["id"] for each in cloud.call("/compute/v2.1/servers")["servers"]}
        phases[name] = Phase(wall_s, cpu_s, [f"{len(servers - before)} new servers", *inventory(cloud)])
    return phases


def beside_heat(folder: Path, options: argparse.Namespace) -> bool:
    """Each engine first runs a small stack, which loads its code and copies the image to the pool."""
    with ExitStack() as stack:
        cloud = start(stack, folder / "cluster", Ringstead.checkout, 1)
        own = stack.enter_context(own_engine(cloud))
        engines = own, stack.enter_context(real_heat(cloud, own, folder))
        for engine in engines:
            life(cloud, engine, 8)
        ours, theirs = (life(cloud, engine, options.resources) for engine in engines)
    for name, phase in ours.items():
        if phase.work != (other := theirs[name]).work:
            raise WrongAnswerError(f"the results of {name} differ: {sorted({*phase.work} ^ {*other.work})}")
        say(
            f"{name} {options.resources} resources: {phase.wall_s:.1f} s ({phase.cpu_s:.1f} s of CPU), "
            f"Heat {other.wall_s:.1f} s ({other.cpu_s:.1f}): {other.wall_s / phase.wall_s:.1f} times as fast "
            f"(target: {SPEEDUP_MIN})"
        )
    return all(theirs[name].wall_s >= SPEEDUP_MIN * phase.wall_s for name, phase in ours.items())


def plan(folder: Path, options: argparse.Namespace) -> bool:
    """The template is YAML without aliases, and differs in each round so that no cache has it."""
    text = yaml.safe_dump(json.loads(json.dumps(template := application(options.planned))))
    with ExitStack() as stack:
        cloud = start(stack, folder / "cluster", Ringstead.checkout, 3)
        engine = stack.enter_context(own_engine(cloud))
        for index in range(PLAN_ROUNDS):
            body = {"stack_name": "shop", "template": f"description: round {index}\n{text}"}
            with cloud.measuring("plan"):
                planned = engine.call("POST", "/stacks/preview", body)["stack"]
            if len(planned["resources"]) != len(template["resources"]) or planned.get("ringstead:problems"):
                raise WrongAnswerError(f"{len(planned['resources'])} resources: {planned.get('ringstead:problems')}")
    median_s, first_s = statistics.median(cloud.figures["plan"]) / 1000, cloud.figures["plan"][0] / 1000
    say(
        f"plan {options.planned} resources: {median_s:.2f} s of CPU, the first {first_s:.2f} (target: {PLAN_CPU_S_MAX})"
    )
    return median_s < PLAN_CPU_S_MAX


def memory(folder: Path, options: argparse.Namespace) -> bool:
    """Both clusters run at once, so they have equal shares of the libraries. Compiling would leave garbage in one."""
    checkouts = {"ours": Ringstead.checkout, "other": checkout_of(options.against, folder / "source")}
    with ExitStack() as stack:
        for checkout in checkouts.values():
            for command in ("storage_node/native/extensions.py", f"-m compileall -q {PACKAGES}"):
                subprocess.run([sys.executable, *command.split()], cwd=checkout, check=True, capture_output=True)
        clouds = [start(stack, folder / name, checkout, 3) for name, checkout in checkouts.items()]
        wait_s(IDLE_S)
        ours, other = (usage_of([cloud.pid]).pss_bytes / 1e6 for cloud in clouds)
    say(f"idle controller: {ours:.1f} MB, {ours - other:+.1f} beside {options.against} (target: {GROWTH_MB_MAX})")
    return ours - other <= GROWTH_MB_MAX


PARTS: dict[str, Callable[[Path, argparse.Namespace], bool]] = {
    "heat": beside_heat,
    "plan": plan,
    "memory": memory,
    "alarms": lambda folder, _: alarms.measure(folder, 1000),
}


def main() -> int:
    """Measure once."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.stacks", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("parts", nargs="*", metavar="PART", default=list(PARTS), help="default: all")
    parser.add_argument("--resources", type=int, default=100, help="of the stack beside Heat")
    parser.add_argument("--planned", type=int, default=1000, help="resources of the plan")
    parser.add_argument(
        "--against", default="508842d6", metavar="COMMIT", help="for memory; default: the last without stacks"
    )
    parser.add_argument("--folder", type=Path, help="where the data goes")
    options = parser.parse_args()
    if not {*options.parts} <= {*PARTS}:
        parser.error(f"the parts are {', '.join(PARTS)}")
    if "heat" in options.parts and not ((HEAT / "installed").exists() and shutil.which("pg_virtualenv")):
        parser.error("real Heat needs `make build/orchestration/installed` and `apt-get install postgresql`")
    unwind_on_signals()
    missed = []
    for name in options.parts:
        with tempfile.TemporaryDirectory(prefix="ringstead-", dir=options.folder) as folder:
            if not PARTS[name](Path(folder), options):
                missed.append(name)
    say(f"missed: {', '.join(missed)}" if missed else "all targets are met")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
