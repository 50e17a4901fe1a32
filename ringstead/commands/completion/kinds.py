"""Which kind of thing each parameter names. Pure.

The commands follow conventions, so a new command usually needs no entry here:

- A parameter that is called like a kind names that kind: `--flavor`, `SERVER`.
- `NAME` names the kind of its group (`server show NAME`), except in commands that create it.
"""

from __future__ import annotations

from typing import Final

import click

from ringstead.commands.completion.names import FILE, FOLDER, KINDS

BY_WORD: Final = {
    **dict.fromkeys(("--same-host", "--different-host", "--into-server", "--near", "--member", "members"), "server"),
    **dict.fromkeys(("--boot-volume", "--into-volume"), "volume"),
    **dict.fromkeys(
        ("--for-project", "--into-project", "--default-project", "--add-project", "--remove-project"), "project"
    ),
    "--external": "network",
    "--kms-key": "key",
    "--remote-group": "security-group",
    "--sr": "volume storage",
    "--ssh-key": "keypair",
    "--type": "volume type",
}
BY_COMMAND: Final[dict[str, dict[str, str]]] = {
    "backup list": {"source": "server"},
    "backup recover": {"--backup": ""},
    "bucket": {"--policy": "storage-policy", "policy": "storage-policy"},
    "database": {"instance": "database", "--backup": "", "--database": "", "--user": "", "user": ""},
    "floating-ip": {"address": "floating-ip"},
    "import finish": {"buckets": "bucket"},
    "import s3": {"--bucket": ""},
    "load-balancer": {"port": ""},
    "machine": {"--key": "", "key": "", "--replace": "node"},
    "network": {"--device": "", "--subnet": ""},
    "node replace-disk": {"name": "device"},
    "pool": {"--user": "", "--network": ""},
    "rebalance": {"--device": ""},
    "ring": {"--device": "", "--key": ""},
    "security-group": {"--remote": ""},
    "server": {"--group": "server group", "snapshot": "server snapshot"},
    "server adopt": {"where": "pool"},
    "server nic": {"name": "server"},
    "up": {"--host": ""},
    "user": {"--access-key": ""},
    "user key": {"name": "user"},
    "volume": {"--user": "", "--source": "volume", "snapshot": "volume snapshot"},
    "volume ring": {"name": "volume", "--from-backup": "backup"},
    "xensim": {"--user": ""},
}
"""Exceptions, for a command or a whole group. An empty kind offers nothing."""


def kind_of(path: str, param: click.Parameter) -> str:
    """One of KINDS, or the empty string. `path` is like `server nic add`."""
    if isinstance(param.type, click.Path | click.File):
        return FILE if getattr(param.type, "file_okay", True) else FOLDER
    if param.type is not click.STRING:
        return ""
    word, words = param.opts[-1], path.split()
    for length in range(len(words), 0, -1):
        if (kind := BY_COMMAND.get(" ".join(words[:length]), {}).get(word)) is not None:
            return kind
    if word in ("name", "names"):
        kind = "" if {"add", "create"} & {*words} else " ".join(words[:-1]) or path
    else:
        kind = BY_WORD.get(word, word.lstrip("-").replace("_", "-"))
    return kind if kind in KINDS else ""
