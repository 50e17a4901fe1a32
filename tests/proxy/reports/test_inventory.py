"""Inventory reports, from the configuration to the files."""

import csv
import gzip
import json
from base64 import b64decode
from hashlib import md5
from urllib.parse import unquote_plus

from proxy.reports import inventory
from proxy.store.bucket_settings.lifecycle import DAY_US
from proxy.store.model import PutObjectRequest
from proxy.store.policies.policy import Storage
from proxy.store.streams import BytesBody
from tests.proxy.s3.steps import contents, keep_versions, unpaced
from tests.support.sites import running_site

NAME = "/AUTH_main/bucket/all"


def configure(client, versions="Current", form="CSV", field="EncryptionStatus", more=""):
    document = f"""<InventoryConfiguration><Id>all</Id><IsEnabled>true</IsEnabled>
        <Destination><S3BucketDestination><Bucket>arn:aws:s3:::reports</Bucket><Format>{form}</Format>{more}
        </S3BucketDestination></Destination><IncludedObjectVersions>{versions}</IncludedObjectVersions>
        <OptionalFields><Field>{field}</Field><Field>Size</Field></OptionalFields>
        <Schedule><Frequency>Daily</Frequency></Schedule></InventoryConfiguration>"""
    return client("PUT", "/bucket", document.encode(), query="id=all&inventory")


async def report(world):
    assert await inventory.Inventories(world.store).work(NAME, unpaced) == ""
    files = await contents(world.main, "reports")
    (key,) = (key for key in files if key.endswith("manifest.json"))
    assert files[key.replace(".json", ".checksum")].decode() == md5(files[key]).hexdigest()
    manifest = json.loads(files[key])
    assert all(md5(files[file["key"]]).hexdigest() == file["MD5checksum"] for file in manifest["files"])
    text = "".join(gzip.decompress(files[file["key"]]).decode() for file in manifest["files"])
    return list(csv.DictReader(text.splitlines(), manifest["fileSchema"].split(", ")))


async def test_every_key_is_listed_once_and_stays_text(world, monkeypatch):
    """Across pages and files each key has one row, and none begins like a formula."""
    monkeypatch.setattr(inventory, "PAGE", 2)
    monkeypatch.setattr(inventory, "FILE_ROWS_MAX", 4)
    keys = sorted([" a", "-1", "=A1", "+1", "@x", 'q","\n', "ü/x"])
    for key in keys:
        await world.main("PUT", f"/bucket/{key}", b"abc")
    await configure(world.main)
    rows = await report(world)
    assert [unquote_plus(row["Key"]) for row in rows] == keys
    assert not any(row["Key"][0] in "=+-@" for row in rows)
    assert {(row["Size"], row["EncryptionStatus"]) for row in rows} == {("3", "NOT-SSE")}


async def test_the_storage_class_is_reported(world):
    """It is the object's own, or STANDARD."""
    for key, storage in ((b"a", Storage(storage_class="GLACIER")), (b"b", None)):
        await world.store.put_object("AUTH_main", b"bucket", key, BytesBody(b"x"), PutObjectRequest(storage=storage))
    await configure(world.main, field="StorageClass")
    assert [row["StorageClass"] for row in await report(world)] == ["GLACIER", "STANDARD"]


async def test_all_versions(world):
    """Versions and delete markers are listed, newest first."""
    await world.main("PUT", "/bucket/a", b"1")
    await keep_versions(world.main)
    await world.main("PUT", "/bucket/a", b"22")
    await world.main("DELETE", "/bucket/a")
    await configure(world.main, "All")
    rows = [(len(row["VersionId"]), row["IsLatest"], row["IsDeleteMarker"], row["Size"]) for row in await report(world)]
    assert rows == [(16, "true", "true", ""), (16, "false", "false", "2"), (0, "false", "false", "1")]


