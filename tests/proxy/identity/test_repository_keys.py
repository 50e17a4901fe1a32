"""Databases' access keys through rotations of the cluster key."""

from __future__ import annotations

import hmac

from proxy.identity.repository_keys import RepositoryKeys
from proxy.identity.users import RepositoryGrant
from tests.support.rotating_keys import RotatingKeys
from tests.support.small_cluster import small_cluster

GRANT = RepositoryGrant("bucket", "repo/")


async def test_keys_count_until_their_generation_ends_or_they_are_revoked() -> None:
    """All of them share one grant. The first generation's are those that release 0.4 derives."""
    keys, now_s = RotatingKeys(), 0.0
    async with small_cluster(1) as small:
        controller, proxy = (RepositoryKeys(small.store.records, keys, lambda: now_s, 5.0) for _ in range(2))

        async def counting() -> list[bool]:
            nonlocal now_s
            now_s += 5.0
            found = [await proxy.find(access_key) for access_key, _ in pairs]
            assert all(each[1] == pair[1] for each, pair in zip(found, pairs, strict=True) if each)
            return [each is not None for each in found]

        pairs = [await controller.grant("main", "id", GRANT._replace(bucket="earlier"))]
        seed = hmac.digest(keys().first, b"ringstead identity 1\x00repositories", "sha256")
        name = "DATABASE" + hmac.digest(seed, b"name\x00main\x00id", "sha256").hex()[:32].upper()
        assert pairs == [(name, hmac.digest(seed, f"secret\x00{name}".encode(), "sha256").hex()[:40])]

        keys.rotate()
        pairs.append(await controller.grant("main", "id", GRANT))
        assert pairs[0][1] != pairs[1][1]
        assert await counting() == [True, True]
        assert (await proxy.find(name))[0].repository == GRANT
        assert await proxy.find(name + "0" * 12) is None

        keys.end_earlier()
        keys.rotate()
        pairs.append(await controller.grant("main", "id", GRANT))
        assert await counting() == [False, True, True]
        await controller.revoke("main", "id")
        assert await counting() == [False, False, False]
