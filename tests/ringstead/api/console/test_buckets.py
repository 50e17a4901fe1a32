"""The bucket pages, without and with a browser, against a real S3 endpoint."""

from __future__ import annotations

import csv
import html
import io
import json
import random
import re
import socket
import zipfile
import zlib
from functools import partial
from urllib.parse import urlsplit

import boto3
import httpx
import pytest
from botocore.exceptions import ClientError
from playwright.sync_api import expect

from ringstead.api.console.buckets.access import grant_statements
from ringstead.api.console.buckets.browser import ROUND_KEYS
from tests.ringstead.api.console.browser import ODD_NAME, ODD_NAME_SHOWN
from tests.ringstead.api.console.pasted_settings import check_clients, keys_in, needs_clients
from tests.ringstead.api.console.user import Console, wait_until
from tests.support.webhook import webhook

pytestmark = pytest.mark.cluster

ODD_KEYS = ["<b>&amp;\"'.txt", "a+b %41?#.txt", "line\nbreak\x01\r.txt", "東京.txt", "up/../x.txt", "two//slashes"]


anybody = partial(httpx.request, timeout=300, trust_env=False, verify=False)


@pytest.fixture(scope="module")
def with_pools() -> bool:
    return False


@pytest.fixture(scope="module")
def owner(console_cluster) -> Console:
    return Console(console_cluster, console_cluster.credentials["ST_USER"], console_cluster.credentials["ST_KEY"])


@pytest.fixture(scope="module")
def s3(console_cluster):
    return aws(console_cluster, "s3")


