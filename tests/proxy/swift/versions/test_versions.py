"""X-Versions-Enabled where Swift itself can't be compared: the store's view, races, crashes, locks, policies and expiry."""

from __future__ import annotations

import json
from dataclasses import replace
from itertools import count
from unittest.mock import patch

import pytest
import trio

from proxy.removal.expiry import Expiry
from proxy.store.bucket_settings.object_lock import LEGAL_HOLD, OBJECT_LOCK, ON
from proxy.store.bucket_settings.settings import ENABLED, POLICY, SUSPENDED, VERSIONING
from proxy.store.listings.version_listing import ListedVersion, list_versions
from proxy.store.model import ListQuery, Unavailable
from proxy.store.names import ObjectName
from proxy.store.replicas.locking import Hold
from proxy.store.version_names import id_of
from proxy.swift.app import SwiftApp
from proxy.swift.version_ids import parse_version
from tests.proxy.removal.test_expiry import queued, take
from tests.proxy.swift.conftest import SETTINGS, Cloud

ACCOUNT = "AUTH_science"
ID = "x-object-version-id"


@pytest.fixture
async def cloud(cloud: Cloud) -> Cloud:
    assert (await cloud.ask("POST", "c", x_versions_enabled="true")).status == 204
    return cloud


async def put(cloud: Cloud, *bodies: bytes, name: str = "o", **headers: str) -> list[str]:
    return [(await cloud.put(f"c/{name}", body, **headers)).headers[ID] for body in bodies]


async def ids(cloud: Cloud) -> list[str]:
    return [row["version_id"] for row in (await cloud.ask("GET", "c?versions")).json()]


async def in_s3(cloud: Cloud) -> list[ListedVersion]:
    return (await list_versions(cloud.store.containers, ACCOUNT, b"c", ListQuery())).items


async def test_both_apis_name_the_same_versions(cloud: Cloud) -> None:
    """An id is the version's X-Timestamp, S3's form works too, and suspension is one setting."""
    shown = await put(cloud, b"1", b"2")
    assert [id_of(parse_version(one)) for one in reversed(shown)] == [line.version for line in await in_s3(cloud)]
    answer = await cloud.ask("GET", f"c/o?version-id={id_of(parse_version(shown[0]))}")
    assert (answer.body, answer.headers["x-timestamp"]) == (b"1", shown[0])
    await cloud.store.update_container(ACCOUNT, b"c", {VERSIONING: SUSPENDED})
    assert (await cloud.ask("HEAD", "c")).headers["x-versions-enabled"] == "False"


@pytest.mark.parametrize("method", ["GET", "HEAD"])
async def test_a_part_beyond_the_last_names_the_version(cloud: Cloud, method: str) -> None:
    """With `version-id` and without."""
    await put(cloud, b"1", name="piece")
    version = (await cloud.put("c/o?multipart-manifest=put", b'[{"path": "/c/piece"}]')).headers[ID]
    for query in ("", f"&version-id={version}"):
        answer = await cloud.ask(method, f"c/o?part-number=2{query}")
        assert (answer.status, answer.headers[ID]) == (416, version)


async def test_racing_writes_all_get_ids(cloud: Cloud) -> None:
    """Each names its own body."""
    written: dict[str, bytes] = {}

    async def write(body: bytes) -> None:
        written[(await put(cloud, body))[0]] = body

    async with trio.open_nursery() as nursery:
        for number in range(12):
            nursery.start_soon(write, b"%d" % number)
    assert await ids(cloud) == sorted(written, reverse=True)
    assert len(written) == 12
    for version, body in written.items():
        assert (await cloud.ask("GET", f"c/o?version-id={version}")).body == body


@pytest.mark.parametrize("step", [1, 2])
@pytest.mark.parametrize("crash", [False, True])
async def test_between_the_steps_of_a_deletion(cloud: Cloud, step: int, crash: bool) -> None:
    """A PUT there stays current. A crash there uncovers nothing, and the retry finishes."""
    old, doomed = await put(cloud, b"old", b"doomed")
    delete_object, steps = cloud.store.delete_object, count(1)

    async def interrupted(*arguments, **named):
        if next(steps) == step:
            if crash:
                raise Unavailable("crash")
            await put(cloud, b"racing")
        return await delete_object(*arguments, **named)

    with patch.object(cloud.store, "delete_object", interrupted):
        assert (await cloud.ask("DELETE", f"c/o?version-id={doomed}")).status == (503 if crash else 204)
        if crash:
            assert (await cloud.ask("GET", "c/o")).body != b"old"
            assert (await cloud.ask("DELETE", f"c/o?version-id={doomed}")).status == 204
    answer = await cloud.ask("GET", "c/o")
    assert answer.status == 404 if crash else answer.body == b"racing"
    assert (await ids(cloud))[0 if crash else 1 :] == [old]


