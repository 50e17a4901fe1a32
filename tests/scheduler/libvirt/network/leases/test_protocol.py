"""The lease protocol in a simulation: seeded faults, and single scenarios."""

from collections import Counter
from dataclasses import replace
from uuid import UUID

import pytest

from scheduler.libvirt.network.leases import protocol
from scheduler.libvirt.network.leases.messages import Ask, Fitness, Vote, digest, seal, unseal
from scheduler.libvirt.network.leases.protocol import LEASES_MAX
from scheduler.libvirt.network.leases.voters import Voters
from tests.scheduler.libvirt.network.leases.simulation import Host, TwoHolders, World, simulate
from tests.support.sizes import full_size_only

ROUTER = "router-0"


def running(host_count: int, router_count: int = 1) -> tuple[World, Host, list[Host]]:
    """A quiet cluster, the holder of ROUTER, and the other hosts."""
    world = World(1, host_count, router_count)
    world.run(5)
    holder = world.hosts[world.holders()[ROUTER]]
    return world, holder, [each for each in world.hosts.values() if each is not holder]


@pytest.mark.parametrize("seed", range(10))
def test_no_router_has_two_hosts_and_each_has_one_after_the_faults(seed: int) -> None:
    """See the simulation's fault model."""
    simulate(seed)


@full_size_only
@pytest.mark.slow
def test_many_more_seeds() -> None:
    """The same invariants."""
    for seed in range(10, 400):
        print("seed", seed)
        simulate(seed)


def _at_once(self: Voters, members: frozenset[str], fenced_boot: str, change=Voters.change) -> bool:
    is_changed = change(self, members, fenced_boot)
    self.history = replace(self.history, groups=frozenset({members}), is_informed=True)
    return is_changed


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "name", "bug"),
    [
        pytest.param(Voters, "change", _at_once, id="new voters count at once", marks=full_size_only),
        pytest.param(Voters, "can_give", Voters.can_renew, id="half may take"),
        pytest.param(protocol, "LEASE_S", 9.0, id="a lease outlasts its promises"),
    ],
)
def test_the_simulation_finds_a_planted_bug(
    monkeypatch: pytest.MonkeyPatch, owner: object, name: str, bug: object
) -> None:
    """A simulation that finds nothing proves nothing."""
    monkeypatch.setattr(owner, name, bug)
    with pytest.raises(TwoHolders):  # noqa: PT012
        for seed in range(1, 300, 5):
            simulate(seed)


def test_routers_spread_evenly_and_do_not_move_back() -> None:
    """Only the dead host's routers move, within nine seconds, and they stay when it returns."""
    world, holder, _ = running(3, 300)
    before = world.holders()
    assert all(90 <= count <= 110 for count in Counter(before.values()).values())
    world.power_cut(holder)
    world.run(9)
    after = world.holders()
    assert {key for key in before if before[key] != after[key]} == {k for k in before if before[k] == holder.name}
    assert all(135 <= count <= 165 for count in Counter(after.values()).values())
    world.start(holder)
    world.send_plan()
    world.run(20)
    assert world.holders() == after


@pytest.mark.parametrize("seed", range(5))
def test_the_first_host_to_be_ready_does_not_take_all_routers(seed: int) -> None:
    """The hosts of a new cluster start one after the other."""
    world = World(seed, 3, 30)
    for host in world.hosts.values():
        host.agent = None
    for host in world.hosts.values():
        world.run(world.random.uniform(0.3, 1.5))
        world.start(host)
    world.run(6)
    assert sorted(Counter(world.holders().values()).values())[-1] <= 13
    assert len(world.holders()) == 30


def test_an_idle_host_sends_one_request_to_each_other_host_every_two_seconds() -> None:
    """However many routers there are."""
    world, _, _ = running(3, 50)
    world.sent.clear()
    world.run(20)
    assert len(world.sent) <= 3 * 2 * 11