def aws(console_cluster, service: str):
    keys = {name.lower(): console_cluster.credentials[name] for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")}
    return boto3.client(service, "us-east-1", endpoint_url=console_cluster.endpoint, **keys)


@pytest.fixture
def bucket(owner, request) -> str:
    name = f"b{zlib.crc32(request.node.name.encode())}"
    owner.do("/buckets/create", {}, name=name, lock="version" in request.node.name)
    return name


def test_odd_keys_are_listed_downloaded_zipped_and_deleted(owner, s3, bucket):
    """No key is mangled on its way, and none leaves the folder of a ZIP file."""
    for key in ODD_KEYS:
        query = {"bucket": bucket, "key": f"odd/{key}"}
        assert anybody("PUT", owner.upload_url(query, key.encode()), content=key.encode()).status_code == 200
        assert owner.get("/buckets/object/download", query).content == key.encode()
        assert "<b>" not in owner.page("/buckets/object", query)
    folder = {"bucket": bucket, "key": "odd/", "folder": "1"}
    assert "line␊break␁␍.txt" in owner.page("/buckets/browse", folder)
    archive = zipfile.ZipFile(io.BytesIO(owner.get("/buckets/zip", folder).content))
    assert {archive.read(name).decode() for name in archive.namelist()} == {*ODD_KEYS}
    assert "up/_../x.txt" in archive.namelist()
    s3.put_object(Bucket=bucket, Key="oddly")
    owner.do("/buckets/object/delete", folder)
    assert [one["Key"] for one in s3.list_objects_v2(Bucket=bucket)["Contents"]] == ["oddly"]


def test_a_symbolic_link_is_downloaded_and_stays_a_link(console_cluster, owner, s3, bucket):
    """Pages and downloads give the target, and no edit replaces the link by a copy of that."""
    s3.put_object(Bucket=bucket, Key="target", Body=b"data")
    account, token = console_cluster.log_in()
    headers = {"X-Auth-Token": token, "X-Symlink-Target": f"{bucket}/target"}
    assert anybody("PUT", f"{account}/{bucket}/links/l", headers=headers).status_code == 201
    query = {"bucket": bucket, "key": "links/l"}
    assert f"/{bucket}/target" in owner.page("/buckets/object", query)
    assert owner.get("/buckets/object/download", query).content == b"data"
    archive = zipfile.ZipFile(io.BytesIO(owner.get("/buckets/zip", {"bucket": bucket, "key": "links/"}).content))
    assert archive.read("l") == b"data"
    assert "symbolic link" in owner.post("/buckets/object/rename", query, to="other").json()["error"]
    assert [one["Size"] for one in s3.list_objects_v2(Bucket=bucket)["Contents"]] == [0, 4]


def test_metadata_that_only_swift_can_name_is_not_lost(console_cluster, owner, bucket):
    """The page shows the rest, even bytes that are no text, and a rename is refused."""
    account, token = console_cluster.log_in()
    headers = {b"X-Auth-Token": token.encode(), "X-Object-Meta-Größe".encode(): b"1", b"X-Object-Meta-Raw": b"<\xff"}
    address = urlsplit(account)
    lines = b"".join(b"%b: %b\r\n" % header for header in headers.items())
    with socket.create_connection((address.hostname, address.port), timeout=10) as connection:  # httpx refuses the name
        start = f"PUT {address.path}/{bucket}/o HTTP/1.1\r\nHost: store\r\nContent-Length: 0\r\n"
        connection.sendall(start.encode() + lines + b"\r\n")
        assert connection.recv(4096).startswith(b"HTTP/1.1 201")
    query = {"bucket": bucket, "key": "o"}
    assert "&lt;\ufffd" in owner.page("/buckets/object", query)
    assert "Swift client" in owner.post("/buckets/object/rename", query, to="other").json()["error"]


def test_a_value_that_is_no_text_is_not_changed_unasked(console_cluster, owner, bucket):
    """A rename and an edit that keeps it are refused. It can be replaced."""
    account, token = console_cluster.log_in()
    address, login = f"{account}/{bucket}/o", {"X-Auth-Token": token}
    assert httpx.put(address, headers={**login, "X-Object-Meta-Raw": b"caf\xe9"}).status_code == 201
    query = {"bucket": bucket, "key": "o"}
    assert "not UTF-8" in owner.post("/buckets/object/rename", query, to="other").json()["error"]
    assert "not UTF-8" in owner.post("/buckets/object/metadata", query, metadata="raw=caf\ufffd\nb=1").json()["error"]
    assert (b"X-Object-Meta-Raw", b"caf\xe9") in httpx.head(address, headers=login).headers.raw
    assert owner.post("/buckets/object/metadata", query, metadata="raw=cafe").status_code == 200
    assert httpx.head(address, headers=login).headers["x-object-meta-raw"] == "cafe"


def test_a_large_folder_is_paged_and_emptied_in_rounds(owner, s3, bucket):
    """Following Next shows each name once, and a bucket can be deleted after the last round."""
    keys, query = [f"k{number:04}" for number in range(ROUND_KEYS + 3)], {"bucket": bucket}
    for key in keys:
        s3.put_object(Bucket=bucket, Key=key)
    seen, links = [], [f"/browse?bucket={bucket}"]
    while links:
        page = owner.client.get("/buckets" + html.unescape(links[0])).text
        seen += re.findall(r'data-select="(\w+)"', page)
        links = re.findall(r'data-key="next" href="/console/buckets([^"]+)', page)
    assert seen == keys
    assert "Empty it" in owner.post("/buckets/delete", query).json()["error"]
    assert owner.post("/buckets/empty", query, confirm="another").status_code == 400
    last = owner.do(
        "/buckets/empty", query, confirm=bucket, **owner.do("/buckets/empty", query, confirm=bucket)["again"]
    )
    assert (last["message"], last.get("again")) == (f"Deleted {len(keys)} objects in {bucket}", None)
    owner.do("/buckets/delete", query)


def test_an_upload_url_is_for_one_origin_one_content_and_a_free_name(owner, console_cluster, s3, bucket):
    """The bucket needs no CORS rule and gets none, and other pages gain nothing."""
    query, origin = {"bucket": bucket, "key": "a"}, console_cluster.api_url
    url = owner.upload_url(query, b"one")

    def preflight(address: str, page: str) -> int:
        return anybody("OPTIONS", address, headers={"Origin": page, "Access-Control-Request-Method": "PUT"}).status_code

    assert preflight(url, origin) == 200
    assert preflight(url, "http://other.example") == preflight(url.replace("Token=", "Token=x"), origin) == 403
    wrong = anybody("PUT", url, content=b"two", headers={"Origin": origin})
    assert (wrong.status_code, wrong.headers["access-control-allow-origin"]) == (400, origin)
    assert [anybody("PUT", url, content=b"one").status_code for _ in range(2)] == [200, 412]
    assert anybody("PUT", owner.upload_url(query, b"two", replace=True), content=b"two").status_code == 200
    with pytest.raises(ClientError, match="NoSuchCORSConfiguration"):
        s3.get_bucket_cors(Bucket=bucket)


@pytest.mark.parametrize(
    ("stored", "how"), [("text/html", "attachment"), ("image/svg+xml", "attachment"), ("image/png", "inline")]
)
def test_links_open_nothing_that_runs_scripts(owner, s3, bucket, stored, how):
    """A page that somebody has stored is saved, not shown."""
    s3.put_object(Bucket=bucket, Key="a", Body=b"<script>1</script>", ContentType=stored, ContentDisposition="inline")
    query = {"bucket": bucket, "key": "a"}
    shared = anybody("GET", owner.do("/buckets/object/share", query, life="900")["link"])
    for answer in (shared, owner.get("/buckets/object/view", query)):
        assert answer.headers["content-disposition"].startswith(how)
    assert "<script>1" not in owner.page("/buckets/object", query)


def test_edits_keep_what_they_do_not_name(owner, s3, bucket):
    """Tags, ACL, encryption and other headers survive new metadata and a new name, which replaces no object."""
    kept = {"ServerSideEncryption": "AES256", "WebsiteRedirectLocation": "/x"}
    s3.put_object(Bucket=bucket, Key="a", Body=b"data", ACL="public-read", Expires="2040-01-01", **kept)
    s3.put_object(Bucket=bucket, Key="taken")
    query = {"bucket": bucket, "key": "a"}
    owner.do("/buckets/object/tags", query, tags="a=b = c\r\n\r\nteam=web")
    owner.do("/buckets/object/metadata", query, metadata="Owner = Ada", **{"content-type": "text/csv"})
    assert owner.post("/buckets/object/rename", query, to="taken").status_code == 409
    owner.do("/buckets/object/rename", query, to="moved/")
    moved = {"Bucket": bucket, "Key": "moved/a"}
    head = s3.head_object(**moved)
    assert head.items() >= (kept | {"ContentType": "text/csv", "Metadata": {"owner": "Ada"}}).items()
    assert head["Expires"].year == 2040
    assert {tag["Key"]: tag["Value"] for tag in s3.get_object_tagging(**moved)["TagSet"]} == {"a=b": "c", "team": "web"}
    assert len(s3.get_object_acl(**moved)["Grants"]) == 2
    assert owner.get("/buckets/object", query).status_code == 404


def test_versions_are_undeleted_and_locked(owner, s3, bucket):
    """Undelete removes all covering markers, and locks refuse the console as they refuse any client."""
    version = s3.put_object(Bucket=bucket, Key="a", Body=b"one")["VersionId"]
    query = {"bucket": bucket, "key": "a"}
    for verb in ("delete", "delete", "undelete"):
        owner.do(f"/buckets/object/{verb}", query)
    owner.do("/buckets/object/retention", query, mode="GOVERNANCE", until="2090-01-01")
    owner.do("/buckets/object/hold", query, hold=True)
    assert "governance" in owner.page("/buckets/object", query)
    assert "object lock" in owner.post("/buckets/empty", query, confirm=bucket).json()["error"]
    assert owner.post("/buckets/object/delete-version", query, version=version, bypass=True).status_code == 403
    owner.do("/buckets/object/hold", query)
    owner.do("/buckets/object/delete-version", query, version=version, bypass=True)
    assert "Versions" not in s3.list_object_versions(Bucket=bucket)
    owner.do("/buckets/lock", query, mode="GOVERNANCE", period="3", unit="Days")
    assert "governance, 3 days" in owner.page("/buckets/settings", query)


def test_settings_are_those_of_the_s3_api(owner, s3, bucket):
    """An edit leaves other rules alone, a stale one is refused, and S3's validation speaks."""
    query = {"bucket": bucket}
    scope = {"And": {"Prefix": "a<", "Tags": [{"Key": "k", "Value": "v"}], "ObjectSizeLessThan": 1025}}
    theirs = {"ID": "theirs", "Status": "Enabled", "Filter": scope, "Expiration": {"Days": 9}}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [theirs]})
    assert "must be from 1" in owner.post("/buckets/lifecycle/add", query, Days="0").json()["error"]
    owner.do("/buckets/lifecycle/add", query, Date="2090-01-01", on=True)
    rule = {**query, "rule": re.findall(r"rule=(\w+)", owner.page("/buckets/lifecycle", query))[-1]}
    owner.do(
        "/buckets/lifecycle/edit", rule, ID="x", Prefix="a<", tags="k=v", ObjectSizeLessThan="1025 B", Days="9", on=1
    )
    assert owner.post("/buckets/lifecycle/remove", rule).status_code == 409
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == [theirs, theirs | {"ID": "x"}]

    owner.do("/buckets/cors/add", query, AllowedOrigin="https://a.example/, http://b.example", AllowedMethod=["GET"])
    assert s3.get_bucket_cors(Bucket=bucket)["CORSRules"][0]["AllowedOrigins"] == [
        "https://a.example",
        "http://b.example",
    ]
    owner.do("/buckets/cors/remove", query, rule=re.search(r"rule=(\w+)", owner.page("/buckets/cors", query))[1])
    refusal = owner.post("/buckets/cors/add", query, AllowedOrigin="a," * 20_000, AllowedMethod=["GET"]).json()
    assert refusal == {"error": "A bucket's CORS rules must fit into 32 KiB. Enter less.", "field": "AllowedOrigin"}
    assert "No rules" in owner.page("/buckets/cors", query)

    owner.do("/buckets/tags", query, tags="cost = research")
    owner.do("/buckets/encryption", query, mode="AES256")
    owner.do("/buckets/quota", query, size="1 GiB", objects="0")
    assert all(word in owner.page("/buckets/settings", query) for word in ("research", "SSE-S3", "0 of 0"))
    assert "quota" in owner.post("/buckets/folder/create", query, name="more").json()["error"].lower()


