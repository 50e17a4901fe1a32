"""`OS::Trove::Instance`, with model guests."""

from __future__ import annotations

import pytest
import trio

from scheduler.answers.databases import LogicalDatabase
from scheduler.errors import ServiceError
from scheduler.requests.database_contents import AddLogicalDatabases
from scheduler.requests.databases import CreateDatabaseBackup, ListDatabases, ResizeDatabase
from scheduler.requests.stack_plans import PlanStack
from tests.support.databases import database_cloud
from tests.support.stacks import running_stacks, source_of

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("autojump_clock")]
APP = {"name": "app", "password": "first-secret", "databases": ["shop"]}
USUAL = {
    "flavor": "small",
    "size": 1,
    "networks": [{"network": "app"}],
    "databases": [{"name": "shop"}],
    "users": [APP],
}
FAILS = {"type": "OS::Heat::TestResource", "properties": {"fail": True}, "depends_on": "db"}


def template(*, fails: bool = False, **properties) -> dict:
    resources = {"db": {"type": "OS::Trove::Instance", "properties": USUAL | properties}}
    return {"resources": resources | ({"bad": FAILS} if fails else {})}


@pytest.fixture
async def both():
    async with database_cloud() as cloud, running_stacks(cloud.service) as stacks:
        yield cloud, stacks


async def instance_of(cloud, stacks):
    return await cloud.show((await stacks.ids("s"))["db"])


async def test_an_instance_is_updated_in_place(both):
    """What no template has named stays, and no password is shown."""
    cloud, stacks = both
    await stacks.create("s", template())
    before = await instance_of(cloud, stacks)
    data = cloud.guest(before).data
    verifier = data.users["app"][0]
    await cloud.ask(AddLogicalDatabases(before.record.id, "demo", (LogicalDatabase("by-hand"),)))
    users = [{**APP, "password": "second-secret", "databases": ["logs"]}, {**APP, "name": "clerk"}]
    changed = template(
        name="renamed", flavor="medium", size=2, databases=[{"name": "shop"}, {"name": "logs"}], users=users
    )
    plan = await stacks.do(PlanStack, "s", source_of(changed))
    assert [(each.action, each.reason, each.data_at_risk) for each in plan.resources] == [("update", "it restarts", "")]
    await stacks.update("s", changed)
    after = await cloud.show(before.record.id)
    assert (after.record.name, after.record.flavor, after.record.size_bytes) == ("renamed", "medium", 2 << 30)
    assert data.databases.keys() == {"shop", "logs", "by-hand"}
    assert {name: rights for name, (_, rights) in data.users.items()} == {"app": ["logs"], "clerk": ["shop"]}
    assert data.users["app"][0] != verifier
    attributes = await stacks.attributes("s", "db")
    assert attributes["href"] == f"https://api.test/database/v1.0/demo/instances/{after.record.id}"
    assert attributes["hostname"] == (after.host_name or after.address)
    assert "-secret" not in repr((plan, await stacks.events("s"), await stacks.resources("s")))
    await cloud.do(ResizeDatabase(after.record.id, "demo", "small"))
    assert "flavor" in (await stacks.check("s", "CHECK_FAILED")).reason
    await stacks.delete("s")
    assert not await cloud.ask(ListDatabases("demo"))


async def test_data_goes_only_with_consent(both):
    """A replacement, a removal and a dropped database are refused before the update begins."""
    cloud, stacks = both
    await stacks.create("s", template(name="main"))
    emptied = template(name="main", databases=[], users=[])
    for changed, data in (
        (template(networks=[{"network": "app", "fixed_ip": "10.0.0.99"}]), "database instance main"),
        ({"resources": {}}, "database instance main"),
        (emptied, "the database shop"),
    ):
        with pytest.raises(ServiceError, match=f"would destroy {data}"):
            await stacks.update("s", changed)
    await stacks.update("s", emptied, destroy_data=("db",))
    data = cloud.guest(await cloud.show("main")).data
    assert (data.databases, data.users) == ({}, {})