@pytest.mark.parametrize("restoring_first", [False, True])
async def test_restoring_and_deleting_a_version_at_once_uncovers_none(cloud: Cloud, restoring_first: bool) -> None:
    """One request runs between the other's reads and its first write."""
    _, version = await put(cloud, b"old", b"wanted")
    await cloud.ask("DELETE", "c/o?version-id=null")
    outer, inner = ("PUT", "DELETE") if restoring_first else ("DELETE", "PUT")
    waiting = [inner]

    def overtaken(write):
        async def after_the_other(*arguments, **named):
            if waiting:
                assert (await cloud.ask(waiting.pop(), f"c/o?version-id={version}", b"")).status < 300
            return await write(*arguments, **named)

        return after_the_other

    with (
        patch.object(cloud.store, "delete_object", overtaken(cloud.store.delete_object)),
        patch.object(cloud.store, "put_object", overtaken(cloud.store.put_object)),
    ):
        await cloud.ask(outer, f"c/o?version-id={version}", b"")
    assert not waiting
    assert (await cloud.ask("GET", "c/o")).body != b"old"


async def test_an_only_version_is_restored_without_a_copy(cloud: Cloud) -> None:
    """Nothing lies below it that could be uncovered."""
    (version,) = await put(cloud, b"only")
    await cloud.ask("DELETE", "c/o?version-id=null")
    assert (await cloud.ask("PUT", f"c/o?version-id={version}", b"")).status == 201
    assert [line.version for line in await in_s3(cloud)] == [id_of(parse_version(version))]


async def test_what_only_s3_lists_goes_with_the_versions(cloud: Cloud) -> None:
    """A restoring copy and an unlinking marker. One that is left over does not keep the container."""
    one, two, three = await put(cloud, b"1", b"22", b"333")
    await cloud.ask("PUT", f"c/o?version-id={one}", b"")
    assert (await cloud.store.read_object(ACCOUNT, b"c", b"o"))[1] == b"1"
    await cloud.ask("DELETE", f"c/o?version-id={one}")
    assert [line.delete_marker for line in await in_s3(cloud)] == [True, False, False]
    for version in (two, three):
        await cloud.store.delete_object(ACCOUNT, b"c", b"o", version=id_of(parse_version(version)))
    assert (await ids(cloud), len(await in_s3(cloud))) == ([], 1)
    assert (await cloud.ask("DELETE", "c")).status == 204


async def test_a_restoring_copy_outlasts_its_original(cloud: Cloud) -> None:
    """Where S3 deletes the original, Swift lists the copy, and reads and deletes it by the id that it lists."""
    one, _ = await put(cloud, b"1", b"22")
    await cloud.ask("PUT", f"c/o?version-id={one}", b"")
    await cloud.store.delete_object(ACCOUNT, b"c", b"o", version=id_of(parse_version(one)))
    copy, _ = await ids(cloud)
    assert (await cloud.ask("HEAD", "c/o")).headers[ID] == copy
    assert (await cloud.ask("GET", f"c/o?version-id={copy}")).body == b"1"
    assert (await cloud.ask("DELETE", f"c/o?version-id={copy}")).status == 204


async def test_a_locked_version_stays_current(cloud: Cloud) -> None:
    """Its deletion is refused before anything is unlinked, and so is a suspension."""
    await cloud.store.update_container(ACCOUNT, b"c", {OBJECT_LOCK: "Enabled"})
    _, locked = await put(cloud, b"1", b"2")
    await cloud.store.change_held(ObjectName(ACCOUNT, b"c", b"o"), None, lambda *_: {LEGAL_HOLD: ON})
    assert (await cloud.ask("DELETE", f"c/o?version-id={locked}")).status == 403
    assert (await cloud.ask("GET", "c/o")).body == b"2"
    assert (await cloud.ask("POST", "c", x_versions_enabled="false")).status == 409


