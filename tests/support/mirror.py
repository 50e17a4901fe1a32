"""A web server on loopback that stands in for the publishers of cloud images."""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path

from scheduler.images.publishers import CATALOGUE


@contextmanager
def served(folder: Path) -> Iterator[str]:
    """The URL of the folder."""
    with HTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=folder)) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def publish(site: Path, name: str, content: bytes) -> Path:
    """Writes an image of the catalogue, and a checksum file in its publisher's format. Returns the image's path."""
    image = CATALOGUE[name]
    file, sha256, other = image.file, hashlib.sha256(content).hexdigest(), "f" * 64
    listing = {
        "debian": f"{other * 2}  {file}.json\n{hashlib.sha512(content).hexdigest()}  {file}\n",
        "ubuntu": f"{other} *{file}.manifest\n{sha256} *{file}\n",
        "almalinux": f"{other}  old-{file}\n{sha256}  {file}\n",
        "rocky": f"# {file}: {len(content)} bytes\nSHA256 ({file.replace('.latest', '-9.0')}) = {sha256}\n",
    }[image.distribution]
    (folder := site / image.folder).mkdir(parents=True, exist_ok=True)
    (folder / str(image.sums)).write_text(listing)
    (folder / file).write_bytes(content)
    return folder / file