def test_a_website_and_its_access_log_are_set_up(owner, console_cluster, s3, bucket):
    """The address that is shown serves the page, and routing rules survive an edit."""
    page, query = f"/buckets/settings?bucket={bucket}", {"bucket": bucket}
    s3.put_object(Bucket=bucket, Key="index.html", Body=b"hello", ACL="public-read")
    rules = [{"Condition": {"KeyPrefixEquals": "a&"}, "Redirect": {"ReplaceKeyWith": "b"}}]
    s3.put_bucket_website(Bucket=bucket, WebsiteConfiguration={"IndexDocument": {"Suffix": "x"}, "RoutingRules": rules})
    owner.do("/buckets/website", query, on=1, index="index.html", error="404.html")
    host = re.search(r'data-copy="http://([^/]+)', owner.client.get(page).text)[1]
    wait_until(lambda: anybody("GET", console_cluster.endpoint, headers={"Host": host}).text == "hello", "the website")
    assert s3.get_bucket_website(Bucket=bucket)["RoutingRules"] == rules
    owner.do("/buckets/website", query, on=1, redirect="HTTPS://www.example.org/")
    assert ">https://www.example.org<" in owner.client.get(page).text
    owner.do("/buckets/website", query)
    assert host not in owner.client.get(page).text
    assert owner.post("/buckets/logging", query, to="no-such-bucket").status_code == 400
    owner.do("/buckets/logging", query, to=bucket, prefix="log/")
    assert f">{bucket}/log/<" in owner.client.get(page).text
    owner.do("/buckets/logging", query)
    assert "LoggingEnabled" not in s3.get_bucket_logging(Bucket=bucket)


