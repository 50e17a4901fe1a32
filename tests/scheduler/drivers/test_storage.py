"""What operators can give as the settings of a storage."""

from dataclasses import replace

import pytest

from scheduler.drivers.storage import StorageKind, StorageSpec, split_address
from scheduler.errors import RequestError

SHARED = StorageSpec("nfs", StorageKind.SHARED, path="/mnt/a b,c")
ISCSI = StorageSpec("san", StorageKind.ISCSI, addresses=("nas:3260",), target="iqn.2004-04.com.example:nas")
CEPH = StorageSpec("rbd", StorageKind.CEPH, addresses=("[::1]",), ceph_pool="rbd", user="u", secret="A" * 38 + "==")


@pytest.mark.parametrize(
    ("good", "change", "reason"),
    [
        (SHARED, {"path": "mnt"}, "not an absolute path"),
        (SHARED, {"path": "/mnt/../etc"}, "not an absolute path"),
        (SHARED, {"kind": StorageKind.DIRECTORY}, "exactly one host"),
        (SHARED, {"secret": "hidden"}, "has no secret"),
        (ISCSI, {"addresses": ("nas,lun=2",)}, "not an address"),
        (ISCSI, {"addresses": ("nas:70000",)}, "not an address"),
        (ISCSI, {"addresses": ("a", "b")}, "one portal"),
        (ISCSI, {"target": "iqn.a,file.offset=0"}, "not an iSCSI name"),
        (ISCSI, {"initiator": "iqn.a\n"}, "not an iSCSI name"),
        (ISCSI, {"lun": -1}, "0..255"),
        (ISCSI, {"secret": "hidden"}, "both a user and a password"),
        (ISCSI, {"user": "u", "secret": "hidden\nline"}, "one line"),
        (CEPH, {"ceph_pool": "a/b"}, "name of a Ceph pool"),
        (CEPH, {"user": "u,conf=/etc"}, "not a user name"),
        (CEPH, {"secret": "[client.u] key = hidden"}, "ceph auth get-key"),
    ],
)
def test_bad_settings_are_refused_without_the_secret(good: StorageSpec, change: dict[str, object], reason: str) -> None:
    """Nothing that could end an option of QEMU gets through."""
    good.check()
    bad = replace(good, **change)
    with pytest.raises(RequestError, match=reason) as refusal:
        bad.check()
    assert "hidden" not in f"{refusal.value} {bad}"


def test_addresses_may_have_a_port() -> None:
    """IPv6 addresses lose their brackets."""
    assert [split_address(each) for each in ("nas", "10.0.0.1:3260", "[fd00::1]:6789")] == [
        ("nas", None),
        ("10.0.0.1", 3260),
        ("fd00::1", 6789),
    ]
