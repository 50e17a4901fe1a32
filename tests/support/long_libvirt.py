"""The mark of tests with real hypervisors that only `make long` runs."""

import os

import pytest

long_libvirt = pytest.mark.skipif(
    os.environ.get("RINGSTEAD_LIBVIRT_TESTS") != "all", reason="set RINGSTEAD_LIBVIRT_TESTS=all"
)
