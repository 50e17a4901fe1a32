"""Another S3 server as the command line describes it: an address, options, and keys from the environment or a prompt."""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING, BinaryIO, Final

import click

from ringstead.commands.options import file_text
from ringstead.errors import UsageError

if TYPE_CHECKING:
    from proxy.migration.sources import SourceBucket

ACCESS_KEY_VARIABLE: Final = "RINGSTEAD_REMOTE_ACCESS_KEY"
SECRET_KEY_VARIABLE: Final = "RINGSTEAD_REMOTE_SECRET_KEY"


def remote_server(url: str, region: str | None, ca_file: BinaryIO | None, *, host_style: bool) -> SourceBucket:
    """Return the server that these options describe, with its keys but without a bucket. Raises UsageError."""
    from proxy.migration.sources import SourceBucket
    from proxy.sites.remote_fields import FieldInvalid, parse_certificates, parse_keys, parse_region, parse_url

    try:
        url = parse_url(url)
        region = parse_region(region or "", url)
        ca = parse_certificates(file_text(ca_file), ca_file.name) if ca_file else ""
        access_key, secret_key = parse_keys(*_keys())
    except FieldInvalid as error:
        raise UsageError(str(error)) from None
    return SourceBucket(url, "", access_key, secret_key, region=region, host_style=host_style, ca=ca)


def _keys() -> tuple[str, str]:
    """Read the remote's access key and secret key from the environment, or ask for them. Raises UsageError."""
    access, secret = (os.environ.get(name, "").strip() for name in (ACCESS_KEY_VARIABLE, SECRET_KEY_VARIABLE))
    if not (access and secret) and not sys.stdin.isatty():
        raise UsageError(f"no keys for the remote: set {ACCESS_KEY_VARIABLE} and {SECRET_KEY_VARIABLE}")
    access = access or click.prompt("Access key of the remote", err=True)
    secret = secret or click.prompt("Secret key", hide_input=True, err=True)
    return access, secret
