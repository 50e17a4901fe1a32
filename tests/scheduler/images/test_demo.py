"""The demo image's builder on machines that cannot run it. tests/guests/test_demo_guest.py boots what it builds."""

from __future__ import annotations

import platform
from pathlib import Path

import pytest

from scheduler.images.demo.build import build
from scheduler.images.demo.packages import BuildError


@pytest.mark.parametrize(
    ("system", "advice"),
    [
        ({"ID": "fedora", "NAME": "Fedora"}, "this is Fedora on x86_64; use `ringstead image pull cirros`"),
        ({"ID": "debian"}, "tar, qemu-img; run `sudo apt-get install apt dpkg tar qemu-utils`"),
    ],
)
def test_one_line_says_what_to_do(
    system: dict[str, str], advice: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another distribution gets another image, and missing programs are named with their packages."""
    monkeypatch.setattr(platform, "freedesktop_os_release", lambda: system)
    monkeypatch.setattr(platform, "machine", lambda: "x86_64")
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(BuildError, match=advice):
        build(tmp_path / "demo.qcow2")
    assert not list(tmp_path.iterdir())