async def test_the_replication_status_is_reported():
    """Versions and delete markers have their status, objects outside the rule have none, and copies are replicas."""

    async def statuses(site):
        await site.world.main("PUT", "/reports")
        await configure(site.world.main, "All", field="ReplicationStatus")
        return [(row["Key"], row["ReplicationStatus"]) for row in await report(site.world)]

    async with running_site() as here, running_site() as there:
        here.name = there.name = "bucket"
        here.place = "AUTH_main", b"bucket"
        await here.keep_versions()
        await there.keep_versions()
        await here.link(there, prefix="a", delete_markers=True)
        await here.put("a")
        await here.delete_object(Key="a")
        await here.synced()
        await here.put("a")
        await here.put("b")
        assert await statuses(here) == [("a", "PENDING"), ("a", "COMPLETED"), ("a", "COMPLETED"), ("b", "")]
        assert await statuses(there) == [("a", "REPLICA")] * 2


async def test_the_schedule(world):
    """A report stays due until it is written, is due again the next day, and ends with its configuration."""
    due = inventory.Inventories(world.store)
    await configure(world.main)
    now_us = world.store.now_us()
    world.store.now_us = lambda: now_us
    await world.main("DELETE", "/reports")
    assert "destination bucket does not exist" in await due.work(NAME, unpaced)
    await world.main("PUT", "/reports")
    assert await report(world) == []
    assert await due.waiting() == {}
    now_us += DAY_US
    assert list(await due.waiting()) == [NAME]
    await world.main("DELETE", "/bucket", query="id=all&inventory")
    await due.work(NAME, unpaced)
    assert await due.waiting() == {}


async def test_what_is_not_written_is_refused(world):
    """Other formats and unknown columns are named in the error, and nothing is stored."""
    assert b"Parquet is not implemented" in (await configure(world.main, form="Parquet")).body
    assert b"Colour" in (await configure(world.main, field="Colour")).body
    assert (await world.main("GET", "/bucket", query="inventory")).texts("InventoryConfiguration/Id") == []


async def test_a_deleted_configuration_is_no_backlog(world):
    """A configuration that was deleted before its first report is not due, until it is set again."""
    due = inventory.Inventories(world.store)
    await configure(world.main)
    await world.main("DELETE", "/bucket", query="id=all&inventory")
    await due.work(NAME, unpaced)
    assert await due.waiting() == {}
    await configure(world.main)
    assert list(await due.waiting()) == [NAME]


async def test_the_right_to_write_is_checked_where_reports_go(world):
    """A policy that closes the reports' folder refuses the configuration."""
    denial = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": "arn:aws:s3:::reports/bucket/*"}
    await world.main(
        "PUT", "/reports", json.dumps({"Version": "2012-10-17", "Statement": denial}).encode(), query="policy"
    )
    assert (await configure(world.main)).code == "AccessDenied"


async def test_owner_acl_and_expiration_in_an_encrypted_report(world):
    """The columns agree with the object's ACL and the bucket's rule, and every file of the report is encrypted."""
    rule = "<Prefix>a</Prefix><Status>Enabled</Status><Expiration><Date>2099-01-01T00:00:00Z</Date></Expiration>"
    rules = f"<LifecycleConfiguration><Rule>{rule}</Rule></LifecycleConfiguration>"
    await world.main("PUT", "/bucket", rules.encode(), query="lifecycle")
    await world.main("PUT", "/bucket/a", headers={"x-amz-acl": "public-read"})
    await world.main("PUT", "/bucket/b")
    fields = "</Field><Field>".join(("ObjectOwner", "ObjectAccessControlList", "LifecycleExpirationDate"))
    assert (await configure(world.main, field=fields, more="<Encryption><SSE-S3/></Encryption>")).status == 200
    public, private = await report(world)
    assert (public["LifecycleExpirationDate"], private["LifecycleExpirationDate"]) == ("2099-01-01T00:00:00.000Z", "")
    assert public["ObjectOwner"] == world.main.user.id
    assert json.loads(b64decode(public["ObjectAccessControlList"]))["grants"] == [
        {"uri": "http://acs.amazonaws.com/groups/global/AllUsers", "permission": "READ", "type": "Group"},
        {"canonicalId": world.main.user.id, "permission": "FULL_CONTROL", "type": "CanonicalUser"},
    ]
    for key in await contents(world.main, "reports"):
        assert (await world.main("HEAD", f"/reports/{key}")).headers["x-amz-server-side-encryption"] == "AES256"
