"""CORS through both dialects at one address: boto3 and Swift's headers set it, plain requests and a browser meet it."""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import AsyncIterator
from functools import partial
from hashlib import md5
from pathlib import Path
from subprocess import DEVNULL
from typing import Any

import boto3
import pytest
import trio
from botocore.config import Config
from botocore.exceptions import ClientError

from proxy.http.message import Request, Response
from proxy.monitoring.metrics import Metrics
from proxy.server import ProxyServer
from proxy.swift.app import SwiftApp
from tests.proxy.http.serving import serving
from tests.proxy.s3.client import S3Client, S3World, s3_world
from tests.support.http_client import HttpClient

PAGE = "https://page.example"
CORS_HEADERS = ("access-control-allow-origin", "access-control-allow-methods", "access-control-expose-headers")
BROWSER = next(filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None)


class Front:
    """A server that speaks both dialects, and the clients of its users."""

    def __init__(self, world: S3World, port: int) -> None:
        self.world = world
        self.port = port
        token, _ = world.identity.issue_token(world.main.user)
        self.http = HttpClient(port, {})
        self.swift = HttpClient(port, {"X-Auth-Token": token})
        self.container = f"/v1/{world.main.user.account}/bucket"

    def s3(self, user: S3Client | None = None) -> Any:
        """boto3 for a user."""
        keys = (user or self.world.main).credentials
        return boto3.client(
            "s3",
            endpoint_url=f"http://127.0.0.1:{self.port}",
            aws_access_key_id=keys.access_key,
            aws_secret_access_key=keys.secret_key,
            region_name="us-east-1",
            config=Config(signature_version="s3v4", s3={"addressing_style": "path"}, retries={"total_max_attempts": 1}),
        )

    async def set_rules(self, *rules: dict[str, Any], bucket: str = "bucket", user: S3Client | None = None) -> None:
        """PutBucketCors."""
        put = partial(self.s3(user).put_bucket_cors, Bucket=bucket, CORSConfiguration={"CORSRules": rules})
        await trio.to_thread.run_sync(put)

    async def rules(self) -> list[dict[str, Any]]:
        """GetBucketCors; [] where there are none."""
        try:
            answer = await trio.to_thread.run_sync(partial(self.s3().get_bucket_cors, Bucket="bucket"))
        except ClientError as error:
            if error.response["Error"]["Code"] == "NoSuchCORSConfiguration":
                return []
            raise
        return list(answer["CORSRules"])

    async def preflight(
        self, path: str, method: str, headers: str = "", origin: str = PAGE
    ) -> tuple[int, dict[str, str]]:
        """What a browser is told before it sends a page's request."""
        asked = {"Origin": origin, "Access-Control-Request-Method": method}
        if headers:
            asked["Access-Control-Request-Headers"] = headers
        status, answered, _ = await self.http.request("OPTIONS", path, headers=asked)
        return status, answered


@pytest.fixture
async def front() -> AsyncIterator[Front]:
    """Both dialects on one store, behind real sockets."""
    async with s3_world() as world:
        swift = SwiftApp(world.store, world.identity)
        server = ProxyServer(swift.handle, world.app.handle, Metrics("test"))
        async with serving(server.handle) as served:
            yield Front(world, served.address[1])


RULE = {
    "ID": "uploads",
    "AllowedOrigins": ["https://*.example"],
    "AllowedMethods": ["GET", "PUT"],
    "AllowedHeaders": ["content-type", "x-amz-*"],
    "ExposeHeaders": ["ETag"],
    "MaxAgeSeconds": 600,
}


async def test_rules_are_set_read_and_deleted(front: Front) -> None:
    """boto3 reads what it has set, several rules in their order, and nothing after it has deleted them."""
    assert await front.rules() == []
    other = {"AllowedOrigins": ["*"], "AllowedMethods": ["HEAD"]}
    await front.set_rules(RULE, other)
    assert await front.rules() == [RULE, other]
    await trio.to_thread.run_sync(partial(front.s3().delete_bucket_cors, Bucket="bucket"))
    assert await front.rules() == []
    assert (await front.preflight("/bucket/key", "GET"))[0] == 403


