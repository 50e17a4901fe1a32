"""The iPXE scripts and the installer's command line. Pure.

Anybody on the network can fetch them, so they have only public facts: addresses, and the CA's certificate.
"""

from __future__ import annotations

import base64
import re
import ssl
from collections.abc import Sequence
from typing import Final

from ringstead.node.netboot.record import Build, Netboot, tls_port
from ringstead.node.record import Member

SERVERS_MAX: Final = 8
"""On each network. The kernel's command line has 2,048 bytes, and each of the two CAs of a rotation takes a third."""

_CERTIFICATE: Final = re.compile(f"{ssl.PEM_HEADER}.*?{ssl.PEM_FOOTER}", re.DOTALL)
_TO_DISK: Final = """\
:disk
imgfree
iseq ${platform} efi && goto firmware ||
sanboot --no-describe --drive 0x80 || sanboot --no-describe --drive 0x81 ||
sanboot --no-describe --drive 0x82 || sanboot --no-describe --drive 0x83 ||
:firmware
exit 1
"""
"""A BIOS may have no further boot entry, so its disks are tried here. UEFI tries its next entry only after a failure."""

FIRST_SCRIPT: Final = "#!ipxe\nchain --replace choice.ipxe?mac=${netX/mac:hexhyp}&uuid=${uuid} ||\n" + _TO_DISK


def disk_script(reason: str) -> str:
    """Return the iPXE script that prints the reason, and boots the machine from its disk."""
    return f"#!ipxe\necho Ringstead: {reason}, so this machine boots from its disk\n{_TO_DISK}"


def installer_script(build: Build, options: str, mac: str) -> str:
    """Return the iPXE script that boots a build of the installer, or the disk if that fails.

    `mac` has hyphens. Under UEFI the kernel finds its initrd only by the option that names it.
    """
    words = ("initrd=initrd", build.manifest.kernel_options, options, f"BOOTIF=01-{mac}")
    return (
        f"#!ipxe\nkernel /{build.id}/vmlinuz {' '.join(words)} || goto disk\n"
        f"initrd /{build.id}/initrd || goto disk\nboot ||\n{_TO_DISK}"
    )


def cluster_options(record: Netboot, members: Sequence[Member], first: Member, authority_pem: str) -> str:
    """Return the kernel options that tell the installer its cluster: the boot servers, and the CA's certificate.

    The boot network's addresses come first, and on each network that of the node `first`. During a rotation
    `authority_pem` has several CAs. The installer gets the oldest and the newest, so it outlasts the oldest one's end.
    """
    ordered = sorted(members, key=lambda member: member.number != first.number)
    booting = [(record.addresses[each.number], each) for each in ordered if each.number in record.addresses]
    own = [(each.place.address, each) for each in ordered if ":" not in each.place.address]
    chosen = (*booting[:SERVERS_MAX], *own[:SERVERS_MAX])
    servers = dict.fromkeys(f"{address}:{tls_port(member.place)}" for address, member in chosen)
    certificates = [ssl.PEM_cert_to_DER_cert(each) for each in _CERTIFICATE.findall(authority_pem)]
    del certificates[1:-1]
    authority = base64.b64encode(b"".join(certificates)).decode()
    return f"ringstead.servers={','.join(servers)} ringstead.ca={authority}"
