"""`ringstead bucket default-cors`: which web pages may use buckets that have no CORS rules."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.options import config_option, data_option, json_option
from ringstead.errors import UsageError
from ringstead_common.messages import short

if TYPE_CHECKING:
    from proxy.store.bucket_settings.cors import Rules
    from proxy.store.store import ObjectStore

ORIGINS_MAX: Final = 100
MAX_AGE_S: Final = 600
"""How long a browser may remember a preflight."""
_ORIGIN: Final = re.compile(
    r"\*|[a-z][a-z0-9+.-]{0,31}://([a-z0-9*._-]{1,253}|\[[0-9a-f:.]{2,45}\])(:([0-9]{1,5}|\*))?"
)
_DEFAULT_PORTS: Final = {"http": ":80", "https": ":443"}


@click.command(name="default-cors")
@click.argument("origins", nargs=-1, metavar="[ORIGIN]...")
@click.option("--read-only", is_flag=True, help="Allow only GET and HEAD.")
@click.option("--off", is_flag=True, help="Allow no page, as in a new cluster.")
@data_option
@config_option
@json_option
def default_cors(
    origins: tuple[str, ...], read_only: bool, off: bool, data: Path, config: Path | None, as_json: bool
) -> None:
    """Show or set the default CORS origins. These web pages may use buckets without CORS rules.

    An ORIGIN is like https://app.example.org or 'https://*.example.org'; '*' is every page. They replace the earlier
    ones, in the whole cluster.
    """
    import trio

    from proxy.store.bucket_settings.cors import S3_METHODS, Rule
    from proxy.store.default_cors import INTERVAL_S, PATIENCE_S
    from ringstead.commands.access import with_store

    if off and origins:
        raise UsageError("give either origins or --off")
    if read_only and not origins:
        raise UsageError("--read-only needs the origins that may read")
    allowed = parse_origins(origins)
    wanted = (Rule(allowed, ("GET", "HEAD") if read_only else S3_METHODS, ("*",), (), MAX_AGE_S),) if allowed else ()

    async def work(store: ObjectStore) -> Rules:
        if not (wanted or off):
            return await store.default_cors.read()
        stored = await store.default_cors.write(wanted)
        await trio.sleep(INTERVAL_S + PATIENCE_S)  # so that a script's next request meets the new default
        return stored

    rule = next(iter(with_store(data, config, work)), Rule((), ()))
    if as_json:
        click.echo(json.dumps({"origins": rule.origins, "methods": rule.methods}))
    elif rule.origins:
        pages = "every origin" if "*" in rule.origins else ", ".join(rule.origins)
        click.echo(f"Buckets without CORS rules allow {', '.join(rule.methods)} from {pages}.")
    else:
        click.echo("Buckets without CORS rules allow no other origin.")


def parse_origins(words: tuple[str, ...]) -> tuple[str, ...]:
    """Origins as browsers send them. A word may hold several with commas, as MinIO's setting does. Raises UsageError."""
    given = [part.strip() for word in words for part in word.split(",")]
    if len(given) > ORIGINS_MAX:
        raise UsageError(f"give at most {ORIGINS_MAX} origins; 'https://*.example.org' covers a whole domain")
    return tuple(dict.fromkeys(map(_origin, given)))


def _origin(text: str) -> str:
    origin = text.lower().removesuffix("/")
    if not _ORIGIN.fullmatch(origin) or origin.count("*") > 1:
        raise UsageError(
            f"{short(text)!r} is not an origin; write it like https://app.example.org, without a path and with at most one "
            "'*', in quotes"
        )
    return origin.removesuffix(_DEFAULT_PORTS.get(origin.partition(":")[0], ""))
