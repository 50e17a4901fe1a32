"""Puts noVNC's modules and licenses where the web console serves them from. `make` and the build hook run this.

noVNC's makers publish their releases on npm, so npm downloads the pinned one, and its checksum is verified here. Without
npm, apt downloads the distribution's package and verifies it by its signed index. Both use the machine's mirrors, need no
root, and install nothing. Wheels and sdists contain the result.

Rejected: `novnc` on PyPI (a third party's repackaging that needs redis and websockify), and depending on Debian's package
(it needs Node.js and websockify).

Invariant: the folder is complete if it has the file SOURCE.
"""

from __future__ import annotations

import hashlib
import io
import re
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory

RELEASE = "@novnc/novnc@1.7.0"
SHA256 = "32689f18d6abe96bc6530828a6bd0b9ae33bda07c083a6575ed255b5a8f2e903"
FOLDER = Path(__file__).resolve().parent.parent / "ringstead/api/console/novnc"
TIMEOUT_S = 120
_WANTED = re.compile(
    r"(?:package|\./usr/share/(?:doc/)?novnc)/"
    r"((?:core|vendor)/[\w/-]+\.js|(?:\w+/)*LICENSE[\w.-]*|AUTHORS|copyright)"
)


class FetchFailed(Exception):
    """The machine's or a mirror's: noVNC could not be downloaded."""


def fetch(folder: Path = FOLDER) -> None:
    """Fill the folder, unless it was filled since the pin last changed. Raises FetchFailed."""
    stamp, pin = folder / "SOURCE", f"Pinned: {RELEASE}, SHA-256 {SHA256}\n"
    if stamp.exists() and stamp.read_text().startswith(pin):
        return
    name, archive = _download()
    shutil.rmtree(folder, ignore_errors=True)
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        for member in files:
            if member.isfile() and (wanted := _WANTED.fullmatch(member.name)):
                (folder / wanted[1]).parent.mkdir(parents=True, exist_ok=True)
                (folder / wanted[1]).write_bytes(files.extractfile(member).read())
    stamp.write_text(f"{pin}Unpacked without changes: {name}\n")


def _download() -> tuple[str, bytes]:
    """The name of the downloaded file, and a tar archive."""
    reasons = []
    for source in (_from_npm, _from_apt):
        try:
            with TemporaryDirectory() as work:
                return source(Path(work))
        except FetchFailed as failure:
            reasons.append(str(failure))
    raise FetchFailed(f"noVNC is missing, so the web console can't show servers' screens: {'; '.join(reasons)}")


def _from_npm(work: Path) -> tuple[str, bytes]:
    _run(work, "npm", "pack", "--ignore-scripts", "--fetch-retries=0", "--no-update-notifier", "--cache=cache", RELEASE)
    (path,) = work.glob("*.tgz")
    archive = path.read_bytes()
    if hashlib.sha256(archive).hexdigest() != SHA256:
        raise FetchFailed(f"{path.name} does not have the pinned checksum")
    return path.name, archive


def _from_apt(work: Path) -> tuple[str, bytes]:
    _run(work, "apt-get", "download", "novnc")
    (path,) = work.glob("*.deb")
    return path.name, _run(work, "dpkg-deb", "--fsys-tarfile", path.name)


def _run(work: Path, *command: str) -> bytes:
    try:
        return subprocess.run(command, cwd=work, capture_output=True, check=True, timeout=TIMEOUT_S).stdout
    except OSError:
        raise FetchFailed(f"{command[0]} is not installed") from None
    except subprocess.SubprocessError as error:
        said = (error.stderr or b"no answer").decode(errors="replace").strip().partition("\n")[0]
        raise FetchFailed(f"{command[0]} failed ({said})") from None


if __name__ == "__main__":
    try:
        fetch()
    except FetchFailed as failure:
        sys.exit(str(failure))
