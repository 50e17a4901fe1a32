"""PutBucketReplication, and who may use which remote."""

import json
from dataclasses import replace

import pytest
from botocore.exceptions import ClientError

from proxy.sites.errors import NotPermitted, SiteError
from proxy.store.bucket_settings.site_rules import Link, Rule
from tests.support.sites import running_site


@pytest.fixture
async def pair():
    """Two sites with a bucket each. The second is the remote `b` of the first, open to its project."""
    async with running_site() as here, running_site() as there:
        await here.create()
        await there.create()
        await here.sites.add_remote("b", there.server, ["main"])
        yield here, there


def configuration(target, role="b", **more):
    rule = {"ID": "r", "Status": "Enabled", "Filter": {}, "Destination": {"Bucket": f"arn:aws:s3:::{target}"}, **more}
    return {"Role": f"arn:aws:iam::000000000000:role/{role}", "Rules": [rule]}


async def refusal(site, written):
    with pytest.raises(ClientError) as raised:
        await site.put_bucket_replication(ReplicationConfiguration=written)
    return "{Code} {Message}".format(**raised.value.response["Error"])


@pytest.mark.medium
async def test_a_configuration_reads_back_and_takes_effect(pair):
    """Also its switch for existing objects, until it is deleted."""
    here, there = pair
    await here.put("a/old", Tagging="k=v")
    filter_ = {"And": {"Prefix": "a/", "Tags": [{"Key": "k", "Value": "v"}]}}
    written = configuration(there.name, Filter=filter_, Priority=3, ExistingObjectReplication={"Status": "Disabled"})
    for key in ("a/new", "b/new"):
        await here.put_bucket_replication(ReplicationConfiguration=written)
        await here.put(key, Tagging="k=v")
    assert (await here.get_bucket_replication())["ReplicationConfiguration"] == written
    await here.synced()
    await here.delete_bucket_replication()
    await here.put("a/later", Tagging="k=v")
    await here.replicate()
    assert [row["Key"] for row in (await there.list_objects_v2())["Contents"]] == ["a/new"]
    with pytest.raises(ClientError, match="ReplicationConfigurationNotFoundError"):
        await here.get_bucket_replication()


async def test_a_rule_from_elsewhere_survives_reading_and_writing_it(pair):
    """The bandwidth limit stays too."""
    here, there = pair
    rule = Rule("r", prefix="p", delete_markers=True, storage_class="GLACIER", kms_key="k")
    await here.sites.put_link(*here.place, Link("b", there.name, (rule,), 50_000), admin=True)
    before = (await here.status()).link
    shown = (await here.get_bucket_replication())["ReplicationConfiguration"]
    await here.put_bucket_replication(ReplicationConfiguration=shown)
    assert (await here.status()).link == before


async def test_what_cannot_work_is_refused_with_the_reason(pair):
    """And nothing is stored."""
    here, there = pair
    await here.sites.add_remote("self", here.server, ["main"])
    tagged = {"Filter": {"Tag": {"Key": "k", "Value": "v"}}, "DeleteMarkerReplication": {"Status": "Enabled"}}
    for written, reason in (
        (configuration("missing"), "has no bucket missing"),
        (configuration(there.name, role="any"), "There are: b, self"),
        (configuration(f"self/{here.name}"), "this same bucket"),
        (configuration("b/.."), "can't name a bucket"),
        (configuration(there.name, **tagged), "filters by tags"),
        (configuration(there.name, Prefix="p"), "MalformedXML"),
    ):
        assert reason in await refusal(here, written)
    await there.keep_versions("Suspended")
    assert "enable its versioning" in await refusal(here, configuration(there.name))
    await here.keep_versions("Suspended")
    assert "Versioning must be 'Enabled'" in await refusal(here, configuration(there.name))
    assert (await here.sites.registry.read()).links == {}


async def test_a_closed_remote_takes_nothing_more(pair):
    """Its rules stop, can't be changed, and keep the remote from being removed."""
    here, there = pair
    await here.put_bucket_replication(ReplicationConfiguration=configuration(there.name))
    await here.sites.put_link(*here.place, replace((await here.status()).link, bytes_per_s=10**6), admin=True)
    await here.sites.set_access("b", "main", allowed=False)
    await here.put("k")
    assert "remote allow" in await here.replicate()
    assert await there.history("k") == []
    assert (await refusal(here, configuration(there.name, ID="other"))).startswith("AccessDenied")
    with pytest.raises(SiteError, match="still replicated"):
        await here.sites.remove_remote("b")


async def test_a_project_cannot_write_into_anothers_target(pair):
    """Although the remote is open to both."""
    here, there = pair
    await here.put_bucket_replication(ReplicationConfiguration=configuration(there.name))
    await here.sites.set_access("b", "other", allowed=True)
    await here.world.other("PUT", "/theirs")
    with pytest.raises(NotPermitted, match="another project"):
        await here.sites.put_link("AUTH_other", b"theirs", Link("b", there.name), admin=False)


async def test_a_guest_with_write_access_cannot_date_a_version(pair):
    """No ACL gives s3:ReplicateObject."""
    _, there = pair
    await there.put_bucket_acl(GrantWrite=f"id={there.world.other.user.id}")
    provenance = f"{1 << 60:016x}.{1:016x}"
    replica = {"x-amz-ringstead-replica": f"version {provenance} {provenance}"}
    statuses = [(await there.world.other("PUT", f"/{there.name}/k", b"", sent)).status for sent in ({}, replica)]
    assert statuses == [200, 403]


async def test_a_rule_cannot_send_what_a_policy_hides(pair):
    """A Deny for some keys or tags refuses each prefix that reaches them."""
    here, there = pair
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject"}
    tagged = {"Condition": {"StringEquals": {"s3:ExistingObjectTag/secret": "yes"}}}
    arn = f"arn:aws:s3:::{here.name}"
    statements = [{**deny, "Resource": f"{arn}/a/secret/*"}, {**deny, **tagged, "Resource": f"{arn}/b/*"}]
    await here.put_bucket_policy(Policy=json.dumps({"Version": "2012-10-17", "Statement": statements}))
    for prefix in ("", "a/", "b/"):
        assert "narrow the prefix" in await refusal(here, configuration(there.name, Filter={"Prefix": prefix}))
    await here.put_bucket_replication(ReplicationConfiguration=configuration(there.name, Filter={"Prefix": "a/open/"}))


@pytest.mark.parametrize(
    "action", ["ReplicateObject", "ReplicateDelete", "ReplicateTags", "DeleteObjectVersionTagging"]
)
async def test_a_deny_at_the_target_holds_for_replicas(pair, action):
    """The key fails until the policy is gone."""
    here, there = pair
    await here.link(there, delete_markers=True)
    await here.put("k", Tagging="a=b")
    await here.synced()
    deny = {"Effect": "Deny", "Principal": "*", "Action": f"s3:{action}", "Resource": f"arn:aws:s3:::{there.name}/*"}
    await there.put_bucket_policy(Policy=json.dumps({"Statement": [deny]}))
    await (here.delete_object if action == "ReplicateDelete" else here.delete_object_tagging)(Key="k")
    await here.replicate()
    assert ((await here.status()).state, await there.tags("k")) == ("failing", {"a": "b"})
    await there.delete_bucket_policy()
    await here.synced()