async def test_a_policy_can_deny_what_concerns_versions(cloud: Cloud) -> None:
    """The current object stays open."""
    one, _ = await put(cloud, b"1", b"2")
    actions = ["s3:GetObjectVersion", "s3:DeleteObjectVersion", "s3:ListBucketVersions", "s3:PutBucketVersioning"]
    deny = {"Effect": "Deny", "Principal": "*", "Action": actions, "Resource": ["arn:aws:s3:::c", "arn:aws:s3:::c/*"]}
    await cloud.store.update_container(ACCOUNT, b"c", {POLICY: json.dumps({"Statement": [deny]})})
    for method in ("GET", "PUT", "DELETE", "COPY"):
        assert (await cloud.ask(method, f"c/o?version-id={one}", b"", destination="c/copy")).status == 403
    assert (await cloud.ask("DELETE", "c/o?version-id=null")).status == 403
    assert (await cloud.ask("GET", "c?versions")).status == 403
    assert (await cloud.ask("POST", "c", x_versions_enabled="false")).status == 403
    assert (await cloud.ask("DELETE", "c/o?version-id=")).status == 400
    assert (await cloud.ask("GET", "c/o")).body == b"2"


async def test_an_expired_version_stays_and_uncovers_none(cloud: Cloud) -> None:
    """Before the expirer comes and after; it can be restored."""
    await put(cloud, b"old")
    (version,) = await put(cloud, b"expiring", x_delete_after="10")
    cloud.time.now_s += 10
    for settle in (False, True):
        if settle:
            (row,) = await queued(cloud.store)
            await Expiry(cloud.store, lambda: int(cloud.time.now_s) * 10**6).settle(row, take)
        assert (await cloud.ask("GET", "c/o")).status == 404
        assert (await cloud.ask("GET", f"c/o?version-id={version}")).body == b"expiring"
    assert (await cloud.names("c"), await queued(cloud.store)) == ([], [])
    assert (await cloud.ask("PUT", f"c/o?version-id={version}", b"")).status == 201
    assert (await cloud.ask("GET", "c/o")).body == b"expiring"


async def test_a_container_from_before_the_upgrade_keeps_expired_versions(cloud: Cloud) -> None:
    """Nobody has to send the header again after `ringstead upgrade finish`."""
    with patch("proxy.swift.versions.switches.has_format_3", return_value=False):
        assert (await cloud.ask("PUT", "early", x_versions_enabled="true")).status == 201
    version = (await cloud.put("early/o", b"expiring", x_delete_after="10")).headers[ID]
    cloud.time.now_s += 10
    (row,) = await queued(cloud.store)
    await Expiry(cloud.store, lambda: int(cloud.time.now_s) * 10**6).settle(row, take)
    assert (await cloud.ask("GET", f"early/o?version-id={version}")).body == b"expiring"


@pytest.mark.medium
async def test_a_rescue_that_the_expirer_overtakes_is_not_acknowledged(cloud: Cloud) -> None:
    """The POST comes between the expirer's check and its marker. The object's lock covers its versions too."""
    cloud.app = SwiftApp(cloud.store, cloud.identity, replace(SETTINGS, allow_open_expired=True), cloud.time)
    (version,) = await put(cloud, b"expiring", x_delete_after="10")
    cloud.time.now_s += 10
    (row,) = await queued(cloud.store)
    commit, waiting = Hold.commit, ["POST"]

    async def late(*arguments):
        if waiting:
            assert (await cloud.ask(waiting.pop(), "c/o", x_open_expired="true")).status == 503
        return await commit(*arguments)

    with patch.object(Hold, "commit", late):
        await Expiry(cloud.store, lambda: int(cloud.time.now_s) * 10**6).settle(row, take)
    assert (waiting, (await cloud.ask("POST", "c/o", x_open_expired="true")).status) == ([], 404)
    assert (await cloud.ask("GET", f"c/o?version-id={version}")).body == b"expiring"


async def test_an_expired_version_can_be_rescued(cloud: Cloud) -> None:
    """Until the expirer comes."""
    cloud.app = SwiftApp(cloud.store, cloud.identity, replace(SETTINGS, allow_open_expired=True), cloud.time)
    await put(cloud, b"expiring", x_delete_after="10")
    cloud.time.now_s += 10
    assert (await cloud.ask("POST", "c/o", x_open_expired="true")).status == 202
    assert (await cloud.ask("GET", "c/o")).body == b"expiring"


