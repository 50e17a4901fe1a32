"""The Swift API of a site."""

import json
import time

from proxy.identity.users import User
from tests.proxy.swift.conftest import Cloud


class Swift(Cloud):
    """ada owns the site's project, and bob another. Paths are relative to the site's account."""

    @classmethod
    async def of(cls, site):
        swift = cls(site.world.small, time.time)
        for project, name in (("main", "ada"), ("other", "bob")):
            await swift.add_user(User(project, name, stamp=b"12345678"))
        return swift

    async def ask(self, method, path, body=None, **more):
        return await super().ask(method, path if path.startswith("/") else f"/v1/AUTH_main/{path}", body, **more)

    async def do(self, method, path, body=None, **more):
        """A request that must succeed."""
        answer = await self.ask(method, path, body, **more)
        assert answer.status < 300, answer
        return answer

    async def read(self, path):
        return (await self.do("GET", path)).body

    async def head(self, path, **more):
        return (await self.do("HEAD", path, **more)).headers

    async def put_manifest(self, path, *segments, **more):
        await self.put(
            f"{path}?multipart-manifest=put", json.dumps([{"path": one} for one in segments]).encode(), **more
        )


async def failures(site):
    """Replicate; the reason for each key that has failed."""
    assert await site.replicate() == ""
    return {key.decode(): failure.reason for key, failure in (await site.status()).failures}
