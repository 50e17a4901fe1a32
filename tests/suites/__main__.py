"""The command behind `make suite`, `make suites`, `make long`, `make plan`, `make suite-times` and `.ci/run`.

Run it in the root of a checkout. It exits with 1 if something failed, and with 2 if it could not begin.
"""

from __future__ import annotations

import argparse
import math
import sys
import time
from collections.abc import Sequence
from datetime import UTC, datetime

from tests.suites.definitions import SUITES_FILE, Definitions, Size, SuitesError, read_definitions, with_seconds
from tests.suites.digests import commits_since, digests, tree_of, working_tree
from tests.suites.plan import (
    NEVER,
    SuitePlan,
    has_passed,
    last_pass,
    next_optional,
    plan_ci,
    room_seconds,
    stated_seconds,
)
from tests.suites.record import RECORD_FILE, read_record
from tests.suites.runner import Runner


def main(words: Sequence[str]) -> int:
    end = words.index("--") if "--" in words else len(words)
    options, arguments = _parser().parse_args(words[:end]), words[end + 1 :]
    try:
        definitions = read_definitions()
        if options.command == "plan":
            return _print_plan(definitions, _plan(definitions))
        if options.command == "times":
            return _write_times(definitions, options.factor)
        runner, began = Runner(definitions, arguments, options.jobs), time.monotonic()
        try:
            if options.command == "run":
                suites = definitions.named(options.names)
                runner.run([(s, Size.FULL if options.size is Size.FULL else s.smallest_size) for s in suites])
            elif options.command == "all":
                _run_all(definitions, runner, options.size, options.since)
            else:
                began -= options.spent
                _run_ci(definitions, runner, began)
        except KeyboardInterrupt:
            _print_results(runner, began)
            print("interrupted; the passes so far are recorded", file=sys.stderr)
            return 130
        _print_results(runner, began)
        return 1 if runner.counts["failed"] else 0
    except SuitesError as error:
        print(error, file=sys.stderr)
        return 2


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.suites", description=__doc__)
    parser.add_argument("--jobs", type=int, help="processes of pytest [3 at the usual size, 2 at full size]")
    commands = parser.add_subparsers(dest="command", required=True)
    run = commands.add_parser(
        "run", help="run the named suites; what follows `--` goes to pytest, or to the commands of one suite"
    )
    run.add_argument("names", nargs="+", metavar="NAME")
    every = commands.add_parser("all", help="run every suite that has not passed with its present files")
    every.add_argument("--since", type=_moment, default=NEVER, metavar="now|DATE", help="ignore older passes")
    for command in (run, every):
        command.add_argument("--size", type=Size, choices=list(Size), default=Size.USUAL)
    ci = commands.add_parser("ci", help="run `make test`, `make check` and the suites of the plan")
    ci.add_argument("--spent", type=int, default=0, metavar="SECONDS", help="what the installation took")
    commands.add_parser("plan", help="print what CI would run; fail if a changed suite does not fit")
    times = commands.add_parser("times", help="state the recorded seconds in the suites' file")
    times.add_argument("--factor", type=float, required=True, help="how much slower CI's machine is than this one")
    return parser


def _moment(text: str) -> datetime:
    try:
        moment = datetime.now(UTC) if text == "now" else datetime.fromisoformat(text)
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r} is neither 'now' nor a date such as 2027-01-31T08:00") from None
    return moment if moment.tzinfo else moment.replace(tzinfo=UTC)


def _plan(definitions: Definitions) -> SuitePlan:
    now, released = (digests(definitions, tree) for tree in (working_tree(), tree_of(definitions.release)))
    return plan_ci(definitions, read_record(), now, released)


def _print_plan(definitions: Definitions, plan: SuitePlan) -> int:
    record = read_record()
    groups = {
        "always: core": plan.core,
        "yes: changed": plan.changed,
        "NO ROOM: changed": plan.overdue,
        "if time is left": plan.optional,
        "no: full size only": plan.long_only,
    }
    rows = [("suite", "runs in CI", "last pass", "seconds", "full size")]
    for text, suites in groups.items():
        for suite in suites:
            last = "never" if (date := last_pass(suite, record)) == NEVER else f"{date:%Y-%m-%d}"
            rows.append((suite.name, text, last, str(suite.seconds or "-"), str(suite.full_seconds)))
    _print_table(rows, numbers=range(3, 5))
    _print_full_passes(definitions)
    used, room = stated_seconds(plan.changed), room_seconds(definitions)
    print(f"\nThe changed suites that run take {used} of {room:.0f} seconds on CI's machine.", flush=True)
    if plan.overdue:
        print(_overdue(plan), file=sys.stderr)
    return 1 if plan.overdue else 0