def test_the_only_host_needs_no_agent_and_keeps_its_routers_when_others_join() -> None:
    """The new hosts are a majority, and still take nothing while the first is silent."""
    world, holder, _ = running(1)
    holder.agent = None
    world.join(), world.join()
    world.send_plan()
    world.run(60)
    assert world.holders() == {ROUTER: holder.name}
    world.heal()
    world.run(15)
    world.power_cut(holder)
    world.run(9)
    assert world.holders()[ROUTER] != holder.name


def test_the_only_host_gets_other_voters_after_some_have_come_and_gone() -> None:
    """Those never voted. Its router runs throughout, and afterwards fails over to the later hosts."""
    world, holder, _ = running(1)
    world.left = {world.join().name, world.join().name}
    holder.situation = replace(holder.situation, members=frozenset(world.hosts))
    world.run(1)
    world.join(), world.join()
    world.send_plan()
    for _ in range(100):
        world.run(0.2)
        assert world.holders() == {ROUTER: holder.name}
    world.power_cut(holder)
    world.run(9)
    assert ROUTER in world.holders()


def test_of_two_hosts_one_keeps_its_routers_and_takes_the_others_after_fencing() -> None:
    """It cannot tell a dead host from a cut cable."""
    world, holder, (other,) = running(2, 2)
    world.power_cut(other)
    world.run(30)
    assert world.holders() == {ROUTER: holder.name}
    world.fence(other)
    world.send_plan()
    world.run(1)
    assert list(world.holders().values()) == [holder.name] * 2


def test_fenced_hosts_that_return_together_do_not_outvote_the_survivor() -> None:
    """They were a majority of the list that they remember."""
    world, holder, others = running(3)
    for each in others:
        world.fence(each)
    world.send_plan()
    world.run(20)
    world.isolate(holder.name)
    for each in others:
        world.start(each)
    world.send_plan(*others)
    world.run(30)
    assert world.holders() == {ROUTER: holder.name}


@pytest.mark.parametrize(("host_count", "removed_count"), [(2, 1), (3, 1), (3, 2), (4, 2), (5, 3)])
def test_removed_hosts_that_run_on_give_way(host_count: int, removed_count: int) -> None:
    """They get no plan, and could renew or take leases among themselves. The others tell them, and wait for them."""
    for seed in range(8):
        world = World(seed, host_count, 6)
        world.run(10 + seed / 4)
        world.left = set(sorted(world.hosts)[:removed_count])
        world.send_plan()
        world.run(30)
        assert world.holders().keys() == world.versions.keys()
        assert world.left.isdisjoint(world.holders().values())


def test_a_removed_host_that_ran_alone_ends_its_endless_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    """It never reached the hosts that joined, so they run its router too until it hears of its removal."""
    world, holder, _ = running(1)
    world.join(), world.join()
    world.isolate(holder.name)
    world.send_plan()
    world.run(3)
    world.left, world.cut = {holder.name}, set()
    world.send_plan()
    with monkeypatch.context() as patch:
        patch.setattr(World, "holders", lambda _: {})
        world.run(15)
    world.run(30)
    assert world.holders().get(ROUTER) not in (None, holder.name)


def test_a_voter_that_has_rebooted_waits_for_its_forgotten_promises() -> None:
    """It is the only link between the holder and a third host."""
    world, holder, (voter, rival) = running(3)
    world.cut = {(holder.name, rival.name), (rival.name, holder.name)}
    world.run(20)
    world.isolate(holder.name)
    world.power_cut(voter)
    world.start(voter)
    world.run(14)
    assert world.holders() == {ROUTER: rival.name}


def test_routers_return_after_a_power_failure_that_one_host_does_not_survive() -> None:
    """The others wait for the controller's plan, but not for that host."""
    world, _, others = running(3)
    for each in world.hosts.values():
        world.power_cut(each)
    for each in others:
        world.start(each)
    world.run(20)
    assert not world.holders()
    world.send_plan()
    world.run(4)
    assert ROUTER in world.holders()


