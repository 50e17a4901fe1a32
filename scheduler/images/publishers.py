"""The catalogue of official cloud images, and the checksum files that their publishers keep beside them.

A publisher replaces the file behind a stable URL every few weeks, so its checksum is read just before each download. Only
an image that never changes has its checksum here.

Each image is for x86-64, boots on BIOS and reads a config drive.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from ringstead_common.messages import short
from scheduler.errors import RequestError
from scheduler.images.download import Checksum, download, is_url, public_part
from scheduler.images.formats import BadImage
from scheduler.records.types import Firmware

SOURCE: Final = "ringstead_source"
"""The image property that holds the name in the catalogue, or `demo`."""
SOURCE_CHECKSUM: Final = "ringstead_source_checksum"
SUMS_BYTES_MAX: Final = 1 << 20
_GNU_LINE: Final = re.compile(r"^(?P<digest>[0-9a-fA-F]{64,128}) +\*?(?P<name>\S+)\s*$", re.MULTILINE)
_BSD_LINE: Final = re.compile(r"^SHA(?:256|512) \((?P<name>\S+)\) = (?P<digest>[0-9a-fA-F]{64,128})\s*$", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class CloudImage:
    """One entry. Its file is `site/folder/file`; a mirror stands in for `site`."""

    name: str
    title: str
    distribution: str
    """As Glance's `os_distro` names it."""
    version: str
    user: str
    """The account that gets the server's keys."""
    site: str
    folder: str
    file: str
    sums: str | Checksum
    """The checksum file in `folder`, or the checksum itself."""
    firmware: Firmware = Firmware.BIOS

    @property
    def url(self) -> str:
        return f"{self.site}/{self.folder}/{self.file}"

    @property
    def properties(self) -> dict[str, str]:
        """The image's properties under Glance's names."""
        return {
            "os_distro": self.distribution,
            "os_version": self.version,
            "os_admin_user": self.user,
            SOURCE: self.name,
        }

    def mirrored(self, mirror: str) -> CloudImage:
        """The image from a mirror, unless that is empty. Raises RequestError."""
        if mirror and (not is_url(mirror) or public_part(mirror) != mirror):
            raise RequestError(f"a mirror is an http or https URL without password or query, in place of {self.site}")
        return replace(self, site=mirror.rstrip("/") or self.site)

    def checksum(self, scratch: Path) -> Checksum:
        """The present checksum. It is downloaded into the folder `scratch`. Raises BadImage, OSError."""
        if isinstance(self.sums, Checksum):
            return self.sums
        path = scratch / "checksums"

        def limit(_share: float) -> None:
            if path.stat().st_size > SUMS_BYTES_MAX:
                raise BadImage("it is too large to be a list of checksums")

        try:
            download(f"{self.site}/{self.folder}/{self.sums}", path, limit)
            return listed_checksum(path.read_text(errors="replace"), self.file, alone=self.sums.startswith(self.file))
        except BadImage as error:
            raise BadImage(f"its checksum file {self.sums}: {error}") from None


def listed_checksum(listing: str, file: str, *, alone: bool = False) -> Checksum:
    """A file's checksum in the output of `sha256sum` or `sha512sum`, with or without `--tag`. Raises BadImage.

    With `alone`, the listing is for this file only, and may call it by a dated name, as Rocky Linux has done.
    """
    entries = [
        (each["name"], each["digest"].lower()) for line in (_GNU_LINE, _BSD_LINE) for each in line.finditer(listing)
    ]
    digests = {digest for name, digest in entries if alone or name == file}
    if len(digests) != 1 or len(digest := digests.pop()) not in (64, 128):
        raise BadImage("it has no single SHA-256 or SHA-512 checksum for the image; try later, or use a mirror")
    return Checksum.parse(digest)


def _debian(version: str, codename: str) -> CloudImage:
    # Not `genericcloud`, whose kernel lacks drivers for some emulated devices.
    place = ("https://cloud.debian.org/images/cloud", f"{codename}/latest", f"debian-{version}-generic-amd64.qcow2")
    return CloudImage(f"debian-{version}", f"Debian {version}", "debian", version, "debian", *place, "SHA512SUMS")


def _ubuntu(version: str, codename: str) -> CloudImage:
    file = f"ubuntu-{version}-server-cloudimg-amd64.img"
    place = ("https://cloud-images.ubuntu.com", f"releases/{codename}/release", file)
    return CloudImage(f"ubuntu-{version}", f"Ubuntu {version} LTS", "ubuntu", version, "ubuntu", *place, "SHA256SUMS")


def _almalinux(version: str) -> CloudImage:
    file = f"AlmaLinux-{version}-GenericCloud-latest.x86_64.qcow2"
    place = ("https://repo.almalinux.org/almalinux", f"{version}/cloud/x86_64/images", file)
    return CloudImage(
        f"almalinux-{version}", f"AlmaLinux {version}", "almalinux", version, "almalinux", *place, "CHECKSUM"
    )


def _rocky(version: str) -> CloudImage:
    file = f"Rocky-{version}-GenericCloud-Base.latest.x86_64.qcow2"
    place = ("https://dl.rockylinux.org/pub/rocky", f"{version}/images/x86_64", file)
    return CloudImage(
        f"rocky-{version}", f"Rocky Linux {version}", "rocky", version, "rocky", *place, f"{file}.CHECKSUM"
    )


def _cirros(version: str, sha256: str) -> CloudImage:
    place = ("https://download.cirros-cloud.net", version, f"cirros-{version}-x86_64-disk.img")
    return CloudImage("cirros", f"CirrOS {version}", "cirros", version, "cirros", *place, Checksum("sha256", sha256))


CATALOGUE: Final[Mapping[str, CloudImage]] = {
    each.name: each
    for each in (
        _debian("13", "trixie"),
        _debian("12", "bookworm"),
        _ubuntu("24.04", "noble"),
        _ubuntu("22.04", "jammy"),
        _almalinux("9"),
        _rocky("9"),
        _cirros("0.6.3", "7d6355852aeb6dbcd191bcda7cd74f1536cfe5cbf8a10495a7283a8396e4b75b"),
    )
}


def cloud_image(name: str) -> CloudImage:
    """Return the catalogue's image of that name. Raises RequestError."""
    if name not in CATALOGUE:
        raise RequestError(f"the catalogue has no image {short(name)!r}; choose one of {', '.join(CATALOGUE)}")
    return CATALOGUE[name]
