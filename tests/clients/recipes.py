"""Follows a page of docs/how-to as its reader would: saves the files that it shows, and runs its commands in a shell."""

from __future__ import annotations

import os
import re
import subprocess
import sysconfig
from pathlib import Path

from tests.support.cluster import TestCluster

PAGES = Path(__file__).parents[2] / "docs/how-to"


def section_of(page: str, heading: str) -> str:
    return (PAGES / f"{page}.md").read_text().split(f"\n## {heading}\n")[1].partition("\n## ")[0]


def files_of(page: str, heading: str) -> dict[str, str]:
    """The blocks that follow "Save this as `NAME`", by name."""
    return dict(re.findall(r"Save \w+ as `(.+?)`.*?```\w+\n(.*?)```", section_of(page, heading), re.DOTALL))


def commands_of(page: str, heading: str) -> str:
    """A section's indented lines and `sh` blocks, as a script."""
    blocks = re.findall(r"^```(\w+)\n((?s:.*?))^```|^    (.*)", section_of(page, heading), re.MULTILINE)
    script = "\n".join(fenced if language == "sh" else line for language, fenced, line in blocks)
    assert script.strip(), f"{page}.md has no commands under {heading!r}"
    return script


class Reader:
    """Somebody who has done the first steps, and works in `folder`."""

    def __init__(self, page: str, cluster: TestCluster, folder: Path) -> None:
        self._page, self._cluster, self._folder = page, cluster, folder
        self.environment = {
            **cluster.credentials,
            "PATH": f"{sysconfig.get_path('scripts')}:{os.environ['PATH']}",
            "HOME": str(folder),
            "RINGSTEAD_DATA": str(cluster.data),
            "RINGSTEAD_PROJECT": "admin",
            "AWS_EC2_METADATA_DISABLED": "true",
        }

    def localized(self, text: str) -> str:
        """The text with this cluster's address instead of the default one."""
        return text.replace("127.0.0.1:8080", f"127.0.0.1:{self._cluster.port}")

    def follow(self, *headings: str) -> str:
        """Follow these sections in one new shell, and return the output."""
        for heading in headings:
            for name, text in files_of(self._page, heading).items():
                (self._folder / name).write_text(self.localized(text))
        return self.run("\n".join(commands_of(self._page, heading) for heading in headings))

    def run(self, script: str) -> str:
        """The output of a script in which every command must succeed."""
        done = subprocess.run(
            ["bash", "-euxo", "pipefail", "-c", self.localized(script)],
            env=self.environment,
            cwd=self._folder,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, f"{done.stdout[-3000:]}\n{done.stderr[-3000:]}"
        return done.stdout
