"""The Compose file and the Kubernetes manifests against their schemas. No engine or cluster is asked."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif("RINGSTEAD_PACKAGES" not in os.environ, reason="set RINGSTEAD_PACKAGES"),
]


@pytest.mark.parametrize(
    "command",
    ["docker-compose -f container/compose.yaml config", "kubernetes-validate --strict kubernetes/ringstead.yaml"],
)
def test_manifests_are_valid(command: str, tmp_path: Path) -> None:
    """No field is unknown or of the wrong type."""
    if not shutil.which(program := command.split()[0]):
        pytest.skip(f"needs {program}")
    environment = os.environ | {"DOCKER_HOST": f"unix://{tmp_path}/none", "DOCKER_CONFIG": str(tmp_path)}
    subprocess.run(command.split(), cwd=Path(__file__).parents[2] / "packaging", env=environment, check=True)