def test_events_reach_a_target_that_was_added_here(owner, s3, bucket):
    """The prefix is taken as typed, and the secret is not shown again."""
    page = f"/buckets/events?bucket={bucket}"
    with webhook() as hook:
        for wrong in ({"name": "a b"}, {"url": "hook"}, {"projects": "nobody"}, {"ca": "x"}):
            assert owner.post("/buckets/targets/add", {}, **{"name": "a", "url": hook.url} | wrong).status_code == 400
        owner.press("/buckets/targets", "Add target", name="hook", url=hook.url, secret="s3cret", projects="admin")
        owner.press("/buckets/targets", "Send a test event")
        assert (hook.messages.get(timeout=300)["Event"], hook.authorization) == ("s3:TestEvent", "Bearer s3cret")
        owner.press(page, "Add rule", prefix="c++/")
        for key in ("other", "c++/a"):
            s3.put_object(Bucket=bucket, Key=key)
        assert hook.messages.get(timeout=300)["Records"][0]["s3"]["object"]["key"] == "c%2B%2B/a"
        assert "s3cret" not in owner.page("/buckets/targets", {}) + owner.page("/audit", {})
        owner.press(page, "Remove rule")
        owner.press("/buckets/targets", "Remove", discard="on")
    assert "No rules" in owner.client.get(page).text
    assert "No targets" in owner.page("/buckets/targets", {})


