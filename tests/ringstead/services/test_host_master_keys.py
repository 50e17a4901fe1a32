"""A host has the same master keys as the proxy beside it."""

from __future__ import annotations

from datetime import date
from pathlib import Path

import pytest

from ringstead.services.compute import agent_settings, master_key_loader
from ringstead.settings.cluster_key import make_cluster_key
from ringstead.settings.config import ComputeConfig, ProxyConfig
from ringstead.settings.config_file import parse, render
from ringstead.settings.master_keys import MasterKeyFile
from ringstead_common.master_ids import master_id
from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.agent.sealer import Keyring, Sealer
from scheduler.libvirt.master_keys import KeyMissing, wrap

TODAY = date(2027, 1, 9)


def host_beside(proxy: ProxyConfig, folder: Path) -> ComputeConfig:
    make_cluster_key(proxy.cluster_key_file)
    (folder / "proxy-1.toml").write_text(render(proxy, defaults=False))
    text = render(ComputeConfig(cluster_key_file=proxy.cluster_key_file), defaults=False)
    assert "master_key_file" not in text, "release 0.4 would refuse it"
    assert "proxy_file" not in text, "release 0.4 would refuse it"
    return parse(ComputeConfig, text, base=folder, source="compute.toml")


def test_a_host_sees_a_new_line_without_a_restart(tmp_path: Path) -> None:
    proxy = ProxyConfig(cluster_key_file=tmp_path / "cluster.key")
    load = agent_settings(host_beside(proxy, tmp_path)).load_master_keys
    file = MasterKeyFile(proxy)
    (first,) = load()
    added = file.add(TODAY)
    assert list(load()) == [first, added]
    assert load() == {master_id(key): key for key in file.load()}


def test_a_host_needs_the_file_that_its_proxy_names(tmp_path: Path) -> None:
    proxy = ProxyConfig(cluster_key_file=tmp_path / "cluster.key", master_key_file=tmp_path / "elsewhere")
    load = master_key_loader(host_beside(proxy, tmp_path))
    with pytest.raises(KeyMissing, match="elsewhere holds no master key"):
        wrap(bytes(32), "of that file", load())
    assert MasterKeyFile(proxy).add(TODAY) in load()


def test_a_badly_copied_file_costs_only_its_own_keys(tmp_path: Path) -> None:
    """Whoever needs one of those learns what is wrong, and needs no restart once that is mended."""
    proxy = ProxyConfig(cluster_key_file=tmp_path / "cluster.key")
    load = master_key_loader(host_beside(proxy, tmp_path))
    (derived,) = load()
    added = MasterKeyFile(proxy).add(TODAY)
    (tmp_path / "master.keys").chmod(0o644)
    assert list(load()) == [derived]
    sealer = Sealer(tmp_path / "master-id", Keyring(load))
    sealer.begin(derived)
    with pytest.raises(KeyMissing, match=f"lacks master key {added}.*chmod 600"):
        sealer.begin(added)
    (tmp_path / "master.keys").chmod(0o600)
    sealer.begin(added)
    proxy.cluster_key_file.unlink()
    with pytest.raises(Refused, match="cluster's key"):
        load()
