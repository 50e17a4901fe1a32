"""What a drill concludes from its probes."""

from ringstead.health.drill.report import Rehearsal, Requests, Workload


def probed(failing: range) -> Requests:
    requests = Requests()
    for second in range(80):
        requests.add(second, second + 0.1, ok=second not in failing)
    return requests


def watched(*sightings: tuple[str, float]) -> Workload:
    workload = Workload("web", "n1")
    for host, now_s in sightings:
        workload.see(host, now_s, ["n1"] if now_s < 60 else [])
    return workload


def first_line(**seen) -> tuple[str, bool]:
    return next(Rehearsal(60, **seen).lines())[1:]


def test_an_interruption_passes_only_if_it_ends_during_the_cut():
    """Otherwise the healing has ended it, and not a failover."""
    assert first_line(clients={"controller": probed(range(0))}) == ("answered throughout", True)
    assert first_line(clients={"controller": probed(range(14))}) == ("no answer for 14 s", True)
    assert first_line(clients={"controller": probed(range(62))}) == (
        "no answer for 62 s, until the zone was back",
        False,
    )


def test_no_request_for_an_object_may_fail():
    """One is enough to fail the drill."""
    text = "80 writes and reads, 1 failed, the slowest took 0.1 s"
    assert first_line(clients={"objects": probed(range(5, 6))}) == (text, False)


def test_a_server_in_the_zone_is_down_whatever_the_controller_believes():
    """It is back when it is first seen on another host."""
    moved = watched(("n1", 0), ("n1", 5), ("", 20), ("n2", 31), ("n2", 70))
    assert first_line(servers={"id": moved}) == ("web restarted on n2 after 31 s", True)
    stayed = watched(("n1", 0), ("n1", 65))
    assert first_line(servers={"id": stayed}) == ("web ran again on n1 after 65 s, only once the zone was back", False)
    assert first_line(servers={"id": watched(("n2", 31), ("", 70))}) == ("web is still down", False)


def test_a_drill_without_recovery_fails():
    """It says what is left."""
    assert first_line(left_over="node n1 is down") == ("not complete: node n1 is down", False)
