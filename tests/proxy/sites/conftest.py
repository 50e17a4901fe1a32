"""A source, and targets of both kinds."""

import pytest

from tests.support.minio import KEYS, running_minio
from tests.support.sites import Bucket, running_site


@pytest.fixture(scope="module")
def minio(tmp_path_factory):
    with running_minio(tmp_path_factory.mktemp("minio")) as server:
        yield server


@pytest.fixture
def plain(minio):
    return Bucket(f"http://127.0.0.1:{minio.port}", *KEYS.values())


@pytest.fixture
async def here():
    async with running_site() as site:
        yield site


@pytest.fixture
async def peer():
    async with running_site() as site:
        yield site


@pytest.fixture(params=["ringstead", pytest.param("minio", marks=pytest.mark.slow)])
def plain_or_none(request):
    return request.getfixturevalue("plain") if request.param == "minio" else None


@pytest.fixture
async def there(plain_or_none):
    if plain_or_none is not None:
        yield plain_or_none
    else:
        async with running_site() as site:
            yield site
