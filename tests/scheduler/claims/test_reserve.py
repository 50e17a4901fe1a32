"""Room that is kept free for the loss of a host or a zone."""

from __future__ import annotations

import pytest

from scheduler.errors import Conflict
from scheduler.placement.claim import Batch, Claim, HostLimit, HostShare, Role, Size

HOSTS = {name: name for name in "abcd"}
ZONES = {"a": "z1", "b": "z1", "c": "z2", "d": "z2"}


def claim(claims, name, host, memory_mib, domains, vcpus=1, role=Role.HELD) -> None:
    wanted = Claim(name, "p", HostShare(host, memory_mib, vcpus), role=role)
    claims.commit(Batch(f"{name}-{host}", (wanted,), domains=domains))


@pytest.fixture
def claims(make_claims):
    """Four hosts with 10 MiB and 10 vCPUs."""
    made = make_claims()
    made.set_limits(HostLimit(name, 10, 10) for name in HOSTS)
    return made


@pytest.mark.parametrize(("memory_mib", "vcpus"), [(6, 1), (1, 6)])
def test_scattered_room_is_no_room(claims, memory_mib, vcpus):
    """The fourth server is refused although the sums would allow it, and nothing is claimed for it."""
    for host in "abc":
        claim(claims, host, host, memory_mib, HOSTS, vcpus)
    with pytest.raises(Conflict, match="kept free"):
        claim(claims, "d", "d", memory_mib, HOSTS, vcpus)
    assert not claims.of("d")
    claim(claims, "small", "d", 4, HOSTS, 4)


def test_a_zone_needs_room_outside_itself(claims):
    """What passes for hosts does not pass for zones."""
    for host in "ab":
        claim(claims, host, host, 10, ZONES)
    with pytest.raises(Conflict):
        claim(claims, "c", "c", 1, ZONES)
    claim(claims, "c", "c", 1, HOSTS)


def test_growth_keeps_the_room_and_shrinking_always_works(claims):
    """Also while a closed host has used up the reserve."""
    for host in "abcd":
        claim(claims, host, host, 4, HOSTS)
    claims.resize("a", Size(6, 1, {}, HOSTS))
    with pytest.raises(Conflict):
        claims.resize("a", Size(7, 1, {}, HOSTS))
    claims.set_limits(HostLimit(name, 10, 10, is_open=False) for name in "bcd")
    claims.resize("a", Size(5, 1, {}, HOSTS))


def test_a_move_may_take_the_room(claims):
    """That is what it is kept for."""
    for host in "abc":
        claim(claims, host, host, 10, HOSTS)
    claim(claims, "a", "d", 10, HOSTS, role=Role.TARGET)
    assert claims.finish_move(["a"]).claims[0].host.host_id == "d"
