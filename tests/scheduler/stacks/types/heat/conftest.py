"""Stacks on a model host and a mock clock."""

from __future__ import annotations

from typing import Any

import pytest

from ringstead.api.core.rights import may
from tests.support.model_hosts import model_cloud, model_hosts
from tests.support.stacks import running_stacks


@pytest.fixture
def hosts():
    with model_hosts(1) as made:
        yield made


@pytest.fixture
async def stacks(hosts, tmp_path, autojump_clock):
    """The wall clock follows the mock clock. A test must name `autojump_clock` too, or pytest-trio ignores it."""
    async with (
        model_cloud(hosts, tmp_path, may, lambda: 1e9 + autojump_clock.current_time()) as cloud,
        running_stacks(cloud.service) as running,
    ):
        yield running


def heat(kind: str, /, **properties: Any) -> dict[str, Any]:
    return {"type": f"OS::Heat::{kind}", "properties": properties}


def template(outputs: dict[str, list] | None = None, **resources: Any) -> dict[str, Any]:
    """Each output is a `get_attr`."""
    return {
        "resources": resources,
        "outputs": {key: {"value": {"get_attr": each}} for key, each in (outputs or {}).items()},
    }