async def test_both_dialects_give_a_page_the_same_answer(front: Front) -> None:
    """Preflights and answers, errors included, with rules set by S3 and with headers set by Swift."""
    await front.world.main("PUT", "/bucket/key", b"text")
    for set_by_swift in (False, True):
        if set_by_swift:
            changes = {"X-Container-Meta-Access-Control-Allow-Origin": PAGE}
            assert (await front.swift.request("POST", front.container, headers=changes))[0] == 204
        else:
            await front.set_rules(RULE)
        s3 = await front.preflight("/bucket/key", "PUT", "content-type")
        swift = await front.preflight(f"{front.container}/key", "PUT", "content-type")
        assert (s3[0], swift[0]) == (200, 200)
        names = [name for name in s3[1] if name.startswith("access-control") or name == "vary"]
        assert len(names) >= 6
        assert [s3[1][name] for name in names] == [swift[1][name] for name in names]
        for method, status in (("GET", (403, 401)), ("PUT", (403, 401))):
            answers = [
                await front.http.request(method, path, headers={"Origin": PAGE})
                for path in ("/bucket/key", f"{front.container}/key")
            ]
            assert tuple(answer[0] for answer in answers) == status
            for _, headers, _ in answers:
                assert (headers["access-control-allow-origin"], headers["vary"]) == (PAGE, "Origin")
                assert "etag" in headers["access-control-expose-headers"].lower()
        if not set_by_swift:
            for path, status in (("/bucket/key", 403), (f"{front.container}/key", 401)):
                assert (await front.preflight(path, "DELETE"))[0] == status
                assert (await front.preflight(path, "PUT", "x-other"))[0] == status
                assert (await front.preflight(path, "PUT", origin="https://elsewhere"))[0] == status


async def test_each_dialect_shows_what_the_other_has_set(front: Front) -> None:
    """As far as Swift's headers go; sending them back changes nothing, and changing one replaces the rules."""
    await front.set_rules(RULE)
    _, shown, _ = await front.swift.request("HEAD", front.container)
    prefix = "x-container-meta-access-control-"
    sent_back = {name: value for name, value in shown.items() if name.startswith(prefix)}
    assert sent_back == {
        prefix + "allow-origin": "https://*.example",
        prefix + "expose-headers": "ETag",
        prefix + "max-age": "600",
    }
    await front.swift.request("POST", front.container, headers={**sent_back, "X-Container-Meta-Colour": "red"})
    assert await front.rules() == [RULE]
    await front.swift.request("POST", front.container, headers={prefix + "max-age": "5"})
    (rule,) = await front.rules()
    assert (rule["AllowedOrigins"], rule["AllowedHeaders"], rule["MaxAgeSeconds"]) == (["https://*.example"], ["*"], 5)
    assert set(rule["AllowedMethods"]) == {"GET", "PUT", "POST", "DELETE", "HEAD"}
    await trio.to_thread.run_sync(partial(front.s3().delete_bucket_cors, Bucket="bucket"))
    _, shown, _ = await front.swift.request("HEAD", front.container)
    assert [name for name in shown if name.startswith("x-container-meta-")] == ["x-container-meta-colour"]


async def test_a_preflight_finds_the_bucket_that_the_request_will_mean(front: Front) -> None:
    """By the access key in a presigned URL, where the name is not claimed or another's; else by the registry of names."""
    world = front.world
    other = world.other
    await world.store.create_container(other.user.account, b"bucket", {})  # as Swift makes it: the name is main's
    await front.set_rules({"AllowedOrigins": ["https://main"], "AllowedMethods": ["PUT"]})
    await front.set_rules({"AllowedOrigins": ["https://other"], "AllowedMethods": ["PUT"]}, user=other)
    for user, owner in ((world.main, "https://main"), (other, "https://other")):
        client = front.s3(user)
        url = client.generate_presigned_url("put_object", Params={"Bucket": "bucket", "Key": "key"})
        path = url.removeprefix(f"http://127.0.0.1:{front.port}")
        for origin in ("https://main", "https://other"):
            assert (await front.preflight(path, "PUT", origin=origin))[0] == (200 if origin == owner else 403)
    for path in ("/bucket/key", f"/bucket/key?v=X-Amz-Credential={other.credentials.access_key}/"):  # signed by nobody
        assert (await front.preflight(path, "PUT", origin="https://main"))[0] == 200
    assert (await front.preflight("/nobody/key", "PUT", origin="https://main"))[0] == 403
    assert (await front.preflight("/", "GET", origin="https://main"))[0] == 403


async def test_a_request_without_an_origin_gets_no_cors_headers(front: Front) -> None:
    """Nor does one to a bucket without rules."""
    _, headers, _ = await front.http.request("GET", "/bucket/key", headers={"Origin": PAGE})
    assert not {*CORS_HEADERS, "vary"} & set(headers)
    await front.set_rules(RULE)
    _, headers, _ = await front.http.request("GET", "/bucket/key")
    assert not set(CORS_HEADERS) & set(headers)
    assert (await front.http.request("OPTIONS", "/bucket/key"))[0] == 400
    assert (await front.http.request("OPTIONS", "/bucket/key", headers={"Origin": PAGE}))[0] == 400


