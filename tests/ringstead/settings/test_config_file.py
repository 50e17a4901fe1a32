"""Settings: read, checked, written."""

from __future__ import annotations

import contextlib
import dataclasses
import tomllib
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ringstead.errors import ConfigError
from ringstead.settings.cluster_key import load_cluster_key, write_private
from ringstead.settings.config import CONFIG_CLASSES, ProxyConfig, ServiceConfig, StorageConfig
from ringstead.settings.config_file import load, load_any, parse, render

BASE = Path("/etc/ringstead")


@pytest.mark.parametrize("config_class", CONFIG_CLASSES.values(), ids=lambda c: c.service)
def test_rendered_defaults_parse_to_the_same(config_class: type[ServiceConfig]) -> None:
    """What `config show` prints is a valid file that sets what is the default anyway."""
    config = config_class()
    again = parse(config_class, render(config), base=Path(), source="shown")
    assert again == config


@pytest.mark.parametrize("config_class", CONFIG_CLASSES.values(), ids=lambda c: c.service)
def test_every_setting_is_explained(config_class: type[ServiceConfig]) -> None:
    """Each field has a sentence, and numbers say their unit or what they count."""
    for field in dataclasses.fields(config_class):
        assert field.metadata["text"].endswith("."), field.name


def test_paths_are_relative_to_the_file(tmp_path: Path) -> None:
    """A path in a file means the same whatever the working directory is."""
    file = tmp_path / "config" / "proxy.toml"
    file.parent.mkdir()
    file.write_text('ring_file = "../cluster.ring"\ncluster_key_file = "/etc/key"\n')
    config = load(ProxyConfig, file)
    assert config.ring_file == tmp_path.resolve() / "cluster.ring"
    assert config.cluster_key_file == Path("/etc/key")


def test_a_data_directory_can_be_moved() -> None:
    """Paths inside the data directory are written relative to the settings' folder."""
    config = StorageConfig(devices_dir=Path("/srv/data/devices"), socket_dir=Path("/run/ringstead"))
    written = tomllib.loads(render(config, base=Path("/srv/data/config")))
    assert written["devices_dir"] == "../devices"
    assert written["socket_dir"] == "/run/ringstead"


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("prot = 80", "unknown setting 'prot'; did you mean 'port'?"),
        ('port = "80"', "port: expected a whole number, got '80'"),
        ("port = true", "port: expected a whole number, got True"),
        ("port = 0", "port: 0 is below the minimum, 1"),
        ("port = 65536", "port: 65536 is above the maximum, 65535"),
        ("writer = 4000", "writer: 4000 is above the maximum"),
        ("idle_timeout_s = nan", "idle_timeout_s: nan is not a number"),
        ("s3_domains = [1]", "s3_domains: expected a list of strings"),
        ('access_log = "no"', "access_log: expected true or false"),
        ('log_level = "loud"', "log_level: 'loud' is not one of debug, info, warning, error"),
        ('ring_file = ""', "ring_file: expected a path"),
        ("port = ", "the value is missing"),
        ('service = "storage"', "these are settings for 'storage', not for 'proxy'"),
    ],
)
def test_what_is_wrong_is_said_in_one_line(text: str, complaint: str) -> None:
    """File, key and value are in the message, and the message is one line."""
    with pytest.raises(ConfigError) as caught:
        parse(ProxyConfig, text, base=BASE, source="proxy.toml")
    message = str(caught.value)
    assert message.startswith("proxy.toml: ")
    assert complaint in message
    assert "\n" not in message


@pytest.mark.slow
@given(st.text(max_size=200))
def test_any_text_is_settings_or_a_config_error(text: str) -> None:
    """No text makes the reader fail in another way."""
    with contextlib.suppress(ConfigError):
        parse(ProxyConfig, text, base=BASE, source="x")


@given(
    name=st.text(st.characters(exclude_categories=["Cs"]), max_size=40),
    domains=st.lists(st.text(st.characters(exclude_categories=["Cs"]), max_size=10), max_size=3),
    port=st.integers(1, 65535),
    idle_s=st.floats(1, 3600),
)
def test_settings_survive_writing(name: str, domains: list[str], port: int, idle_s: float) -> None:
    """Whatever is set reads back as it was, every character of it."""
    config = ProxyConfig(name=name, s3_domains=tuple(domains), port=port, idle_timeout_s=idle_s)
    assert parse(ProxyConfig, render(config, defaults=False), base=Path(), source="x") == config


def test_a_file_says_whose_it_is(tmp_path: Path) -> None:
    """`config check` finds the class by the file's own word, and asks for it where it is missing."""
    file = tmp_path / "x.toml"
    file.write_text('service = "storage"\ndevices = ["sdb"]\n')
    assert load_any(file) == dataclasses.replace(load(StorageConfig, file))
    file.write_text("port = 1\n")
    with pytest.raises(ConfigError, match="service"):
        load_any(file)
    file.write_text('service = "toaster"\n')
    with pytest.raises(ConfigError, match="no service 'toaster'"):
        load_any(file)
    file.write_bytes(b"\xff")
    with pytest.raises(ConfigError, match="not UTF-8"):
        load_any(file)
    with pytest.raises(ConfigError, match="No such file"):
        load_any(tmp_path / "absent.toml")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_settings_saved_on_windows_are_read(tmp_path: Path, encoding: str) -> None:
    """An editor's byte-order mark is no part of the settings, nor of the key."""
    file = tmp_path / "proxy.toml"
    file.write_bytes('service = "proxy"\r\nport = 81\r\n'.encode(encoding))
    config = load_any(file)
    assert isinstance(config, ProxyConfig)
    assert config.port == 81
    key = tmp_path / "cluster.key"
    write_private(key, "")
    key.write_bytes(("ab" * 32 + "\r\n").encode(encoding))
    assert load_cluster_key(key) == bytes.fromhex("ab" * 32)


def test_an_unknown_service_is_named_with_its_file(tmp_path: Path) -> None:
    """Of several files that are checked, one knows which it was."""
    file = tmp_path / "proxy.toml"
    file.write_text('service = "PROXY"\n')
    with pytest.raises(ConfigError, match=r"proxy\.toml: there is no service 'PROXY'"):
        load_any(file)


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ('trusted_proxies = ["10.0.0.5", "proxy.example"]', "trusted_proxies: 'proxy.example' does not appear to be"),
        ('metrics_networks = ["10.0.0.0/99"]', "metrics_networks: '10.0.0.0/99' does not appear to be"),
        (
            'public_url = "store.example.com"',
            "public_url: 'store.example.com' is not an address; write it like https://",
        ),
        ('public_url = "https://store.example.com/s3"', "without a path"),
    ],
)
def test_addresses_are_checked(line: str, said: str) -> None:
    """A slip in an address is found before the service starts."""
    with pytest.raises(ConfigError, match=said):
        parse(ProxyConfig, line, base=BASE, source="proxy.toml")
    good = 'trusted_proxies = ["10.0.0.5/8", "::1"]\npublic_url = "https://[::1]:8443/"'
    assert parse(ProxyConfig, good, base=BASE, source="proxy.toml").public_url == "https://[::1]:8443/"
