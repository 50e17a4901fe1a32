"""STS while the cluster key rotates."""

from __future__ import annotations

from proxy.identity.identity import KNOWN_S
from tests.proxy.iam.client import Proxy, allow, trusting
from tests.support.rotating_keys import RotatingKeys
from tests.support.small_cluster import small_cluster


async def test_a_chain_of_roles_ends_with_the_key_of_its_first_session() -> None:
    keys = RotatingKeys()
    async with small_cluster(devices=1) as small:
        owner = await Proxy(small.store, keys).owner("main")
        role = await owner.role("r", trusting("*"), allow("s3:*", "bucket"))
        old = await owner.session(**role)
        keys.rotate()
        of_old, of_new = [await each.session(**role) for each in (old, await owner.session(**role))]
        assert await of_old.error("GetCallerIdentity") is None
        keys.end_earlier()
        owner.proxy.ahead_s += KNOWN_S
        assert await of_old.error("GetCallerIdentity") == "InvalidClientTokenId"
        assert await of_new.error("GetCallerIdentity") is None
