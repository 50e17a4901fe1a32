"""How an agent that is not root shares files with a QEMU that is not root either.

Problem: by default libvirt gives each file to QEMU's user while a domain runs, and to root afterwards. Only a root agent
could still open it.

Idea: the host's folder has QEMU's group and the set-group-id bit (`ringstead.node.compute`), so all files get that group.
Disks and UEFI variables are writable for the group, and libvirt is told to leave owners alone. That also suits NFS, where
root may not change owners and another host may have the file open. AppArmor's labels are not affected.

A folder without that bit, as under `ringstead up`, keeps libvirt's default.
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import Any
from xml.etree.ElementTree import fromstring

import libvirt

from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.secure_boot.renewal import renewed


def shared_group(folder: Path) -> int | None:
    """The group that new files in the folder get; None if they get their creator's. Raises OSError."""
    about = folder.stat()
    return about.st_gid if about.st_mode & stat.S_ISGID else None


def require_group(folder: Path, group: int | None) -> None:
    """Check a further storage directory of a host whose own folder has this group. Raises Refused, OSError."""
    if group is not None and (shared_group(folder) != group or folder.stat().st_mode & 0o077 != 0o070):
        raise Refused(f"{folder} must be for QEMU's group alone: run `chgrp {group} {folder} && chmod 2770 {folder}`")


def variables_group(shared: int | None, qemu_ids: tuple[int, int] | None, agent_uid: int) -> int | None:
    """Return the group that needs UEFI variables in memory; None if their owner alone does. Pure.

    Without a `shared` group, libvirt gives the file to QEMU's user. An agent of another user, unless it is root, then reads
    it as a member of QEMU's group.
    """
    if shared is not None or qemu_ids is None:
        return shared
    qemu_uid, qemu_gid = qemu_ids
    return None if agent_uid in (0, qemu_uid) else qemu_gid


def keep_readable(log: Path, mode: int) -> None:
    """Create a log before libvirt does, or in the place of one that it has made for root alone. Blocks."""
    if not os.access(log, os.R_OK | os.W_OK):
        log.unlink(missing_ok=True)
    log.touch(mode)


def first_variables(connection: Any, probe_xml: str) -> bytes:
    """Return a VM's first UEFI variables. libvirt would make the file for QEMU alone, and the agent must read it. Blocks.

    Only a domain tells which template libvirt chooses, so one without disks is created paused. `probe_xml` describes it.
    A template with keys for secure boot gets the current certificates.
    """
    domain = connection.createXML(probe_xml, libvirt.VIR_DOMAIN_START_PAUSED | libvirt.VIR_DOMAIN_START_AUTODESTROY)
    try:
        found = fromstring(domain.XMLDesc(0)).find("os/nvram")
    finally:
        domain.destroy()
    if found is None or not (template := found.get("template")):
        raise Refused("libvirt names no template for UEFI variables; install the package ovmf")
    with suppress(FileNotFoundError):
        os.unlink(found.text or "")
    variables = Path(template).read_bytes()
    with suppress(Refused):  # a template in another format still boots
        variables, _ = renewed(variables)
    return variables