@pytest.mark.parametrize("query", ["", "&reverse=true", "&delimiter=/", "&delimiter=/&reverse=true"])
async def test_pages_add_up_to_the_listing(cloud: Cloud, query: str) -> None:
    """Of any size, in both directions, with null versions and with rows that are left out."""
    await cloud.store.update_container(ACCOUNT, b"c", {VERSIONING: SUSPENDED})
    for name in ("a", "b", "d/null", "z"):
        await cloud.put(f"c/{name}")
    await cloud.store.update_container(ACCOUNT, b"c", {VERSIONING: ENABLED})
    for name in ("b", "c", "d/x", "e"):
        first, _, last = await put(cloud, b"1", b"2", b"3", name=name)
        method, version = ("PUT", first) if name == "c" else ("DELETE", last)
        assert (await cloud.ask(method, f"c/{name}?version-id={version}", b"")).status < 300
    await cloud.ask("POST", "c", x_versions_enabled="false")
    await cloud.put("c/e")
    whole = (await cloud.ask("GET", f"c?versions{query}")).json()
    for limit in (1, 3):
        rows, markers = [], ""
        while page := (await cloud.ask("GET", f"c?versions&limit={limit}{query}{markers}")).json():
            rows += page
            assert len(rows) <= len(whole)
            last = page[-1]
            markers = "&marker=" + (last.get("subdir") or f"{last['name']}&version_marker={last['version_id']}")
        assert rows == whole


@pytest.mark.parametrize("limit", [1, 2, 1000])
async def test_a_reversed_listing_has_the_same_lines(cloud: Cloud, limit: int) -> None:
    """Also where pages begin below a restored version, or below the deletion of the current one."""
    await cloud.store.update_container(ACCOUNT, b"c", {VERSIONING: SUSPENDED})
    await cloud.put("c/restored")
    await cloud.store.update_container(ACCOUNT, b"c", {VERSIONING: ENABLED})
    first, *_ = await put(cloud, b"1", b"2", b"3", name="restored")
    assert (await cloud.ask("PUT", f"c/restored?version-id={first}", b"")).status < 300
    await put(cloud, b"1")
    await cloud.ask("DELETE", "c/o")
    *_, last = await put(cloud, b"2", b"3", b"4", b"5")
    await cloud.ask("DELETE", f"c/o?version-id={last}")
    rows, markers = [], ""
    while page := (await cloud.ask("GET", f"c?versions&reverse=true&limit={limit}{markers}")).json():
        rows += page
        markers = f"&marker={page[-1]['name']}&version_marker={page[-1]['version_id']}"
    assert rows[::-1] == (await cloud.ask("GET", "c?versions")).json()


@pytest.mark.medium
async def test_a_reversed_page_costs_the_same_with_ten_times_the_versions(cloud: Cloud, monkeypatch) -> None:
    """The first page and one behind a marker read no more rows."""
    monkeypatch.setattr("proxy.swift.versions.totals._COUNTED_ROWS_MAX", 10)
    list_objects, row_counts = cloud.store.containers.list_objects, []

    async def counted(*arguments):
        page = await list_objects(*arguments)
        row_counts[-1] += len(page.items)
        return page

    written = []
    for added in (15, 135):
        written += await put(cloud, *[b"x"] * added)
        row_counts.append(0)
        with patch.object(cloud.store.containers, "list_objects", counted):
            for start, markers in ((0, ""), (2, f"&marker=o&version_marker={written[1]}")):
                page = (await cloud.ask("GET", f"c?versions&reverse=true&limit=2{markers}")).json()
                assert [row["version_id"] for row in page] == written[start : start + 2]
    assert row_counts[1] == row_counts[0]


async def test_the_accounts_listing_counts_older_versions(cloud: Cloud) -> None:
    """As the container's own header does."""
    await put(cloud, b"1", b"22")
    assert (await cloud.ask("GET", "?format=json")).json()[0]["bytes"] == 3


async def test_a_change_waits_for_other_proxies(cloud: Cloud) -> None:
    """Unless the container is new, and no earlier one of its name may be remembered."""
    cloud.app = SwiftApp(cloud.store, cloud.identity, replace(SETTINGS, settle_s=1234.0), cloud.time)
    with patch.object(cloud.store.catalogs, "recall") as recall:
        for method, expected in (("PUT", 0), ("PUT", 1), ("POST", 2), ("DELETE", 2), ("PUT", 3)):
            assert (await cloud.ask(method, "new", x_versions_enabled="true")).status < 300
            assert [call.args[1:] for call in recall.await_args_list] == [(b"new", 1234.0)] * expected
