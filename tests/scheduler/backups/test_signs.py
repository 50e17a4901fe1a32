"""Judging a boot by the serial console."""

from __future__ import annotations

import pytest

from scheduler.backups import signs


@pytest.mark.parametrize(
    ("console", "life", "failure"),
    [
        (b"Debian GNU/Linux 13 web ttyS0\r\n\r\nweb login: ", "login prompt", ""),
        (b"[  \x1b[0;32mOK\x1b[0m  ] Reached target \x1b[0;1;39mmulti-user.target\x1b[0m", "multi-user", ""),
        (b"Cloud-init v. 25.1.4 finished at Sat", "cloud-init", ""),
        (b"[ 1.2] Kernel panic - not syncing: VFS: Unable to mount root fs", "", "kernel panic"),
        (b"ALERT! UUID=1 does not exist.\r\n(initramfs) ", "", "rescue shell"),
        (b"Loading Linux ...\r\nLast login: never", "", ""),
    ],
)
def test_a_console_shows_a_boot_or_its_failure(console: bytes, life: str, failure: str) -> None:
    """Output as such proves nothing."""
    for wanted, found in ((life, signs.sign_of_life("", console)), (failure, signs.sign_of_failure(console))):
        assert wanted in found if wanted else not found
