"""The tests that are generated from the tables of this package."""

from __future__ import annotations

import pkgutil
from dataclasses import replace
from importlib import import_module
from pathlib import Path

import pytest

from ringstead.api.compute.actions import _ACTIONS
from tests.ringstead.api.answers.compute_answers import EVACUATE, SERVER_ACTIONS, SERVER_PATH
from tests.ringstead.api.answers.shapes import by_version, changes, differences, for_admins, optional, since, until
from tests.ringstead.api.answers.time_stamps import StampCheck
from tests.ringstead.api.answers.tour import Tour
from tests.ringstead.api.test_host_failure import SERVICES, failure  # noqa: F401 (a fixture)

_NAMES = [each.name for each in pkgutil.iter_modules([str(Path(__file__).parent)]) if not each.name.startswith("test")]
_MODULES = {name: import_module(f"{__package__}.{name}") for name in _NAMES}
REFERENCES = {name: each.REFERENCE for name, each in _MODULES.items() if hasattr(each, "REFERENCE")}
RUNS = [(name, minor) for name, each in REFERENCES.items() for minor in (["all"] if each.one_cloud else each.minors)]
EVACUATION = replace(REFERENCES["compute"], answers={f"POST {SERVER_PATH}/action evacuate": EVACUATE})
SHAPE = {
    "id": int,
    "tags": since(26, [str]),
    "old": until(9, optional(str | None)),
    "host": for_admins(str),
    "flavor": by_version({0: {"id": str}, 47: {str: float}}),
}


@pytest.mark.parametrize("name", REFERENCES)
def test_the_table_has_every_route(name):
    """A new route can't be added without saying what it answers."""
    api = REFERENCES[name].api
    parts = [each for each in REFERENCES.values() if each.api is api]
    same_as = next((each.same_as for each in parts if each.same_as is not str), str)
    routes = {f"{route.method} {same_as(route.path) or '/'}" for route in api.routes}
    assert {" ".join(entry.split()[:2]) for each in parts for entry in each.answers} == routes


@pytest.mark.slow
@pytest.mark.parametrize(("name", "minor"), RUNS)
async def test_answers_are_those_of_the_reference(name, minor, tmp_path):
    """Every route has the status, headers and fields of its microversion, no other fields, and its time stamps."""
    reference, ids, problems = REFERENCES[name], {}, []
    async with reference.serve(tmp_path) as api:
        alice, root = await api.user(), await api.user(name="root", admin=True)
        for each in reference.minors if minor == "all" else [minor]:
            tour = Tour(reference, api, alice, root, each, ids)
            await reference.tour(tour)
            missed = [route for route in reference.answers.keys() - tour.called if tour.has(route) and tour.due(route)]
            problems += [f"at {each}, {line}" for line in (*tour.problems, *(f"{r}: not called" for r in missed))]
    assert not problems, "\n".join(dict.fromkeys(problems))


def test_the_table_has_every_action_of_a_server():
    """They share one route, so the check of routes would miss a new one."""
    assert {*SERVER_ACTIONS, "evacuate"} == _ACTIONS.keys()


@pytest.mark.slow
@pytest.mark.parametrize("minor", EVACUATION.minors)
async def test_an_evacuation_answers_as_in_the_reference(minor, failure):  # noqa: F811 (the fixture)
    """Its body ends with microversion 2.14."""
    api, (route,) = failure.api, EVACUATION.answers
    root = await api.user(name="root", admin=True)
    await failure.silence()
    failure.site.off.add("h1")
    await root.put(f"{SERVICES}/h1", json={"forced_down": True}, headers={"OpenStack-API-Version": "compute 2.53"})
    tour = Tour(EVACUATION, api, root, root, minor, {"server": (await api.cloud.server("web")).record.id})
    await tour.call(route, {"evacuate": {"onSharedStorage": True} if minor < 14 else {}}, admin=True)
    assert not tour.problems


def test_each_kind_of_difference_is_found():
    """Missing, early, late, secret and mistyped fields are reported, and Ringstead's own are not."""
    value = {"id": True, "tags": [], "old": None, "host": "h", "flavor": {}, "ringstead:more": 1}
    assert list(differences(value, SHAPE, 10, admin=False)) == [
        "body.id is True, not 'int'",
        "body.flavor.id is missing",
        "body.host is not in the reference",
        "body.old is not in the reference",
        "body.tags is not in the reference",
    ]
    assert not list(differences({"id": 1, "tags": ["a"], "host": "h", "flavor": {"ram": 1}}, SHAPE, 47, admin=True))
    assert {10, 26, 47} <= changes(SHAPE)


def test_a_missing_time_stamp_is_found():
    """At any depth and in any API. Where a stamp begins as null, an update must set it."""
    body = {"things": [{"name": None, "parts": [{"seen_at": ""}], "created": "2027-01-01T00:00:00Z"}]}
    assert list(StampCheck("new").problems("GET", body)) == [
        "body.things[].parts[].seen_at is '', and OpenStack gives a time"
    ]
    check, port = StampCheck("baremetal"), {"uuid": "a", "updated_at": None}
    assert [len(list(check.problems(method, port))) for method in ("POST", "GET", "PATCH", "GET")] == [0, 0, 1, 1]
