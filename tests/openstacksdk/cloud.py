"""Gives a new cluster what the tests expect of DevStack: its users, flavors and networks, and clouds.yaml."""

from __future__ import annotations

import json
from pathlib import Path

import httpx

from tests.interop import cloud
from tests.support.cluster import GuestCluster
from tests.support.guest import demo_image

FLAVORS = {"tiny": (192, 1), "small": (2048, 1), "medium": (4096, 2), "large": (8192, 4), "xlarge": (16384, 8)}
MEMBERS = {"devstack": "demo", "devstack-alt": "alt_demo"}
PASSWORD = "not a secret at all"


def prepare(cluster: GuestCluster, folder: Path) -> None:
    login = cluster.credentials
    cloud._switch_passwords_on(cluster)
    admin = {key: login[f"OS_{key.upper()}"] for key in ("username", "password", "project_name")}
    logins = {"devstack-admin": admin, "devstack-system-admin": admin}
    with httpx.Client(base_url=cluster.api_url, timeout=300, trust_env=False) as client:
        client.headers["X-Auth-Token"] = cloud._token(client, login)
        cloud._image(client, "cirros", "qcow2", demo_image().read_bytes())
        for flavor in client.get("/compute/v2.1/flavors").json()["flavors"]:
            client.delete(f"/compute/v2.1/flavors/{flavor['id']}").raise_for_status()
        for name, (ram, vcpus) in FLAVORS.items():
            cloud._create(client, "/compute/v2.1/flavors", "flavor", name=f"m1.{name}", ram=ram, vcpus=vcpus, disk=1)
        outside = cloud._outside(client, real=True)
        client.put(f"/network/v2.0/networks/{outside}", json={"network": {"name": "public"}}).raise_for_status()
        projects = {name: _member(client, name) for name in MEMBERS.values()}
        _private_network(client, projects["demo"], outside)
    logins |= {key: {"username": name, "password": PASSWORD, "project_name": name} for key, name in MEMBERS.items()}
    common = {"auth_url": login["OS_AUTH_URL"], "user_domain_id": "default", "project_domain_id": "default"}
    region = login["OS_REGION_NAME"]
    clouds = {name: {"auth": common | each, "region_name": region, "has_volume": True} for name, each in logins.items()}
    clouds["devstack"]["networks"] = [{"name": "private", "default_interface": True}]
    (folder / "clouds.yaml").write_text(json.dumps({"clouds": clouds}))


def _member(client: httpx.Client, name: str) -> str:
    """A user in a project of the same name. Returns the project's id."""
    project = cloud._create(client, "/identity/v3/projects", "project", name=name)
    user = cloud._create(client, "/identity/v3/users", "user", name=name, password=PASSWORD)
    role = client.get("/identity/v3/roles", params={"name": "member"}).json()["roles"][0]["id"]
    client.put(f"/identity/v3/projects/{project}/users/{user}/roles/{role}").raise_for_status()
    return project


def _private_network(client: httpx.Client, project: str, outside: str) -> None:
    def create(noun: str, **fields: object) -> str:
        return cloud._create(client, f"/network/v2.0/{noun}s", noun, project_id=project, **fields)

    network = create("network", name="private")
    subnet = create("subnet", name="private-subnet", network_id=network, ip_version=4, cidr="10.0.0.0/26")
    router = create("router", name="router1", external_gateway_info={"network_id": outside})
    client.put(f"/network/v2.0/routers/{router}/add_router_interface", json={"subnet_id": subnet}).raise_for_status()
