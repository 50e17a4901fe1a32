"""The demo image's builder on machines that cannot run it. tests/guests/test_demo_guest.py boots what it builds."""

from __future__ import annotations

import platform
import shutil
from pathlib import Path

import pytest

from scheduler.images.demo.build import build
from scheduler.images.demo.packages import BuildError, Unpacked, run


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


@pytest.mark.skipif(not shutil.which("dpkg-deb"), reason="needs dpkg-deb")
def test_a_link_leads_to_the_packages_own_program(tmp_path: Path) -> None:
    """Debian's depmod is an absolute link to /bin/kmod, which this machine need not have."""
    for folder in ("DEBIAN", "bin", "sbin"):
        (tmp_path / "tool" / folder).mkdir(parents=True)
    (tmp_path / "tool/DEBIAN/control").write_text("Package: tool\nVersion: 1\nArchitecture: all\n")
    (tmp_path / "tool/bin/many-tools").touch(mode=0o755)
    (tmp_path / "tool/sbin/one-tool").symlink_to("/bin/many-tools")
    run("dpkg-deb", "--nocheck", "--build", "tool", cwd=tmp_path)
    tree = Unpacked.of([tmp_path / "tool.deb"], tmp_path / "root")
    assert tree.program("one-tool").samefile(tmp_path / "root/usr/bin/many-tools")
