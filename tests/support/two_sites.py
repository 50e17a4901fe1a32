"""Steps of an operator who has two real clusters."""

from __future__ import annotations

import os
import shutil
from typing import Any
from unittest.mock import patch

from ringstead.commands.cluster.remotes import ACCESS_KEY_VARIABLE, SECRET_KEY_VARIABLE
from tests.support.minio import s3_client
from tests.support.operator import Operator


def s3_of(site: Operator) -> Any:
    """A client with the first user's keys."""
    return s3_client(site.cluster.endpoint, *_keys(site))


def add_remote(site: Operator, name: str, other: Operator) -> None:
    """With the keys of the other site's first user."""
    with patch.dict(os.environ, zip((ACCESS_KEY_VARIABLE, SECRET_KEY_VARIABLE), _keys(other), strict=True)):
        site(f"remote add {name} {other.cluster.endpoint}")


def destroy(site: Operator) -> None:
    """kill -9 of every process, and then no file is left."""
    site.cluster.kill_all()
    shutil.rmtree(site.cluster.data)


def _keys(site: Operator) -> list[str]:
    return [site.cluster.credentials[name] for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")]
