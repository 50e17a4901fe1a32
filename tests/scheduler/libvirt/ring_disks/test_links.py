"""What a writer remembers of copies that did not answer."""

import trio

from scheduler.libvirt.ring_disks.links import Failures


async def test_the_timeout_doubles_for_a_slow_copy_and_starts_again_later(autojump_clock):
    """So a guest that has seen many outages does not wait minutes in the next one."""
    failures, waited_s = Failures(), []
    for _ in range(6):
        waited_s.append(failures.timeout_s)
        await trio.sleep(waited_s[-1])
        failures.note_timeout(waited_s[-1])
    await trio.sleep(3600)
    assert [*waited_s, failures.timeout_s] == [10, 20, 40, 80, 160, 160, 10]


def test_a_copy_is_slow_once_it_is_late_for_an_election_after_a_lag():
    """A copy that was only away promises in time, and begins anew."""
    failures = Failures()
    for store in "bc":
        failures.note_lag(store)
    failures.note_promise("b", is_late=False)
    for store in "bc":
        failures.note_promise(store, is_late=True)
    assert failures.slow == {"c"}
