"""Storage policies in the console: administrators keep them, and users choose one for a bucket."""

from __future__ import annotations

from tests.ringstead.api.console.visitor import new_visitor
from tests.ringstead.api.support import served_api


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
