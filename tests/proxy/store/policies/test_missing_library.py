"""A machine without ISA-L."""

from __future__ import annotations

import ctypes.util
import sys
from collections.abc import Iterator

import pytest

from proxy.store.model import PolicyRefused, Unavailable
from proxy.store.policies import coding
from proxy.store.policies.policy import StoragePolicy
from ring.layouts import Layout
from tests.support.bodies import CODED, MIB, get, make_bucket, put, some_bytes
from tests.support.small_cluster import small_cluster


@pytest.fixture
def without_library(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setitem(sys.modules, "pyeclib", None)
    monkeypatch.setattr(ctypes.util, "find_library", lambda _: None)
    coding._library.cache_clear()
    coding._library_problem.cache_clear()
    yield
    coding._library_problem.cache_clear()


@pytest.mark.usefixtures("without_library")
async def test_coding_is_refused_with_what_to_install() -> None:
    """Both a new policy and an upload under an existing one name the library. Replicas need none."""
    async with small_cluster() as small:
        with pytest.raises(PolicyRefused, match="install PyECLib"):
            await small.store.policies.create(CODED)
        await small.store.policies.create(StoragePolicy("triple", Layout(1, 2)))
        await make_bucket(small)
        with pytest.raises(Unavailable, match="install PyECLib"):
            await put(small, b"large", some_bytes(MIB))
        await put(small, b"small", b"data")
        assert await get(small, b"small") == b"data"
