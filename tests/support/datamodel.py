"""XenAPI's published datamodel, which some tests compare with the driver's and the simulator's tables.

No package has it in this form, and its licence differs from ours, so the repository does not hold it. The tests run if
RINGSTEAD_XENAPI_DATAMODEL names its folder, or if shared/xenapi lies beside the checkout. Otherwise they are skipped.
"""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

import pytest

FOLDER = Path(os.environ.get("RINGSTEAD_XENAPI_DATAMODEL") or Path(__file__).resolve().parents[3] / "shared/xenapi")


def read_datamodel(part: str) -> dict[str, Any]:
    """The part `compact` (classes, messages and errors) or `behaviour` (what each module of xapi can raise)."""
    path = FOLDER / f"xenapi-{part}.json"
    if not path.exists():
        pytest.skip("XenAPI's datamodel is missing: RINGSTEAD_XENAPI_DATAMODEL names its folder")
    return json.loads(path.read_text())
