"""Adds what the plugins need to a cluster that is prepared for Tempest: a member with a network, and their settings."""

from __future__ import annotations

import configparser
from pathlib import Path

import httpx

from tests.interop import cloud
from tests.support.cluster import GuestCluster, TestCluster
from tests.support.guest import demo_image

MEMBER = {"OS_USERNAME": "stacker", "OS_PASSWORD": "a password for tests", "OS_PROJECT_NAME": "stacks"}
AUTOSCALING = {"alarm_granularity": 30, "alarm_threshold": 30 * 10**9 // 12}
"""A twelfth of a processor, in nanoseconds a period: more than an idle guest takes, less than a busy one gets under load."""


def prepare(cluster: TestCluster, folder: Path) -> None:
    """Write tempest.conf in the folder."""
    cloud.prepare(cluster, folder)
    _add_member(cluster)
    settings, login = configparser.RawConfigParser(), ("username", "password", "project_name")
    settings.read(folder / "tempest.conf")
    heat = {
        "auth_url": settings["identity"]["uri_v3"],
        "region": cluster.credentials["OS_REGION_NAME"],
        **{key: MEMBER[f"OS_{key.upper()}"] for key in login},
        **{f"admin_{key}": settings["auth"][f"admin_{key}"] for key in login},
        **dict.fromkeys(("user_domain_id", "project_domain_id"), "default"),
        **dict.fromkeys(("image_ref", "minimal_image_ref"), settings["compute"]["image_ref"]),
        **dict.fromkeys(("instance_type", "minimal_instance_type"), settings["compute"]["flavor_ref"]),
        **dict.fromkeys(("fixed_network_name", "fixed_subnet_name"), "fixed"),
        "floating_network_name": "outside",
        "hidden_stack_tag": "hidden",
        "build_interval": 1,
        "build_timeout": 120,
    }
    settings.read_dict({"service_available": {"heat": True}, "heat_plugin": heat})
    if isinstance(cluster, GuestCluster):
        settings.read_dict({"scenario": {"img_file": demo_image()}, "telemetry": AUTOSCALING})
    with (folder / "tempest.conf").open("w") as file:
        settings.write(file)


def _add_member(cluster: TestCluster) -> None:
    with httpx.Client(base_url=cluster.api_url, timeout=300, trust_env=False) as client:
        client.headers["X-Auth-Token"] = cloud._token(client, cluster.credentials)
        project = cloud._create(client, "/identity/v3/projects", "project", name=MEMBER["OS_PROJECT_NAME"])
        login = {"name": MEMBER["OS_USERNAME"], "password": MEMBER["OS_PASSWORD"], "default_project_id": project}
        user = cloud._create(client, "/identity/v3/users", "user", **login)
        client.put(f"/identity/v3/projects/{project}/users/{user}/roles/member").raise_for_status()
        client.headers["X-Auth-Token"] = cloud._token(client, MEMBER)
        network = cloud._create(client, "/network/v2.0/networks", "network", name="fixed")
        cloud._create(client, "/network/v2.0/subnets", "subnet", name="fixed", network_id=network, cidr="10.0.5.0/24")
