"""When the controller may fence a host by itself."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from scheduler.drivers.fencing import Signs
from scheduler.drivers.hypervisor import HostFacts
from scheduler.lifecycle.silence import STEP_S_MAX, Look, Silence, after_look


def hosts(states: str) -> list[HostFacts]:
    """One host for each letter: up, silent or fenced."""
    return [HostFacts(str(n), "", "", 1, 1, 0, 1, True, s == "u", fenced=s == "f") for n, s in enumerate(states)]


LOOKS = st.builds(
    Look,
    st.sampled_from(["suu", "suu", "suu", "suuf", "ssu", "su", "suf", "sss", "ssuu"]).map(hosts),
    st.sampled_from([Signs.NONE] * 12 + list(Signs)),
    st.sampled_from([False] * 9 + [True]),
    st.booleans(),
)


@given(st.lists(st.tuples(LOOKS, st.sampled_from([-5.0, 5.0, 20.0, 1e9])), max_size=30))
def test_only_an_unbroken_watched_silence_fences(history: list[tuple[Look, float]]) -> None:
    """A host is fenced exactly when looks without any doubt span the whole time, and a server would gain by it."""
    silence, watched = Silence(), list[float]()
    for look, elapsed_s in history:
        silence = after_look(silence, look, elapsed_s, 30)
        up, silent = (sum(h.live is live and not h.fenced for h in look.hosts) for live in (True, False))
        clear = look.signs is Signs.NONE and up > silent and not look.in_maintenance
        watched = [*watched, min(max(elapsed_s, 0), STEP_S_MAX)] if clear else []
        assert (not silence.obstacle) == (sum(watched[1:]) >= 30 and look.restartable)


def test_a_controller_that_was_stopped_has_not_watched() -> None:
    """An hour between two looks does not fence; steady looks do."""
    look = Look(hosts("suu"), Signs.NONE, in_maintenance=False, restartable=True)
    silence = after_look(after_look(Silence(), look, 5, 60), look, 3600, 60)
    assert silence.obstacle == "it has been silent for 20 of 60 s"
    for _ in range(8):
        silence = after_look(silence, look, 5, 60)
    assert silence.obstacle == ""