def test_usage_is_shown_by_month_and_project(owner, s3, bucket):
    """An upload counts in this month only."""

    def received_bytes(month: str) -> int:
        lines = csv.DictReader(owner.page("/usage/export", {"month": month}).splitlines())
        return sum(int(line["received_bytes"]) for line in lines if line["project"] == "admin")

    wait_until(lambda: s3.put_object(Bucket=bucket, Key="a", Body=bytes(999)) and received_bytes("") > 999, "usage")
    assert received_bytes("2024-02") == 0
    assert "GiB-hours" in owner.page("/usage", {})
    assert re.findall(r"month=([\d-]+)", owner.page("/usage", {"month": "2024-1"})) == ["2023-12", "2024-02", "2024-01"]
    assert owner.get("/usage", {"month": "soon"}).status_code == 400


def test_access_is_explained_as_it_is(owner, console_cluster, s3, bucket):
    """The sentence follows policy, public access block and ACLs, and a folder's name is no wildcard."""
    query = {"bucket": bucket}
    for key in ("p*/a", "private/a"):
        s3.put_object(Bucket=bucket, Key=key)
    assert "Only project admin and administrators" in owner.page("/buckets/access", query)
    assert "Anyone can read" in owner.do("/buckets/access/preview", query, who="anyone", level="read")["html"]
    owner.do("/buckets/access/grant", query, who="anyone", level="list", folder="p*")
    assert "Anyone can read p" in owner.page("/buckets/access", query)
    statuses = [anybody("GET", f"{s3.meta.endpoint_url}/{bucket}/{key}").status_code for key in ("p*/a", "private/a")]
    assert statuses == [200, 403]
    owner.do("/buckets/access/block", query, on=["RestrictPublicBuckets", "BlockPublicAcls"])
    assert owner.post("/buckets/access/swift", query, read=".r:*").status_code == 403
    assert owner.post("/buckets/access/acl", query, acl="public-read").status_code == 403
    owner.do("/buckets/access/swift", query, read="art:ada")
    page = owner.page("/buckets/access", query)
    assert "User art:ada can read and list all objects." in page
    for statement in re.findall(r"statement=(\w+)", page):
        owner.do("/buckets/access/revoke", query, statement=statement)
    assert "has no policy" in owner.page("/buckets/access", query)


def test_a_public_object_shows_a_url_that_works(owner, console_cluster, s3, bucket):
    """Whether its own ACL or a Swift container's opens it; a private object shows none."""

    def shown(name: str, key: str) -> list[bytes]:
        found = re.findall(
            r'Public URL.*?data-copy="([^"]+)', owner.page("/buckets/object", {"bucket": name, "key": key})
        )
        return [anybody("GET", html.unescape(address)).content for address in found]

    for key in ODD_KEYS:
        s3.put_object(Bucket=bucket, Key=key, Body=b"open", ACL="public-read")
        assert shown(bucket, key) == [b"open"]
    s3.put_object(Bucket=bucket, Key="private")
    assert shown(bucket, "private") == []
    owner.do("/buckets/access/block", {"bucket": bucket}, on=["IgnorePublicAcls"])
    assert shown(bucket, ODD_KEYS[0]) == []
    account, token = console_cluster.log_in()
    anybody("PUT", f"{account}/By Swift", headers={"X-Auth-Token": token, "X-Container-Read": ".r:*"})
    anybody("PUT", f"{account}/By Swift/a", headers={"X-Auth-Token": token}, content=b"swift")
    assert shown("By Swift", "a") == [b"swift"]


