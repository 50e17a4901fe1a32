"""Totals and quotas by storage policy: their cost, S3's storage classes, and who is exempt."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from proxy.store.model import PutObjectRequest, QuotaExceeded, Unavailable
from proxy.store.policies.policy import Storage, StoragePolicy
from proxy.store.storage_classes import policy_totals
from proxy.store.streams import BytesBody
from ring.layouts import Layout
from ringstead.control_data.store_records import QUOTAS, read_records
from tests.proxy.swift.conftest import Cloud
from tests.support.totals import update_totals

ACCOUNT = "AUTH_science"
PATH = f"/v1/{ACCOUNT}"
COLD = StoragePolicy("Cold", Layout(2, 1))


@pytest.fixture
async def two(cloud: Cloud) -> Cloud:
    """With the policy Cold, and a container k of it."""
    await cloud.store.policies.create(COLD)
    assert (await cloud.ask("PUT", "k", x_storage_policy="cold")).status == 201
    return cloud


async def used(cloud: Cloud, policy: str) -> str | None:
    return (await cloud.ask("HEAD", PATH)).headers.get(f"x-account-storage-policy-{policy}-bytes-used")


async def limit(cloud: Cloud, **headers: str) -> None:
    assert (await cloud.ask("POST", PATH, by="root", **headers)).status == 204


async def put_as_cold(cloud: Cloud, name: bytes, data: bytes) -> None:
    """As S3 writes an object with a storage class into c."""
    request = PutObjectRequest(storage=Storage(COLD, "GLACIER"))
    await cloud.store.ensure_account(ACCOUNT)
    await cloud.store.put_object(ACCOUNT, b"c", name, BytesBody(data), request)


async def test_a_cluster_with_one_policy_lists_no_containers(cloud: Cloud) -> None:
    """The account's own totals are those of the policy."""
    await cloud.put("c/o", b"123")
    await update_totals(cloud.store, ACCOUNT)
    with patch.object(cloud.store.accounts, "list_containers", side_effect=AssertionError):
        assert await used(cloud, "default") == "3"


async def test_containers_are_listed_only_after_a_change(two: Cloud) -> None:
    """A large account is not listed for every change either."""
    accounts = two.store.accounts
    with patch.object(accounts, "list_containers", wraps=accounts.list_containers) as listing:
        assert [await used(two, "cold") for _ in range(3)] == ["0"] * 3
        assert listing.call_count == 1
        with patch.object(policy_totals, "ROWS_PER_S", 0.001):
            for name in "ab":
                await two.put(f"k/{name}", b"123")
                await update_totals(two.store, ACCOUNT)
                assert await used(two, "cold") == "3"
        assert listing.call_count == 2


async def test_an_account_is_shown_while_its_totals_cannot_be_counted(two: Cloud) -> None:
    """Only the headers by policy are missing."""
    with patch.object(two.store.accounts, "list_containers", side_effect=Unavailable):
        answer = await two.ask("HEAD", PATH)
    assert (answer.status, answer.headers["x-account-container-count"]) == (204, "2")
    assert not any("storage-policy" in name for name in answer.headers)


async def test_a_policy_quota_counts_the_containers_of_that_policy(two: Cloud) -> None:
    """All of them together, to the byte, also after the policy was deleted."""
    await two.ask("PUT", "k2", x_storage_policy="cold")
    await two.store.policies.delete("cold")
    await limit(two, x_account_quota_bytes_policy_cold="10")
    await two.put("c/a", bytes(100))
    await two.put("k/a", bytes(6))
    refused = await two.ask("PUT", "k2/a", bytes(5))
    assert (refused.status, refused.body) == (413, b"Upload exceeds policy quota.")
    await two.put("k2/a", bytes(4))
    await two.ask("DELETE", "k/a")
    await two.put("k2/b", bytes(6))


async def test_a_storage_class_must_fit_and_counts_under_its_bucket(two: Cloud) -> None:
    """So a class is no way around a quota of 0."""
    await limit(two, x_account_quota_bytes_policy_cold="5")
    with pytest.raises(QuotaExceeded, match="storage policy cold"):
        await put_as_cold(two, b"a", bytes(6))
    await put_as_cold(two, b"a", bytes(5))
    await update_totals(two.store, ACCOUNT)
    assert (await used(two, "default"), await used(two, "cold")) == ("5", "0")


async def test_a_policy_quota_waits_for_the_upgrade(two: Cloud) -> None:
    """Proxies of the previous release would ignore it. Other quotas can be set."""
    with patch("proxy.swift.quotas.has_format_3", return_value=False):
        refused = await two.ask("POST", PATH, by="root", x_account_quota_count_policy_default="1")
        assert (refused.status, b"upgrade finish" in refused.body) == (400, True)
        await limit(two, x_account_quota_count="1", x_account_quota_count_policy_default="")


async def test_an_administrator_passes_only_the_quotas_of_others(cloud: Cloud) -> None:
    """The exemption ends with the request."""
    await cloud.ask("PUT", "/v1/AUTH_ops/c", by="root")
    for account in (PATH, "/v1/AUTH_ops"):
        await cloud.ask("POST", account, by="root", x_account_quota_count="0")
    asked = (("c/o", "root"), ("c/p", "ada"), ("/v1/AUTH_ops/c/o", "root"))
    assert [(await cloud.ask("PUT", path, b"x", by=by)).status for path, by in asked] == [201, 413, 413]


async def test_a_backup_has_the_quotas_by_policy(two: Cloud) -> None:
    """They are restored with the project's other limits."""
    await limit(two, x_account_quota_bytes_policy_cold="5")
    (saved,) = (record for record in await read_records(two.store) if record.kind == QUOTAS)
    assert b'"sys:quota-bytes-policy-cold": "5"' in saved.data