async def test_a_drop_that_no_plan_foresees_is_refused_too(both):
    """The list comes from another resource."""
    cloud, stacks = both

    def listing(names):
        found = template(databases={"get_attr": ["names", "value"]}, users=[])
        value = [{"name": {"get_attr": ["made", "output"]}}] if names else []
        found["resources"]["made"] = {"type": "OS::Heat::TestResource", "properties": {"value": names}}
        found["resources"]["names"] = {"type": "OS::Heat::Value", "properties": {"value": value}}
        return found

    await stacks.create("s", listing("shop"))
    assert (
        "would destroy the database shop" in (await stacks.update("s", listing("logs"), expect="UPDATE_FAILED")).reason
    )
    assert cloud.guest(await instance_of(cloud, stacks)).data.databases.keys() == {"shop"}


async def test_a_rollback_destroys_no_data(both):
    """It keeps a new instance, a new database and a larger disk. It takes back users and rights."""
    cloud, stacks = both
    failed = await stacks.create("s", template(fails=True), expect="ROLLBACK_FAILED", rolls_back=True)
    assert "would destroy database instance" in failed.reason
    first = await instance_of(cloud, stacks)
    await stacks.update("s", template())
    users = [{**APP, "databases": ["shop", "logs"]}, {**APP, "name": "clerk"}]
    more = template(fails=True, size=2, databases=[{"name": "shop"}, {"name": "logs"}], users=users)
    await stacks.update("s", more, expect="ROLLBACK_COMPLETE", rolls_back=True, destroy_data=("db",))
    data = cloud.guest(first).data
    assert (await instance_of(cloud, stacks)).record.id == first.record.id
    assert data.databases.keys() == {"shop", "logs"}
    assert {name: rights for name, (_, rights) in data.users.items()} == {"app": ["shop"]}


async def test_a_restore_gets_the_users_of_its_template(both):
    """The engine starts again in the middle, and makes no second instance."""
    cloud, stacks = both
    old = await cloud.create("old")
    cloud.guest(old).commit("a row")
    await cloud.ask(CreateDatabaseBackup("named", "demo", "old"))
    await cloud.do(ResizeDatabase("old", "demo", "medium"))
    await stacks.create("s", template(restore_point="named", networks=[]), expect=None)
    while len(await cloud.ask(ListDatabases("demo"))) < 2:
        await trio.sleep(0.01)
    await stacks.crash()
    stacks.start()
    await stacks.settled("s", "CREATE_COMPLETE")
    guest = cloud.guest(await instance_of(cloud, stacks))
    assert (guest.values, [*guest.data.users], len(await cloud.ask(ListDatabases("demo")))) == (["a row"], ["app"], 2)


async def test_a_plan_says_what_cannot_work(both):
    """Each mistake has its own sentence."""
    _, stacks = both
    await stacks.create("s", template(size=2))
    for name, properties, words in (
        ("new", {"replica_of": "other"}, "no replicas"),
        ("new", {"networks": []}, "one network"),
        ("new", {"networks": [{"port": "p"}]}, "its own port"),
        ("new", {"datastore_type": "mysql"}, "postgresql"),
        ("new", {"datastore_version": "9"}, "use one of 15"),
        ("new", {"databases": []}, "must be in `databases`"),
        ("new", {"users": [APP, APP]}, "same name"),
        ("new", {"size": 5000}, "GiB"),
        ("s", {"size": 1}, "can't shrink"),
        ("s", {"size": 2, "databases": [{"name": "shop", "collate": "C"}]}, "can't change"),
    ):
        try:
            found = repr((await stacks.do(PlanStack, name, source_of(template(**properties)))).problems)
        except ServiceError as error:
            found = str(error)
        assert words in found


async def test_a_plan_finds_a_taken_address(both):
    cloud, stacks = both
    await cloud.create("other", address="10.0.0.77")
    for address, problem_count in (("10.0.0.77", 1), ("10.0.0.78", 0)):
        wanted = template(networks=[{"network": "app", "fixed_ip": address}])
        plan = await stacks.do(PlanStack, "s", source_of(wanted))
        assert [address in each for each in plan.problems] == [True] * problem_count
