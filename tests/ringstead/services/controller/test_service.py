"""What a controller's settings turn."""

from __future__ import annotations

import hashlib
from dataclasses import fields, replace
from pathlib import Path

import pytest

from ringstead.errors import ConfigError
from ringstead.services.controller.service import _api_url, cluster_mark, controller_settings, placement_settings
from ringstead.settings.config import ControllerConfig
from ringstead.settings.config_file import parse
from scheduler.lifecycle.controller import ControllerSettings
from scheduler.placement.settings import PlacementSettings
from tests.support.rotating_keys import RotatingKeys


def test_every_weigher_has_a_setting() -> None:
    """Without a word in the file placement is as by default; each multiplier that is set arrives, and only there."""
    assert placement_settings(ControllerConfig()) == PlacementSettings()
    names = [field.name for field in fields(ControllerConfig) if field.name.startswith("placement_")]
    for name in names:
        text = f"{name} = 7" + ("" if name == "placement_choice_count" else ".5")
        config = parse(ControllerConfig, text, base=Path("/"), source="controller.toml")
        wanted = replace(PlacementSettings(), **{name.removeprefix("placement_"): getattr(config, name)})
        assert placement_settings(config) == wanted != PlacementSettings()
    assert set(names) == {
        f"placement_{field.name}"
        for field in fields(PlacementSettings)
        if field.name not in {"alternate_count", "sr_spread", "keep_room_for"}
    }


def test_signal_urls_name_the_cluster_address_while_there_is_one(tmp_path: Path) -> None:
    """A node's own address would end with that node."""
    config = ControllerConfig(ring_file=tmp_path / "cluster.ring", api_file=tmp_path / "api.toml")
    config.api_file.write_text('proxy_file = "proxy.toml"')
    (tmp_path / "proxy.toml").touch()
    for shared, host in (("192.0.2.10", "192.0.2.10"), ("", "127.0.0.1")):
        (tmp_path / "cluster-address").write_text(shared)
        assert _api_url(config) == f"http://{host}:8081"


def test_no_rotation_changes_the_mark_on_vms_and_disks() -> None:
    """With another one, the controller would take them all for somebody else's."""
    keys = RotatingKeys()
    released = hashlib.sha256(b"ringstead cluster id" + keys().present).hexdigest()[:16]
    keys.rotate(now=True)
    assert cluster_mark(keys) == released


def test_a_multiplier_that_is_none_stops_the_start() -> None:
    """Packing is a negative spread; what is out of range is said with file and key."""
    config = parse(ControllerConfig, "placement_spread = -1.0", base=Path("/"), source="controller.toml")
    assert placement_settings(config).spread == -1.0
    with pytest.raises(ConfigError, match="placement_choice_count"):
        parse(ControllerConfig, "placement_choice_count = 0", base=Path("/"), source="controller.toml")


def test_the_controllers_own_settings_arrive() -> None:
    """Defaults are the scheduler's own; what the file says is what a controller works by."""
    defaults = ControllerSettings()
    assert replace(controller_settings(ControllerConfig()), guest_services=defaults.guest_services) == defaults
    text = "vcpu_ratio = 1.5\nlook_s = 3.0\nlease_s = 7.0"
    found = controller_settings(parse(ControllerConfig, text, base=Path("/"), source="controller.toml"))
    assert (found.vcpu_ratio, found.look_s, found.executor.lease_s) == (1.5, 3.0, 7.0)
    with pytest.raises(ConfigError, match="vcpu_ratio"):
        parse(ControllerConfig, "vcpu_ratio = 0.0", base=Path("/"), source="controller.toml")


def test_the_controllers_of_tests_offer_no_real_metadata_address_and_no_real_name_server() -> None:
    """Only the defaults are replaced: a test's own addresses arrive."""
    found = controller_settings(ControllerConfig()).guest_services
    assert (found.metadata_address, found.dns_forwarders) == ("", ("127.0.0.1",))
    own = ControllerConfig(metadata_address="10.0.0.254", dns_forwarders=("FD00::53",), dns_domain="lab.test")
    found = controller_settings(own).guest_services
    assert (found.metadata_address, found.dns_forwarders, found.domain) == ("10.0.0.254", ("fd00::53",), "lab.test")


@pytest.mark.parametrize(
    "line",
    [
        'dns_domain = "a b"',
        'dns_domain = ""',
        'dns_forwarders = ["dns.example.com"]',
        'metadata_address = "fd00::1"',
        'metadata_address = "127.0.0.1"',
    ],
)
def test_bad_settings_of_guest_services_are_refused(line: str) -> None:
    """The error names the setting."""
    with pytest.raises(ConfigError, match=line.split(maxsplit=1)[0]):
        parse(ControllerConfig, line, base=Path("/"), source="controller.toml")
