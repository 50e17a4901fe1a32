"""Which copies of disks on the ring are replaced, and when. The name of a store begins with its zone."""

from dataclasses import replace

from scheduler.drivers.replication import CopyFacts, CopyState, Replication
from scheduler.errors import NoValidSr
from scheduler.lifecycle.ring_upkeep.replacements import (
    INCOMING_S_MAX,
    INTERVAL_S_MAX,
    MOVES_MAX,
    STALL_S_MAX,
    Group,
    absences_after_poll,
    plan_replacements,
    stalls_after_poll,
)

STATES = {"?": CopyState.AWAY, "!": CopyState.FAILED, "~": CopyState.BEHIND, "*": CopyState.BEHIND}


def copy(text):
    return CopyFacts(text.rstrip("?!~*"), STATES.get(text[-1], CopyState.CURRENT), is_slow=text.endswith("*"))


def group(copies, incoming="", outgoing="", name="web"):
    replication = Replication(name, tuple(map(copy, copies.split())), copy(incoming) if incoming else None, outgoing)
    return Group(name, name, 1, replication)


def plan(*groups, absent_s=600.0, leaving=(), stores=("4", "5"), after_s=600.0, stalled_s=0.0):
    def choose(group, kept, avoided, taken):
        for sr in stores:
            if sr not in avoided and sr[0] not in {each[0] for each in kept}:
                return sr
        raise NoValidSr("no store", {})

    absences = dict.fromkeys(absences_after_poll({}, groups, 0.0), absent_s)
    stalls = dict.fromkeys(stalls_after_poll({}, groups, 0.0), (None, stalled_s))
    return plan_replacements(groups, absences, stalls, leaving, after_s, choose)


def steps(*groups, **more):
    return [(step.old, step.new) for step in plan(*groups, **more).steps]


def test_a_copy_is_replaced_once_it_has_been_away_or_failed_long_enough():
    """Not before, not while it is being repaired, and not if the operator has said never."""
    assert steps(group("1 2 3?")) == steps(group("1 2 3!")) == [("3", "4")]
    assert steps(group("1 2 3?"), absent_s=599) == steps(group("1 2 3~")) == steps(group("1 2 3?"), after_s=0) == []
    assert steps(group("1 2 3?"), stores=["3b"]) == [("3", "3b")], "its host was reinstalled"
    assert plan(group("1 2 3?"), stores=["2b"]).obstacles == {"web": "no store"}


def test_a_copy_that_stays_slow_is_replaced_like_a_failed_one():
    """Never with fewer than two current copies, and a slow incoming copy is not given up."""
    assert steps(group("1 2 3*")) == [("3", "4")]
    assert steps(group("1 2 3*"), absent_s=599) == steps(group("1 2 3*"), after_s=0) == []
    assert steps(group("1 2? 3*")) == steps(group("1 2~ 3*")) == steps(group("1 2* 3*")) == []
    assert steps(group("1 2 3*", incoming="4*", outgoing="3")) == []
    waiting = plan(group("1 2 3*"), leaving=["1"], after_s=0)
    assert (waiting.steps, waiting.obstacles) == ([], {"web": "another of its copies is too slow"})


def test_only_time_that_was_watched_counts():
    """A pause of the controller counts little. Failures add up until the copy is current again."""
    seen = {}
    for copies, elapsed_s in (("3?", 1e9), ("3?", 1e9), ("3~", 5), ("3!", 2)):
        seen = absences_after_poll(seen, [group(f"1 2 {copies}")], elapsed_s)
    assert seen == {("web", "3"): INTERVAL_S_MAX + 2}
    assert absences_after_poll(seen, [group("1 2? 3?")], 2) == seen, "not without a majority"
    assert absences_after_poll(seen, [group("1 2 3")], 2) == {}


