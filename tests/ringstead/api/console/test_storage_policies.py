"""Storage policies in the console: administrators keep them, and users choose one for a bucket."""

from __future__ import annotations

from dataclasses import replace

import pytest

from proxy.conversion.progress import BucketConversions
from proxy.store.bucket_names import BucketNames
from proxy.store.bucket_settings.lifecycle import LIFECYCLE, Rule, Transition, pack
from proxy.store.policies.policy import StoragePolicy
from ring.layouts import Layout
from tests.ringstead.api.console.visitor import new_visitor
from tests.ringstead.api.support import served_api


@pytest.mark.medium
async def test_a_user_chooses_a_policy_that_an_administrator_made(tmp_path):
    """The form offers the default, the bucket shows its policy, and a second creation does not change it."""
    async with served_api(tmp_path, with_cloud=False) as api:
        admin, user = await new_visitor(api, "ops", "root", admin=True), await new_visitor(api)
        assert (await user.get("/storage-policies")).status_code == 403
        assert "2+1 1.50x" in await admin.read("/storage-policies")
        assert "letters" in (await admin.attempt("/storage-policies", "Create policy", name="a b"))["error"]
        await admin.press("/storage-policies", "Create policy", name="thin", layout="2+1")
        await user.press("/buckets", "Create bucket", name="plain")
        await user.press("/buckets", "Create bucket", name="coded", policy="thin")
        await admin.do("/storage-policies/default?name=thin")
        await user.press("/buckets", "Create bucket", name="later")
        await user.press("/buckets", "Create bucket", name="chosen", policy="default")
        assert "already" in (await user.attempt("/buckets", "Create bucket", name="plain"))["error"]
        assert "no such" in (await user.attempt("/buckets", "Create bucket", name="other", policy="gone"))["error"]
        for names, text in (
            (("plain", "chosen"), "default: 3 replicas"),
            (("coded", "later"), "thin: erasure coding 2+1"),
        ):
            for name in names:
                assert text in await user.read(f"/buckets/settings?bucket={name}")
        assert (await admin.post("/storage-policies/delete?name=thin")).status_code == 409


async def test_a_bucket_shows_its_conversion_and_keeps_its_transitions(tmp_path):
    """The form of a rule has no transitions, and saving it must not drop them."""
    async with served_api(tmp_path, with_cloud=False) as api:
        user, store = await new_visitor(api), api.backend.store
        await user.press("/buckets", "Create bucket", name="media")
        account, policy = await BucketNames(store, store.now_us).owner(b"media"), StoragePolicy("thin", Layout(2, 1))
        await store.policies.create(policy, "GLACIER")
        await BucketConversions(store).start(account, b"media", policy)
        assert "0% converted, waiting" in await user.read("/buckets/settings?bucket=media")
        rule = Rule("r", scope="Filter", days=9, transitions=(Transition("GLACIER", 3),))
        await store.update_container(account, b"media", {LIFECYCLE: pack((rule,))})
        page = "/buckets/lifecycle?bucket=media"
        assert "objects after 9 days objects to GLACIER after 3 days" in await user.read(page)
        await user.press(page, "Edit rule", "r", Days="20")
        assert (await store.settings(account, b"media")).lifecycle == (replace(rule, days=20),)
