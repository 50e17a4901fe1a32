"""Which master key the controller takes for the one in force, over a real store and real key files."""

from __future__ import annotations

from pathlib import Path

import pytest

from proxy.store.store import ObjectStore
from ringstead.errors import ConfigError
from ringstead.services.controller import master_keys
from ringstead.services.controller.master_keys import MasterKeyInForce
from ringstead.settings.cluster_key import write_private
from ringstead.settings.config import ControllerConfig, ProxyConfig
from ringstead.settings.master_key_file import load_file_keys
from ringstead.settings.master_keys import derive_masters
from tests.proxy.store.records.site import site_of
from tests.support.rotating_keys import RotatingKeys


def no_proxy() -> ProxyConfig:
    raise ConfigError("this machine has no proxy")


async def test_it_is_the_keyrings_under_the_present_cluster_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A line that was only added, and a generation that is only staged, change nothing."""
    monkeypatch.setattr(master_keys, "READ_S_MAX", 60.0)  # a busy machine is not a silent store
    key_file = tmp_path / "cluster.key"
    keys = RotatingKeys(file=key_file)
    async with site_of() as site:
        plain = await site.proxy()
        store = ObjectStore(
            plain.cluster,
            plain.now_us,
            master_keys=lambda: derive_masters(keys.generations, load_file_keys(key_file, None)),
        )

        async def place() -> tuple[int, int]:
            """Return the generation and the line of the key in force."""
            found = await MasterKeyInForce(ControllerConfig(cluster_key_file=key_file), store, no_proxy)()
            return next((at, row.index(found.in_force)) for at, row in enumerate(found.rows) if found.in_force in row)

        assert await place() == (0, 0), "there is no keyring yet"
        await store.keys.create("k")
        write_private(tmp_path / "master.keys", "ab" * 32)
        keys.stage()
        assert await place() == (0, 0)
        await store.keys.rotate_master()
        assert await place() == (0, 1)
        keys.activate()
        assert await place() == (1, 1), "it does not wait for the keyring's renewal"

        (tmp_path / "master.keys").unlink()
        found = await MasterKeyInForce(ControllerConfig(cluster_key_file=key_file), store, no_proxy)()
        assert (found.in_force, bool(found.problem)) == ("", True)
