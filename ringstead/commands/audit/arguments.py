"""A command's arguments and options as the audit log shows them.

Invariant: the text of an option is hidden unless the option is listed here, so a new option can't leak a secret.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import click

HIDDEN: Final = "***"
_SECRET: Final = re.compile("password|passphrase|secret|token|private_key|user_data|from_keys|recovery_key")
"""Parameters with such a name are hidden whatever their type: a user may give the secret in place of its file."""
_SHOWN: Final = frozenset({
    "account", "add", "address", "addresses", "allow", "allowed_address", "bandwidth", "bmc_user", "boot_volume",
    "bridges", "buckets", "ceph_pool", "certificates", "cidr", "credential", "default_project", "device", "device_rate",
    "different_host_from", "disk", "disks", "dns", "domain", "ec", "egress", "excluded", "expires", "external",
    "fixed_address", "flavor", "floating_ip", "for_project", "gateway", "group", "groups", "host", "hostname",
    "hostnames", "hosts", "image", "ingress", "internal", "into_project", "into_server", "into_volume", "kms_key",
    "ldap_group", "limit", "listen", "listener", "members", "name", "names", "near", "network", "new_name", "new_server",
    "new_volume", "of_project", "place", "policy", "pool", "pool_network", "port", "portal", "prefix", "prefixes",
    "project", "projects", "range", "rate", "reason", "region", "remote", "remote_cidr", "remote_group", "remove", "role",
    "routes", "same_host_as", "security_group", "security_groups", "server", "servers", "source", "source_url",
    "sources", "sr", "srs", "storage_class", "subnet", "subnets", "tags", "target", "template", "type", "url", "user",
    "volume", "volume_type", "volumes", "wanted", "zone", "cluster_name", "from_address", "mute", "recipients",
    "destroy_data",
    "event", "load_balancer",
    "allowed", "backup", "configuration", "databases", "settings", "unset", "version",
    "bridge", "data_disks", "erase_devices", "mac", "macs", "node", "replaces", "system_disk",
    "interface", "package", "usb", "every",
})  # fmt: skip
_URL: Final = re.compile(r"([A-Za-z][\w+.-]*:/+)?(?:[^/?#]*@)?([\w.-]+|\[[0-9A-Fa-f:.]+\])(:\d+)?([/?#][^@]*)?")
_LOOKS_LIKE_URL: Final = re.compile(r":/|:.*@|\?.*=", re.DOTALL)
_JOIN_TOKEN: Final = re.compile("rs1[a-z2-7]{26}", re.IGNORECASE)
"""Also where it was given in the place of another argument."""
_RECOVERY_KEY: Final = re.compile(r"rk1(?:[- ]?[a-z0-9]{4}){9}", re.IGNORECASE)


def arguments_text(given: Mapping[str, click.Parameter], values: Mapping[str, object]) -> str:
    """The arguments, then the options. Sizes are in bytes and durations in seconds, as the command has parsed them."""
    arguments, options = [], []
    for name, parameter in given.items():
        value = values[name]
        texts = [_text(name, parameter, one) for one in (value if isinstance(value, (tuple, list)) else (value,))]
        if not isinstance(parameter, click.Option):
            arguments += texts
        elif parameter.is_flag:
            options.append(max((not value and parameter.secondary_opts) or parameter.opts, key=len))
        else:
            options += [f"{max(parameter.opts, key=len)} {text}" for text in texts]
    return " ".join(arguments + options)


def _text(name: str, parameter: click.Parameter, value: object) -> str:
    is_plain = isinstance(value, (int, float, Path)) or isinstance(parameter.type, click.Choice)
    if _SECRET.search(name) or not (is_plain or name in _SHOWN or isinstance(parameter, click.Argument)):
        return HIDDEN
    text = str(value)
    if _JOIN_TOKEN.search(text) or _RECOVERY_KEY.search(text):
        return HIDDEN
    is_user_id = name in ("name", "user") and "/" not in text  # PROJECT:ann@example.org
    if name.endswith("url") or (_LOOKS_LIKE_URL.search(text) and not is_user_id):
        return _origin(text)
    return shlex.quote(text)


def _origin(url: str) -> str:
    """Scheme, host and port. Webhooks and presigned URLs have their secret in the path or the query."""
    found = _URL.fullmatch(url)
    if found is None:
        return HIDDEN
    scheme, host, port, rest = found.groups("")
    return scheme + host + port + (f"/{HIDDEN}" if rest.strip("/") else "")