@pytest.mark.slow
@needs_clients
def test_the_settings_of_a_bucket_user_work_as_pasted(owner, bucket, tmp_path):
    """With the real aws, rclone and restic."""
    check_clients(
        owner.press(f"/buckets/browse?bucket={bucket}", "Create user for this bucket")["html"], bucket, tmp_path
    )


def test_a_bucket_user_has_no_other_way_into_the_project(owner, console_cluster, s3, bucket):
    """Other buckets, settings, older versions and IAM are refused, and a name that is taken gets no new rights."""
    query, place = {"bucket": bucket}, {"Bucket": bucket, "Key": "a"}
    keys = [
        keys_in(owner.do("/buckets/user", query, name=f"to-{level}", level=level)["html"])
        for level in ("write", "read")
    ]
    client = partial(boto3.client, region_name="us-east-1", endpoint_url=console_cluster.endpoint)
    writer, reader, iam = client("s3", **keys[0]), client("s3", **keys[1]), client("iam", **keys[0])
    assert owner.post("/buckets/user", query, name="to-read", level="write").json()["field"] == "name"
    s3.create_bucket(Bucket=f"{bucket}-2", ACL="authenticated-read")
    writer.put_object(**place, Body=b"data")
    assert reader.get_object(**place)["Body"].read() == b"data"
    for request in (
        partial(reader.put_object, **place),
        partial(writer.put_object, **place, ACL="public-read"),
        partial(writer.delete_object, **place, VersionId="null"),
        partial(writer.list_objects_v2, Bucket=f"{bucket}-2"),
        partial(writer.create_bucket, Bucket=f"{bucket}-3"),
        partial(writer.delete_bucket_policy, Bucket=bucket),
        partial(iam.create_login_profile, UserName="to-write", Password="a long new password"),
        writer.list_buckets,
        iam.create_access_key,
    ):
        with pytest.raises(ClientError, match="AccessDenied"):
            request()


