"""A served cloud with a network, and the users alice (member) and root (admin) in the project demo."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
import pytest

from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.records.network.networks import Protection
from scheduler.requests.networks import CreateNetwork
from tests.ringstead.api.support import PASSWORD, ServedApi, served_api

SERVERS, VOLUMES = "/compute/v2.1/servers", "/volume/v3/volumes"
PUBLIC_KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f test\n"


@dataclass
class Demo:
    """`alice` and `root` are logged in."""

    api: ServedApi
    alice: httpx.AsyncClient
    root: httpx.AsyncClient

    def auth(self, user: str) -> dict[str, str]:
        """As in clouds.yaml."""
        login = {"auth_url": f"{self.api.url}/identity", "username": user, "password": PASSWORD, "project_name": "demo"}
        return login | {"user_domain_name": "Default", "project_domain_name": "Default"}

    async def settle(self) -> None:
        """Until no task is open."""
        await self.api.cloud.idle()

    async def call(self, method: str, path: str, body: Any = None, *, status: int = 0, version: str = "2.79") -> Any:
        """As alice. It must succeed, or have this status."""
        headers = {"OpenStack-API-Version": f"compute {version}"}
        answer = await self.alice.request(method, path, json=body, headers=headers)
        assert answer.status_code == status if status else answer.is_success, (path, body, answer.text)
        return answer.json() if answer.content else None

    async def server(self, name: str = "web", **fields: Any) -> str:
        """The path of a new server, once its build has ended."""
        made = await self.call("POST", SERVERS, new_server(name=name, **fields))
        await self.settle()
        return f"{SERVERS}/{made['server']['id']}"


def new_server(**fields: Any) -> dict[str, Any]:
    """The body of a request."""
    return {"server": {"name": "web", "flavorRef": "small", "imageRef": "debian", "availability_zone": "z1"} | fields}


@pytest.fixture
async def demo(tmp_path: Path) -> AsyncIterator[Demo]:
    """The network is `private`, with 10.7.0.0/24."""
    async with served_api(tmp_path) as api:
        wanted = NewNetwork(vlan=7, protection=Protection.SECURITY_GROUPS)
        await api.cloud.do(CreateNetwork("private", "demo", wanted, NewSubnet("10.7.0.0/24")))
        yield Demo(api, await api.user(), await api.user(name="root", admin=True))