ORIGIN, METHOD = "<AllowedOrigin>*</AllowedOrigin>", "<AllowedMethod>GET</AllowedMethod>"


@pytest.mark.parametrize(
    ("rules", "code"),
    [
        ("", "MalformedXML"),
        ("<Rule/>", "MalformedXML"),
        (f"<CORSRule>{ORIGIN}</CORSRule>", "MalformedXML"),
        (f"<CORSRule>{METHOD}</CORSRule>", "MalformedXML"),
        (f"<CORSRule>{ORIGIN}{METHOD}<AllowEverything/></CORSRule>", "MalformedXML"),
        (f"<CORSRule>{ORIGIN}{METHOD}<MaxAgeSeconds>long</MaxAgeSeconds></CORSRule>", "MalformedXML"),
        (f"<CORSRule>{ORIGIN}{METHOD}</CORSRule>" * 101, "InvalidRequest"),
        (f"<CORSRule>{ORIGIN}<AllowedMethod>PATCH</AllowedMethod></CORSRule>", "InvalidRequest"),
        (f"<CORSRule><AllowedOrigin>http://*.a.*</AllowedOrigin>{METHOD}</CORSRule>", "InvalidRequest"),
        (f"<CORSRule><AllowedOrigin>http://a http://b</AllowedOrigin>{METHOD}</CORSRule>", "InvalidRequest"),
        (f"<CORSRule>{ORIGIN}{METHOD}<AllowedHeader>*-*</AllowedHeader></CORSRule>", "InvalidRequest"),
        (f"<CORSRule>{ORIGIN}{METHOD}<ExposeHeader>x-*</ExposeHeader></CORSRule>", "InvalidRequest"),
        (f"<CORSRule>{ORIGIN}{METHOD}<ExposeHeader>a&#10;b: c</ExposeHeader></CORSRule>", "InvalidRequest"),
        (f"<CORSRule>{ORIGIN}{METHOD}<ID>{'x' * 256}</ID></CORSRule>", "InvalidRequest"),
        (f"<CORSRule><AllowedOrigin>{'x' * 40_000}</AllowedOrigin>{METHOD}</CORSRule>", "InvalidRequest"),
    ],
)
async def test_documents_that_are_refused(rules: str, code: str) -> None:
    """What no browser could use, or what a bucket can't hold; the rules that there were stay."""
    async with s3_world() as world:
        good = f"<CORSConfiguration><CORSRule>{ORIGIN}{METHOD}</CORSRule></CORSConfiguration>".encode()
        assert (await world.main("PUT", "/bucket", good, query="cors")).status == 200
        refused = await world.main(
            "PUT", "/bucket", f"<CORSConfiguration>{rules}</CORSConfiguration>".encode(), query="cors"
        )
        assert (refused.status, refused.code) == (400, code)
        assert (await world.main("GET", "/bucket", query="cors")).texts("CORSRule/AllowedMethod") == ["GET"]


async def test_settings_that_do_not_fit_together() -> None:
    """A bucket's tags and rules share 64 KiB; the answer says so."""
    async with s3_world() as world:
        tags = "".join(f"<Tag><Key>{n}</Key><Value>{'ä' * 250}</Value></Tag>" for n in range(50))
        document = f"<Tagging><TagSet>{tags}</TagSet></Tagging>".encode()
        assert (await world.main("PUT", "/bucket", document, query="tagging")).status == 204
        origins = "".join(f"<AllowedOrigin>https://{'x' * 2000}{n}</AllowedOrigin>" for n in range(15))
        rules = f"<CORSRule>{origins}{METHOD}</CORSRule>"
        answer = await world.main(
            "PUT", "/bucket", f"<CORSConfiguration>{rules}</CORSConfiguration>".encode(), query="cors"
        )
        assert answer.status == 200
        await world.store.update_container(
            world.main.user.account, b"bucket", {"sys:other": "x" * 10_000, "sys:cors": ""}
        )
        answer = await world.main(
            "PUT", "/bucket", f"<CORSConfiguration>{rules}</CORSConfiguration>".encode(), query="cors"
        )
        assert (answer.status, answer.code) == (400, "InvalidRequest")
        assert "64 KiB" in (answer.xml.findtext("Message") or "")


