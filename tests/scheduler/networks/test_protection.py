"""What the groups of release 0.2 mean on libvirt hosts."""

from __future__ import annotations

import shutil
import tarfile
from pathlib import Path

import pytest

from scheduler.drivers.network_plan import Rule
from scheduler.records import store
from scheduler.records.network.networks import RuleRecord
from scheduler.records.schema import open_database, sqlite_url
from scheduler.records.types import PoolRecord
from scheduler.requests import security_groups as groups
from tests.support.model_hosts import model_cloud, model_hosts

SAMPLE = Path(__file__).parents[2] / "compat/2/release.tar.xz"


@pytest.mark.medium
async def test_a_stored_group_allows_no_more_than_before(tmp_path: Path) -> None:
    """Also once the cluster has only libvirt hosts: no egress, no IPv6, and no members on other networks."""
    with tarfile.open(SAMPLE) as archive, (tmp_path / "controller.db").open("wb") as copy:
        shutil.copyfileobj(archive.extractfile("data-format-2/data/scheduler/controller.db"), copy)
    engine = open_database(sqlite_url(tmp_path / "controller.db"))
    with engine.begin() as connection:
        connection.execute(store.TABLES[PoolRecord].delete())
        ids = {rule.protocol: rule.id for rule in store.all_of(connection, RuleRecord)}
    engine.dispose()

    with model_hosts(1) as hosts:
        async with model_cloud(hosts, tmp_path) as cloud:
            [web] = (each.record.id for each in await cloud.ask(groups.ListSecurityGroups()))
            await cloud.ask(groups.UpdateSecurityGroup("web", "default", "renamed"))
            new = await cloud.ask(groups.CreateSecurityGroup("new", "default"))
            await cloud.ask(groups.ChangeServerGroups("web", "default", add=("new",)))
    assert set(hosts[0].plan.groups[web].rules) == {
        Rule(ids["tcp"], "ingress", 4, 6, 443, 443),
        Rule(ids["any"], "ingress", 4, remote_group_id=web, same_network=True),
    }
    assert {(rule.direction, rule.ip_version) for rule in hosts[0].plan.groups[new.id].rules} == {
        ("egress", 4),
        ("egress", 6),
    }
