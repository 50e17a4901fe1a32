"""Both dialects with their activity watched, as the proxy service has them."""

import pytest

from proxy.reports.activity import Activity
from proxy.s3.settings import S3Settings
from tests.proxy.s3.client import s3_world


@pytest.fixture
async def world():
    """The S3 tests' world, with `activity` and a second bucket, `reports`."""
    async with s3_world() as made:
        made.activity = Activity(made.store, S3Settings())
        made.app.handle = made.activity.of_s3(made.app.handle)
        await made.main("PUT", "/reports")
        yield made