def test_nothing_is_replaced_without_two_current_copies():
    """Only a disk without a majority has an obstacle; the other one waits for its repair."""
    assert steps(group("1 2? 3?")) == steps(group("1 2~ 3?")) == []
    assert plan(group("1 2? 3?")).obstacles == {"web": "too few of its copies answer"}
    assert plan(group("1 2~ 3?")).obstacles == {}


def test_a_current_copy_moves_only_while_all_are_current():
    """A lost copy goes first, also in the place of a move that has begun."""
    assert steps(group("1 2 3"), leaving=["1"]) == [("1", "4")]
    assert steps(group("1 2 3~"), leaving=["1"]) == steps(group("1 2 3?"), leaving=["1"], absent_s=1) == []
    assert steps(group("1 2 3?"), leaving=["1"]) == [("3", "4")]
    assert steps(group("1 2 3?", "4~", "1"), leaving=["1"]) == [("3", "4")]
    assert steps(group("1 2 3?", "1b~", "1"), leaving=["1"], stores=["1b"]) == []


def test_a_few_move_at_once_and_lost_copies_do_not_wait_for_the_others():
    """Moves that cannot go on take no turn."""
    draining = [group("1 2 3", name=f"d{number}") for number in range(9)]
    lost = [group("2 3 6?", name=f"l{number}") for number in range(9)]
    begun = [group("1 2 3", "4~", "1", f"b{number}") for number in range(MOVES_MAX)]
    stuck = [group("2 3? 6?", "4~", "6", f"s{number}") for number in range(MOVES_MAX)]
    assert steps(*draining, leaving=["1"]) == [("1", "4")] * MOVES_MAX
    assert steps(*draining, *begun, leaving=["1"]) == []
    assert steps(*draining, *begun, *stuck, *lost, leaving=["1"]) == [("6", "4")] * MOVES_MAX


def test_a_replacement_is_given_up_when_its_target_fails_or_it_is_not_needed():
    """Another store takes over if there is one. Otherwise it is cancelled."""
    assert steps(group("1 2 3?", "4~", "3")) == steps(group("1 2 3?", "4?", "3"), absent_s=INCOMING_S_MAX - 1) == []
    assert steps(group("1 2 3?", "4?", "3")) == [("3", "5")]
    assert steps(group("1 2 3?", "4!", "3"), stores=["4"]) == steps(group("1 2 3", "4~", "3")) == [("3", "3")]


def with_last_copy(**changes):
    whole = group("1 2 3~")
    *others, last = whole.replication.copies
    return replace(whole, replication=replace(whole.replication, copies=(*others, replace(last, **changes))))


def test_a_repair_that_does_not_end_is_an_obstacle():
    """Whether a move waits for it or it fills the new copy. Such a move takes no turn from the others."""
    for waiting in (group("1 2 3~"), group("1 2~ 3~"), group("1 2 3", "4~", "1")):
        assert plan(waiting, leaving=["1"], stalled_s=STALL_S_MAX - 1).obstacles == {}
        assert "makes no progress" in plan(waiting, leaving=["1"], stalled_s=STALL_S_MAX).obstacles["web"]
    assert "cannot be repaired: no room" in plan(with_last_copy(problem="no room"), leaving=["1"]).obstacles["web"]
    assert plan(group("1 2 3~"), stalled_s=STALL_S_MAX).obstacles == {}, "no copy has to move"
    stuck = [group("1 2 3", "4~", "1", f"s{number}") for number in range(MOVES_MAX)]
    assert steps(*stuck, group("1 2 3"), leaving=["1"], stalled_s=STALL_S_MAX) == [("1", "4")]


def test_any_progress_ends_a_stall():
    """A pause of the controller counts little."""
    stalls, seen = {}, []
    for progress, elapsed_s in ((0.1, 5), (0.1, 5), (0.1, 1e9), (0.2, 5)):
        stalls = stalls_after_poll(stalls, [with_last_copy(progress=progress)], elapsed_s)
        seen.append(stalls["web", "3"][1])
    assert seen == [0, 5, 5 + INTERVAL_S_MAX, 0]
