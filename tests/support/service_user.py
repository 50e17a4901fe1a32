"""Makes a test host look like a Debian machine with our package: a user `ringstead`, in libvirt's and QEMU's groups."""

from __future__ import annotations

import shlex
import stat
import sys
from pathlib import Path

from tests.support.hosts import TestHost

LIBVIRT_GROUP = 64900
STRANGER = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups")
"""Before a command: another local user."""


def add_service_user(host: TestHost, uid: int, *, groups: bool = True) -> None:
    """After each boot. It changes only the host's own /etc and mounts."""
    lines = [
        f"groupadd -g {uid} ringstead; groupadd -g {LIBVIRT_GROUP} libvirt",
        f"useradd -M -l -u {uid} -g ringstead -d /var/lib/ringstead {'-G libvirt,libvirt-qemu' * groups} ringstead",
        # That is QEMU's group, where /dev/kvm has one.
        "if getent group kvm; then usermod -aG kvm ringstead; fi" if groups else "",
        "chgrp libvirt /run/libvirt/libvirt-sock; chmod 770 /run/libvirt/libvirt-sock",
        "install -d -o ringstead -g ringstead -m 755 /run/ringstead",
        "install -d -o ringstead -g ringstead -m 750 /var/lib/ringstead /var/lib/settings",
        "ln -s /var/lib/settings /etc/ringstead",  # the host's /etc is in memory
        *_reveal({Path(sys.base_prefix), Path(sys.prefix), Path(__file__).parents[2]}),
    ]
    host.run("sh", "-ec", "\n".join(lines))


def _reveal(folders: set[Path]) -> list[str]:
    """A Python below root's home is of no use to other users. Put an empty folder over that home, with only Python in it."""
    closed = {each: [up for up in each.parents if not up.stat().st_mode & stat.S_IXOTH] for each in sorted(folders)}
    hidden = [(shlex.quote(str(each)), shlex.quote(str(ups[-1]))) for each, ups in closed.items() if ups]
    lines = [f"mkdir /run/kept{n}; mount --bind {path} /run/kept{n}" for n, (path, _) in enumerate(hidden)]
    lines += [f"mount -t tmpfs -o mode=755 tmpfs {top}" for top in {top for _, top in hidden}]
    return lines + [
        f"(umask 022; mkdir -p {path}); mount --bind /run/kept{n} {path}" for n, (path, _) in enumerate(hidden)
    ]


def as_service_user(uid: int) -> tuple[str, str]:
    """For `TestHost.start_agent`, with the groups and the umask that the systemd unit gives it."""
    drop = f"os.initgroups('ringstead', {uid}); os.setgid({uid}); os.setuid({uid}); os.umask(0o027)"
    return "-c", f"import os, runpy; {drop}; runpy.run_module('ringstead', run_name='__main__')"