# --------------------------------------------------------------------------------------------------------------- browser

SCRIPT = """
const told = {};
const note = async (name, work) => {
  try { told[name] = await work(); } catch (error) { told[name] = error.name; }
};
const send = async (url, options) => {
  const answer = await fetch(url, options);
  return {status: answer.status, etag: answer.headers.get("ETag"), text: await answer.text()};
};
(async () => {
  for (const [bucket, urls] of Object.entries(BUCKETS)) {
    const form = new FormData();
    for (const [name, value] of Object.entries(urls.form.fields)) form.append(name, value);
    form.append("file", new Blob(["from a form"]), "form.txt");
    const put = {method: "PUT", body: "from a page", headers: {"Content-Type": "text/plain"}};
    await note(bucket + " put", () => send(urls.put, put));
    await note(bucket + " form", () => send(urls.form.url, {method: "POST", body: form}));
    await note(bucket + " get", () => send(urls.get));
    await note(bucket + " unsigned", () => send(urls.unsigned));
  }
  await fetch("/told", {method: "POST", body: JSON.stringify(told)});
})();
"""


@pytest.mark.slow
@pytest.mark.skipif(BROWSER is None, reason="no Chromium or Chrome is installed")
async def test_a_page_uploads_from_a_browser(front: Front, tmp_path: Path, memory_path: Path) -> None:
    """By presigned PUT and by form, and reads back data, ETag and errors; in a bucket without a rule it reads nothing."""
    await front.world.main("PUT", "/closed")
    client = front.s3()
    buckets: dict[str, Any] = {}
    for bucket in ("bucket", "closed"):
        sign = partial(client.generate_presigned_url, ExpiresIn=600)
        buckets[bucket] = {
            "put": sign("put_object", Params={"Bucket": bucket, "Key": "put", "ContentType": "text/plain"}),
            "get": sign("get_object", Params={"Bucket": bucket, "Key": "form"}),
            "form": client.generate_presigned_post(bucket, "form"),
            "unsigned": f"http://127.0.0.1:{front.port}/{bucket}/put",
        }
    page = f"<!doctype html><script>const BUCKETS = {json.dumps(buckets)};{SCRIPT}</script>".encode()
    told: dict[str, Any] = {}
    done = trio.Event()

    async def serve_page(request: Request) -> Response:
        if request.path == b"/told":
            body = b""
            while piece := await request.body.read():
                body += piece
            told.update(json.loads(body))
            done.set()
            return Response(204)
        return Response(200, [(b"Content-Type", b"text/html")], page)

    assert BROWSER is not None
    command = [
        BROWSER, "--headless", "--no-sandbox", "--disable-gpu", "--no-first-run", "--disable-background-networking",
        "--disable-component-update", "--disable-sync", "--host-resolver-rules=MAP * ~NOTFOUND , EXCLUDE 127.0.0.1",
        "--remote-debugging-port=0", f"--user-data-dir={tmp_path}/profile",
    ]  # fmt: skip
    env = {**os.environ, "TMPDIR": str(memory_path)}  # short: Chromium exits if its socket's path is too long
    async with serving(serve_page) as served, trio.open_nursery() as nursery:
        origin = f"http://127.0.0.1:{served.address[1]}"
        await front.set_rules(
            {
                "AllowedOrigins": [origin],
                "AllowedMethods": ["GET", "PUT", "POST"],
                "AllowedHeaders": ["content-type"],
                "ExposeHeaders": ["ETag"],
            }
        )
        run = partial(trio.run_process, [*command, origin], stdout=DEVNULL, stderr=DEVNULL, check=False, env=env)
        nursery.start_soon(run)
        with trio.fail_after(120):
            await done.wait()
        nursery.cancel_scope.cancel()
    put, form = (f'"{md5(text, usedforsecurity=False).hexdigest()}"' for text in (b"from a page", b"from a form"))
    unsigned = told.pop("bucket unsigned")
    assert (unsigned["status"], "<Code>AccessDenied</Code>" in unsigned["text"]) == (403, True)
    assert told == {
        "bucket put": {"status": 200, "etag": put, "text": ""},
        "bucket form": {"status": 204, "etag": form, "text": ""},
        "bucket get": {"status": 200, "etag": form, "text": "from a form"},
        **dict.fromkeys(("closed put", "closed form", "closed get", "closed unsigned"), "TypeError"),
    }
    assert (await front.world.main("GET", "/bucket/put")).body == b"from a page"
    assert (await front.world.main("GET", "/closed/put")).status == 404  # the browser did not even send it
