"""The commands and files of docs/how-to/kubernetes.md, for the tests that follow it."""

from __future__ import annotations

import re
import textwrap
from pathlib import Path

PAGE = (Path(__file__).parents[2] / "docs/how-to/kubernetes.md").read_text()


def page_file(name: str) -> str:
    """The block whose first line is `# NAME`."""
    [block] = re.findall(rf"^    # {re.escape(name)}\n(?:    .*\n|\n)*", PAGE, re.MULTILINE)
    return textwrap.dedent(block)