@pytest.mark.parametrize("host_count", [2, 3])
@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_host_with_an_outdated_plan_loses_the_router(host_count: int, is_deleted: bool) -> None:
    """One voter with a newer plan is enough. The holder's unchanged routers stay."""
    world, _, others = running(host_count, 6)
    expected = world.holders() | {ROUTER: others[0].name}
    world.versions[ROUTER] += 1
    if is_deleted:
        del world.versions[ROUTER], expected[ROUTER]
    world.send_plan(others[0])
    world.run(20)
    assert world.holders() == expected


def test_a_change_that_reaches_the_holder_late_moves_nothing() -> None:
    """Nor does the gate close meanwhile."""
    world, holder, others = running(3)
    world.versions[ROUTER] += 1
    for recipients in (others, [holder], others):
        world.send_plan(*recipients)
        for _ in range(25):
            world.run(0.1)
            assert world.holders() == {ROUTER: holder.name}


def test_a_draining_host_hands_over_unless_the_others_cannot_run_the_router() -> None:
    """It takes two seconds at most."""
    world, holder, (other,) = running(2)
    world.fitness = {other.name: Fitness.FAILING}
    world.send_plan()
    world.run(1)
    world.fitness[holder.name] = Fitness.DRAINING
    world.send_plan()
    world.run(10)
    assert world.holders() == {ROUTER: holder.name}
    del world.fitness[other.name]
    world.send_plan()
    world.run(2)
    assert world.holders() == {ROUTER: other.name}


def test_a_host_that_drains_just_after_it_has_won_a_router_does_not_ask_again() -> None:
    """The attempt that won the lease is over, although no tick has seen that yet."""
    world, _, _ = running(3)
    world.versions["new"] = 0
    world.send_plan()
    while not (winners := [each for each in world.hosts.values() if "new" in each.agent.held]):
        world.run(0.001)
    world.fitness[winners[0].name] = Fitness.DRAINING
    world.sent.clear()
    world.send_plan(winners[0])
    world.run(3)
    assert not [ask for _, ask in world.sent if ask.host == winners[0].name and "new" in ask.wanted]
    assert world.holders()["new"] != winners[0].name


def test_a_draining_host_keeps_a_router_that_the_others_plan_lacks() -> None:
    """It hands the router over when the plan arrives."""
    world, holder, (other,) = running(2)
    world.fitness[holder.name], world.versions["new"] = Fitness.DRAINING, 0
    world.send_plan(holder)
    world.run(12)
    for _ in range(20):
        world.run(0.5)
        assert world.holders().get("new") == holder.name
    world.send_plan()
    world.run(3)
    assert world.holders()["new"] == other.name


def test_replayed_requests_do_not_keep_a_dead_hosts_lease() -> None:
    """All that it ever sent comes again and again."""
    world, holder, _ = running(3)
    recorded = [(to, ask) for to, ask in world.sent if ask.host == holder.name]
    world.power_cut(holder)
    for _ in range(9):
        for to, ask in recorded:
            world.send(to, ask)
        world.run(1)
    assert ROUTER in world.holders()


def test_only_whole_messages_with_the_key_are_read() -> None:
    """Any changed byte, another key or no key gives nothing."""
    for message in (Ask("a", 1, 2, 3, 4, {"r": 5}, frozenset("x")), Vote("a", 1, 2, 3, 4, groups=(frozenset("ab"),))):
        sealed = seal(message, b"key")
        assert unseal(sealed, b"key") == message
        assert unseal(sealed, b"other") is unseal(seal(message, b""), b"") is unseal(b"", b"key") is None
        assert not any(
            unseal(sealed[:n] + bytes([sealed[n] ^ 1]) + sealed[n + 1 :], b"key") for n in range(len(sealed))
        )


def test_the_largest_round_fits_in_a_datagram() -> None:
    """With the ids that the controller makes."""
    ids = [str(UUID(int=digest(b"a%d" % n) << 72 | digest(b"b%d" % n) << 16 | n)) for n in range(LEASES_MAX * 2)]
    wanted = {key: digest(key.encode()) for key in ids[:LEASES_MAX]}
    assert len(seal(Ask(ids[0], 1, 2, 3, 4, wanted, failing=frozenset(ids[LEASES_MAX:])), b"key")) < 65_000
