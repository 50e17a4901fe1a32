"""The lists, and the outcomes that the manual explains."""

from __future__ import annotations

import re
from pathlib import Path

HYPERVISORS = ("libvirt", "simulator")
MANUAL = Path(__file__).parents[2] / "docs/reference/openstack-interop.md"
LISTS = {
    path.stem: [line for line in path.read_text().splitlines() if not line.startswith("#")]
    for path in sorted(Path(__file__).with_name("lists").glob("*.txt"))
}
_OUTCOME = "(passed|skipped|failed)"
_ROW = re.compile(rf"^\| (`.*`) \| {_OUTCOME} \| {_OUTCOME} \| \S.* \|$", re.MULTILINE)


def explained(hypervisor: str) -> dict[str, str]:
    """Outcomes by the name of a test or a class, from the manual's table."""
    column = HYPERVISORS.index(hypervisor)
    rows = _ROW.findall(MANUAL.read_text())
    return {name: outcomes[column] for names, *outcomes in rows for name in re.findall(r"`(\w+)`", names)}


def expected(test: str, table: dict[str, str]) -> str:
    """A test that the table does not name must pass."""
    *_, owner, name = test.split(".")
    return table.get(name, table.get(owner, "passed"))