def _print_full_passes(definitions: Definitions) -> None:
    """Print the age of each pass at full size, the oldest first, and the suites that have none."""
    record = read_record()
    now = digests(definitions, working_tree())
    passes = {name: record[name, Size.FULL] for name in definitions.suites if (name, Size.FULL) in record}
    rows = [("passed at full size", "date", "commit", "commits since", "its files")]
    for name, last in sorted(passes.items(), key=lambda each: each[1].date):
        count = commits_since(last.commit) if last.commit else None
        age = "unknown" if count is None else str(count)
        is_current = has_passed(definitions.suites[name], Size.FULL, now[name], record)
        state = "unchanged" if is_current else "changed"
        rows.append((name, f"{last.date:%Y-%m-%d}", last.commit or "unknown", age, state))
    print()
    if passes:
        _print_table(rows, numbers=range(3, 4))
    missing = [name for name in definitions.suites if name not in passes]
    print(f"Without a pass at full size: {' '.join(missing) or 'none'}")
    print("CI demands no pass at full size. `make long` runs the suites that are changed or have none.")


def _overdue(plan: SuitePlan) -> str:
    names = " ".join(suite.name for suite in plan.overdue)
    return (
        f'CI has no room for some changed suites. Run them, and commit {RECORD_FILE}:\n\n    make suite NAME="{names}"'
    )


def _run_all(definitions: Definitions, runner: Runner, size: Size, since: datetime) -> None:
    record = read_record()
    suites = [suite for suite in definitions.suites.values() if size in (Size.FULL, suite.smallest_size)]
    done = [suite for suite in suites if has_passed(suite, size, runner.digests[suite.name], record, since)]
    if done:
        print(f"Passed with their present files (SINCE=now runs them again): {' '.join(suite.name for suite in done)}")
    if since != NEVER:
        print(f"To resume this run, give SINCE={since.astimezone(UTC):%Y-%m-%dT%H:%M:%S}")
    runner.run([(suite, size) for suite in suites if suite not in done])


def _run_ci(definitions: Definitions, runner: Runner, began: float) -> None:
    plan, budget, tests_began = _plan(definitions), definitions.budget, time.monotonic()
    if plan.overdue:
        raise SuitesError(_overdue(plan))
    runner.run_fast_tests()
    chosen, waiting = [*plan.core, *plan.changed], plan.optional
    runner.run([(suite, Size.USUAL) for suite in chosen], meanwhile=lambda: runner.make("check"))
    stated = budget.test_seconds + budget.other_seconds + stated_seconds(chosen)
    while not runner.counts["failed"]:
        now = time.monotonic()
        chosen = next_optional(waiting, began + budget.limit_seconds - now, (now - tests_began) / stated)
        if not chosen:
            break
        runner.run([(suite, Size.USUAL) for suite in chosen])
        stated += stated_seconds(chosen)
        waiting = [suite for suite in waiting if suite not in chosen]
    print()
    reason = "after a failure" if runner.counts["failed"] else "for lack of time"
    print(f"Unchanged suites left out {reason}: {' '.join(suite.name for suite in waiting) or 'none'}")
    long_only = " ".join(suite.name for suite in plan.long_only)
    print(f"Suites left out because they have only a full size: {long_only or 'none'}")
    _print_full_passes(definitions)


def _print_results(runner: Runner, began: float) -> None:
    rows: list[tuple[str, ...]] = [("suite", "size", "result", "seconds", "stated", "passed", "failed", "skipped", "")]
    for each in runner.results:
        counts = (str(each.counts[kind]) if each.counts else "" for kind in ("passed", "failed", "skipped"))
        note = each.problem or (each.remark and f"not recorded: {each.remark}")
        times = f"{each.seconds:.0f}", str(each.stated_seconds or "")
        rows.append((each.name, each.size or "", "FAILED" if each.problem else "passed", *times, *counts, note))
    print()
    if runner.results:
        _print_table(rows, numbers=range(3, 8))
    minutes, seconds = divmod(round(time.monotonic() - began), 60)
    print(f"\n{minutes} min {seconds} s in all. Stated seconds are those of CI's machine.")
    print(", ".join(f"{runner.counts[kind]} {kind}" for kind in ("passed", "failed", "skipped")), flush=True)


def _print_table(rows: Sequence[Sequence[str]], numbers: range) -> None:
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        cells = ((str.rjust if index in numbers else str.ljust)(cell, widths[index]) for index, cell in enumerate(row))
        print("  ".join(cells).rstrip())


def _write_times(definitions: Definitions, factor: float) -> int:
    if not 0 < factor < math.inf:
        raise SuitesError(f"the factor must be above 0, not {factor}")
    text = SUITES_FILE.read_text()
    for (name, size), last in read_record().items():
        if suite := definitions.suites.get(name):
            seconds = 10 * max(1, math.ceil(last.seconds * factor / 10))
            print(f"{name}, {size} size: {suite.seconds_at(size)} -> {seconds} s")
            text = with_seconds(text, name, size, seconds)
    SUITES_FILE.write_text(text)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