def test_a_policy_sees_the_browser_and_binds_the_owner(owner, s3, bucket):
    """A Deny with a condition on the address refuses the request and hides its button."""
    s3.put_object(Bucket=bucket, Key="a")
    query = {"bucket": bucket, "key": "a"}
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:DeleteObject", "Resource": f"arn:aws:s3:::{bucket}/*"}
    deny["Condition"] = {"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}}
    assert "/object/delete" in owner.page("/buckets/object", query)
    owner.do("/buckets/access/policy", query, policy=json.dumps({"Version": "2012-10-17", "Statement": deny}))
    assert "/object/delete" not in owner.page("/buckets/object", query)
    assert owner.post("/buckets/object/delete", query).status_code == 403


def test_an_iam_user_stays_in_their_folder(console_cluster, bucket):
    """With a password and no access key, they list, upload and download there, and nowhere else."""
    iam, statements = aws(console_cluster, "iam"), grant_statements(bucket, "", "write", "home/")
    for statement in statements:
        del statement["Principal"]
    iam.create_user(UserName="ivy")
    iam.create_login_profile(UserName="ivy", Password="correct horse battery")
    policy = json.dumps({"Version": "2012-10-17", "Statement": statements})
    iam.put_user_policy(UserName="ivy", PolicyName="home", PolicyDocument=policy)
    ivy, inside = Console(console_cluster, "admin:ivy", "correct horse battery"), {"bucket": bucket, "key": "home/a"}
    assert bucket not in ivy.page("/buckets", {})
    assert "Upload files" in ivy.page("/buckets/browse", {"bucket": bucket, "key": "home/"})
    assert ivy.get("/buckets/browse", {"bucket": bucket}).status_code == 403
    urls = [ivy.upload_url(query, b"data") for query in (inside, inside | {"key": "a"})]
    assert [anybody("PUT", url, content=b"data").status_code for url in urls] == [200, 403]
    assert ivy.get("/buckets/object/download", inside).content == b"data"


# ----------------------------------------------------------------------------------------------------------- in Chromium


def choose(tab, label: str, files) -> None:
    with tab.page.expect_file_chooser() as chooser:
        tab.click(label)
    chooser.value.set_files(files)


def test_an_interrupted_upload_of_100_mb_resumes(tab, s3, bucket, tmp_path):
    """After a broken connection and a reload, only missing and changed parts are sent, straight to the S3 endpoint."""
    file, data = tmp_path / "big.bin", bytearray(random.Random(17).randbytes(1_000_000) * 100)
    file.write_bytes(data)
    tab.sign_in()
    tab.open(f"/buckets/browse?bucket={bucket}")
    tab.check()
    network = tab.page.context.new_cdp_session(tab.page)
    network.send("Network.enable")
    network.send("Network.setBlockedURLs", {"urls": [f"*partNumber={number}&*" for number in range(6, 13)]})
    choose(tab, "Upload files", file)
    tab.sees("can't be reached.")
    upload = {
        "Bucket": bucket,
        "Key": "big.bin",
        "UploadId": s3.list_multipart_uploads(Bucket=bucket)["Uploads"][0]["UploadId"],
    }
    wait_until(lambda: len(s3.list_parts(**upload).get("Parts", ())) == 5, "five parts")
    tab.check()
    tab.open(f"/buckets/uploads?bucket={bucket}")
    tab.sees("big.bin")

    network.send("Network.setBlockedURLs", {"urls": []})
    data[10_000_000] ^= 1
    file.write_bytes(data)
    sent = []
    tab.page.on("request", lambda request: request.method == "PUT" and sent.append(httpx.URL(request.url)))
    tab.open(f"/buckets/browse?bucket={bucket}")
    choose(tab, "Choose file", file)
    expect(tab.page.get_by_role("link", name="big.bin")).to_be_visible()
    assert {int(url.params["partNumber"]) for url in sent} == {2, *range(6, 13)}
    assert {url.port for url in sent} == {httpx.URL(s3.meta.endpoint_url).port}
    assert zlib.crc32(s3.get_object(Bucket=bucket, Key="big.bin")["Body"].read()) == zlib.crc32(data)


def test_a_version_is_restored_and_shared(tab, s3, bucket):
    """An upload asks before it replaces, the old version comes back, and its link needs no login."""
    s3.put_object(Bucket=bucket, Key="folder/a\x01b.svg", Body=b'<svg xmlns="http://www.w3.org/2000/svg" width="9"/>')
    first = s3.put_object(Bucket=bucket, Key=ODD_NAME, Body=b"<h1>first draft</h1>")["VersionId"]
    tab.sign_in()
    tab.open(f"/buckets/browse?bucket={bucket}")
    choose(tab, "Upload files", {"name": ODD_NAME, "mimeType": "text/plain", "buffer": b"second draft"})
    tab.click("Replace")
    tab.page.get_by_role("row").filter(has_text="12 B").get_by_role("link", name=ODD_NAME_SHOWN).click()
    tab.sees("second draft")
    tab.click("Restore", row=first)
    tab.submit()
    tab.sees("<h1>first draft</h1>")
    tab.check()
    tab.click("Share")
    tab.submit(life="3600")
    assert anybody("GET", tab.dialog.locator("pre").inner_text()).content == b"<h1>first draft</h1>"
    tab.check()

    tab.open(f"/buckets/browse?bucket={bucket}&key=folder/")
    tab.page.get_by_role("link", name="a␁b.svg").click()
    expect(tab.page.get_by_alt_text("Preview")).to_have_js_property("naturalWidth", 9)
    tab.open(f"/buckets/browse?bucket={bucket}")
    tab.page.get_by_label("Select all").check()
    tab.check()
    tab.click("Delete")
    tab.submit()
    tab.sees("This bucket is empty.")
