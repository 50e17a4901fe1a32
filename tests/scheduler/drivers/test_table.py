"""The scheme of a pool's URL chooses its driver."""

from __future__ import annotations

import importlib

import pytest

from scheduler.drivers.table import LIBVIRT, XENAPI, Driver, DriverContext, connect, driver_of
from scheduler.records.types import PoolRecord
from scheduler.xen.driver import XenPool


def record(url: str) -> PoolRecord:
    return PoolRecord("id", "p1", url, "root", "system", 1, 1, 0.0)


@pytest.mark.parametrize(
    ("url", "driver"),
    [
        ("https://a", XENAPI),
        ("HTTP://a:80", XENAPI),
        ("a:443", XENAPI),
        ("libvirt://cluster", LIBVIRT),
        ("ftp://a", None),
    ],
)
def test_the_scheme_chooses(url: str, driver: Driver | None) -> None:
    """A bare host means XenAPI over https."""
    assert driver_of(url) == driver


def test_a_driver_is_loaded_from_its_module() -> None:
    """The table gives the XenAPI driver for an https URL, and the released name of its settings still works."""
    assert isinstance(connect(record("https://127.0.0.1"), "secret", DriverContext("c1")), XenPool)
    service = importlib.import_module("ringstead.services.controller.service")
    assert service.pool_settings(record("https://127.0.0.1"), "secret").username == "root"


@pytest.mark.parametrize("url", ["qemu:///system", "libvirt://host1"])
def test_other_urls_are_refused(url: str) -> None:
    """The error names the URLs that work."""
    with pytest.raises(ValueError, match="give https://HOST or libvirt://cluster"):
        connect(record(url), "", DriverContext("c1"))


def test_a_driver_finds_its_part_by_class() -> None:
    """A part that the controller did not give is a ValueError."""
    context = DriverContext("c1", (b"key", 3))
    assert context.part(int) == 3
    with pytest.raises(ValueError, match="it has no float"):
        context.part(float)
