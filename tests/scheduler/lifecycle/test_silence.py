"""When the controller may fence a host by itself."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from scheduler.drivers.fencing import Signs
from scheduler.drivers.hypervisor import HostFacts
from scheduler.lifecycle.failover.silence import STEP_S_MAX, PollResult, Silence, after_poll


def hosts(states: str) -> list[HostFacts]:
    """One host for each letter: up, silent or fenced."""
    return [HostFacts(str(n), "", "", 1, 1, 0, 1, True, s == "u", fenced=s == "f") for n, s in enumerate(states)]


POLLS = st.builds(
    PollResult,
    st.sampled_from(["suu", "suu", "suu", "suuf", "ssu", "su", "suf", "sss", "ssuu"]).map(hosts),
    st.sampled_from([Signs.NONE] * 12 + list(Signs)),
    st.sampled_from([False] * 9 + [True]),
    st.booleans(),
)


@given(st.lists(st.tuples(POLLS, st.sampled_from([-5.0, 5.0, 20.0, 1e9])), max_size=30))
def test_only_an_unbroken_watched_silence_fences(history: list[tuple[PollResult, float]]) -> None:
    """A host is fenced exactly when looks without any doubt span the whole time, and a server would gain by it."""
    silence, watched = Silence(), list[float]()
    for poll, elapsed_s in history:
        silence = after_poll(silence, poll, elapsed_s, 30)
        up, silent = (sum(h.live is live and not h.fenced for h in poll.hosts) for live in (True, False))
        clear = poll.signs is Signs.NONE and up > silent and not poll.in_maintenance
        watched = [*watched, min(max(elapsed_s, 0), STEP_S_MAX)] if clear else []
        assert (not silence.obstacle) == (sum(watched[1:]) >= 30 and poll.restartable)


def test_a_controller_that_was_stopped_has_not_watched() -> None:
    """An hour between two polls does not fence; steady looks do."""
    poll = PollResult(hosts("suu"), Signs.NONE, in_maintenance=False, restartable=True)
    silence = after_poll(after_poll(Silence(), poll, 5, 60), poll, 3600, 60)
    assert silence.obstacle == "it has been silent for 20 of 60 s"
    for _ in range(8):
        silence = after_poll(silence, poll, 5, 60)
    assert silence.obstacle == ""
