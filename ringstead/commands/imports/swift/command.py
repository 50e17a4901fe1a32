"""`ringstead import swift`: options, logins, and what an operator reads."""

from __future__ import annotations

import json
import os
import sys
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.figures import parse_rate
from ringstead.commands.imports.options import (
    ca_option,
    delete_option,
    dry_run_option,
    latest_only_option,
    limit_option,
    overwrite_option,
    parallel_option,
    state_file,
    state_option,
)
from ringstead.commands.options import data_option, json_option
from ringstead.commands.output import count_text
from ringstead.errors import RingsteadError, UsageError
from ringstead_common.control_characters import escape_unprintable
from ringstead_common.duration_text import short_duration

if TYPE_CHECKING:
    from ringstead.commands.imports.results import Result
    from ringstead.commands.imports.survey import Choices
    from ringstead.commands.imports.swift.names import Names
    from ringstead.commands.imports.swift.server import Server
    from ringstead.commands.imports.swift.survey import ContainerPlan

_FILE = click.Path(path_type=Path, dir_okay=False, exists=True)


@click.command()
@click.option("--from", "source_url", metavar="URL", help="Where to log in to Swift.  [ST_AUTH or OS_AUTH_URL]")
@click.option(
    "--from-keys",
    type=_FILE,
    metavar="FILE",
    help="File with the ST_* or OS_* variables of Swift's client.  [the environment; a prompt for the password]",
)
@click.option(
    "--to",
    "target_file",
    type=_FILE,
    metavar="FILE",
    help="File with the ST_* or OS_* variables for Ringstead.  [credentials.env in --data]",
)
@data_option
@click.option(
    "--account",
    multiple=True,
    metavar="OLD[=NEW]",
    help="Account to copy, such as AUTH_lab; repeatable, or @FILE with one per line.  [each login's own account]",
)
@click.option("--container", "wanted", multiple=True, metavar="NAME", help="Container or pattern; repeatable.  [all]")
@click.option(
    "--exclude", "excluded", multiple=True, metavar="NAME", help="Container or pattern to leave out; repeatable."
)
@click.option(
    "--map-project",
    multiple=True,
    metavar="OLD=NEW",
    help="A project's name or id, and its name here; repeatable, or @FILE.",
)
@click.option(
    "--map-user",
    multiple=True,
    metavar="OLD=PROJECT:NAME",
    help="An entry of ACLs, or a Keystone user's name or id, and who that is here; repeatable, or @FILE.",
)
@click.option("--same-names", is_flag=True, help="Projects and users that are not mapped have the same names here.")
@click.option(
    "--map-policy", multiple=True, metavar="OLD=NEW", help="A storage policy's name here; repeatable.  [the same name]"
)
@dry_run_option
@click.option("--verify", is_flag=True, help="Copy nothing; read every object on both servers and report differences.")
@latest_only_option
@click.option(
    "--skip-setting", multiple=True, metavar="NAME", help="A setting to leave out, such as quotas; repeatable."
)
@click.option("--skip-unmapped", is_flag=True, help="Skip ACL entries that no option maps.")
@click.option(
    "--skip-unreadable",
    is_flag=True,
    help="Skip objects that the source refuses, or whose segments it has lost.",
)
@click.option("--merge", is_flag=True, help="Copy into accounts and containers that hold other data, which stays.")
@overwrite_option
@delete_option
@parallel_option
@limit_option
@ca_option
@state_option
@json_option
def swift(data: Path, as_json: bool, **options: Any) -> int:
    """Copy accounts from OpenStack Swift. Run it again to resume, or to copy what has changed.

    Exit codes: 0 everything is copied, 1 some objects are not, 2 something cannot be imported and no option accepts that.
    """
    from ringstead.commands.imports.endpoints import Failure
    from ringstead.commands.imports.memory import Memory
    from ringstead.commands.imports.report import check_losses, describe_result, missing_options, print_remarks
    from ringstead.commands.imports.swift.run import SwiftImport
    from ringstead.commands.imports.workers import Limit, Workers, cleaned_up, show

    stop, started_s = threading.Event(), time.monotonic()
    limit = Limit(None if options["limit"] is None else parse_rate(options["limit"]), stop)
    choices = _choices(options)
    try:
        with ExitStack() as stack:
            stack.callback(show, "")
            source, target = _servers(data, stop, options, stack)
            names = _names(source, target, options)
            state = options["state"] or state_file(source.url, target.url)
            memory = stack.enter_context(closing(Memory(state, source.url, target.url)))
            workers = Workers(options["parallel"], stop)
            stack.enter_context(cleaned_up(workers))
            job = SwiftImport(source, target, memory, workers, names, choices, limit)
            accounts = job.survey.plan(options["wanted"], options["excluded"])
            plans = [plan for account in accounts for plan in (account, *account.containers)]
            described = {"accounts": [_describe(account) for account in accounts]}
            if not as_json:
                _print_sizes(accounts)
                if not options["verify"]:
                    print_remarks(plans, accepted=not missing_options(plans, options, choices.skipped))
            if options["dry_run"]:
                if as_json:
                    click.echo(json.dumps(described))
                return 0
            if not options["verify"]:
                check_losses(plans, options, choices.skipped)
            result = job.verify(accounts) if options["verify"] else job.run(accounts, options["delete"])
    except Failure as error:
        raise RingsteadError(str(error)) from error
    except KeyboardInterrupt:
        click.echo("stopped; run the same command to resume", err=True)
        raise
    if as_json:
        click.echo(json.dumps({**described, **describe_result(result), "only_listed": result.vanished}))
    else:
        _print_result(result, time.monotonic() - started_s, state.with_suffix(".failed"), options["verify"])
    return 0 if result.good(options["skip_unreadable"]) else 1


def _choices(options: Mapping[str, Any]) -> Choices:
    """Turn the command's options into checked choices. Raises UsageError."""
    from ringstead.commands.imports.survey import Choices
    from ringstead.commands.imports.swift.settings import SKIPPABLE

    skipped = frozenset(name.strip().lower() for names in options["skip_setting"] for name in names.split(","))
    if unknown := sorted(skipped.difference(SKIPPABLE)):
        raise UsageError(f"--skip-setting {unknown[0]}: choose from {', '.join(SKIPPABLE)}")
    if options["verify"] and (options["delete"] or options["overwrite"] or options["dry_run"]):
        raise UsageError("--verify changes nothing; leave out --delete, --overwrite and --dry-run")
    return Choices(overwrite=options["overwrite"], latest_only=options["latest_only"], skipped=skipped)


def _servers(data: Path, stop: threading.Event, options: Mapping[str, Any], stack: ExitStack) -> tuple[Server, Server]:
    """Swift and Ringstead, logged in. Raises UsageError, SwiftFailure."""
    from proxy.swift.imports import IMPORT
    from ringstead.commands.imports.endpoints import Retries
    from ringstead.commands.imports.swift.connection import Connections
    from ringstead.commands.imports.swift.login import login_of
    from ringstead.commands.imports.swift.server import Place, Server
    from ringstead.commands.imports.swift.transfer import AS_IMPORT

    def server(name: str, file: Path | None, url: str | None = None) -> Server:
        values = _variables(name, file)
        login = login_of(values, str(file or "the environment"), url)
        # A file of variables names its CA, but may have been copied to a machine without that file.
        bundles = (values.get("OS_CACERT"), file and values.get("AWS_CA_BUNDLE"))
        ca = options["ca"] or next((path for path in bundles if path and os.path.isfile(path)), None)
        connections = stack.enter_context(closing(Connections(name, ca and str(ca))))
        return Server(login, connections, Retries(stop))

    file = options["target_file"] or data / "credentials.env"
    if not file.exists():
        raise UsageError(f"{file} does not exist; name a file with the variables of a Ringstead user with --to")
    source, target = server("the source", options["from_keys"], options["source_url"]), server("Ringstead", file)
    if source.url == target.url:
        raise UsageError(f"{source.url} is both the old server and this one; name Swift's variables with --from-keys")
    if IMPORT.decode() not in (target.head(Place(target.account), None, AS_IMPORT) or {}):
        raise UsageError(f"{target.url} does not run this version of Ringstead; upgrade its proxies first")
    return source, target


def _variables(server: str, file: Path | None) -> dict[str, str]:
    """Return the login's variables from the file or the environment. A missing secret is asked for at the terminal."""
    from ringstead.commands.imports.endpoints import read_exports, read_text
    from ringstead.commands.imports.swift.login import secret_name

    values = dict(os.environ) if file is None else read_exports(read_text(file))
    secret = secret_name(values)
    if secret and values.get(secret, "") in ("", "$OS_PASSWORD_INPUT"):  # as in the files that Horizon offers
        values[secret] = click.prompt(f"{secret} for {server}", hide_input=True, err=True) if sys.stdin.isatty() else ""
    return values


def _names(source: Server, target: Server, options: Mapping[str, Any]) -> Names:
    """Build the mapping of accounts, projects and users from the options. Raises UsageError."""
    from ringstead.commands.imports.swift.names import Names

    users = _pairs("--map-user", options["map_user"])
    for old, new in users.items():
        if (":" not in new and new not in ("reader", "member")) or new.startswith("."):
            raise UsageError(f"--map-user {old}={new}: write PROJECT:NAME, PROJECT:*, or the role reader or member")
    projects = _pairs("--map-project", options["map_project"])
    names = Names(source.login.keystone, {}, projects, users, options["same_names"])
    chosen = _pairs("--account", options["account"], alone=True) or {source.account: target.account}
    accounts = {old: new or names.account(old) or old for old, new in chosen.items()}
    for name in (*accounts, *accounts.values(), *projects.values()):
        if name.startswith(".") or set(name) & set("/,:*"):
            raise UsageError(f"{name!r} is not the name of an account or project")
    if len(set(accounts.values())) < len(accounts):
        raise UsageError("several accounts would become one; give them different names")
    policies = _policies(source, target, _pairs("--map-policy", options["map_policy"]))
    return replace(names, accounts=accounts, policies=policies)


def _policies(source: Server, target: Server, given: Mapping[str, str]) -> dict[str, str]:
    """Ringstead's storage policies by the source's names and aliases. The source's default may become the default."""
    ours = {policy["name"].lower(): policy["name"].lower() for policy in target.policies()}
    for old, new in given.items():
        if new.lower() not in ours:
            raise UsageError(f"--map-policy {old}={new}: choose from {', '.join(ours)}")
    policies = ours | {old.lower(): new.lower() for old, new in given.items()}
    for policy in source.policies():
        aliases = [name.strip().lower() for name in (policy["name"], *str(policy.get("aliases", "")).split(","))]
        found = [policies[name] for name in aliases if name in policies]
        if found or policy.get("default"):
            policies[aliases[0]] = found[0] if found else ""
    return policies


def _pairs(option: str, values: Sequence[str], *, alone: bool = False) -> dict[str, str]:
    """OLD=NEW, also from files; with `alone` NEW may be left out. Raises UsageError."""
    pairs: dict[str, str] = {}
    for value in _expanded(values):
        old, equals, new = (part.strip() for part in value.partition("="))
        if not old or not (new or (alone and not equals)):
            raise UsageError(f"{option} {value}: write OLD=NEW")
        if pairs.setdefault(old, new) != new:
            raise UsageError(f"{option}: {old} is given two new names")
    return pairs


def _expanded(values: Sequence[str]) -> Iterator[str]:
    from ringstead.commands.imports.endpoints import read_text

    for value in values:
        if not value.startswith("@"):
            yield value
            continue
        lines = [line for line in map(str.strip, read_text(Path(value[1:])).splitlines()) if line[:1] not in "#"]
        if not lines:
            raise UsageError(f"{value[1:]} has no entries")
        yield from lines


def _print_sizes(accounts: Sequence[ContainerPlan]) -> None:
    from ringstead.commands.imports.report import print_sizes

    for account in accounts:
        count = count_text(len(account.containers), "container")
        click.echo(escape_unprintable(f"{account.pair.source} -> {account.pair.target}: {count}"))
        if account.containers:
            print_sizes("container", [plan.source.container for plan in account.containers], account.containers)


def _print_result(result: Result, took_s: float, failed_file: Path, verified: bool) -> None:
    from ringstead.commands.imports.compare import KeyVerdict
    from ringstead.commands.imports.report import print_failures, print_result

    if verified:
        same = count_text(result.compared[KeyVerdict.SAME], "object")
        click.echo(f"\nread in {short_duration(took_s, coarse=True)}: {same} the same on both servers")
        if count := result.compared[KeyVerdict.GONE] + result.compared[KeyVerdict.OTHER]:
            click.echo(f"{count_text(count, 'object')} only in Ringstead")
        print_failures(result.failed, failed_file, "not the same")
    else:
        print_result(result, took_s, failed_file)
    if result.vanished:
        click.echo(f"{count_text(result.vanished, 'object')} listed by the source, but deleted or expired there")


def _describe(plan: ContainerPlan) -> dict[str, Any]:
    from ringstead.commands.imports.report import describe_plan

    described = describe_plan(plan)
    if plan.source.container:
        kept = {name: value for name, value in described.items() if name not in ("bucket", "read_through", "finished")}
        return {"container": plan.source.container, **kept}
    kept = {name: described[name] for name in ("source", "exists", "settings", "not_taken_over")}
    return {"account": plan.target.account, **kept, "containers": [_describe(one) for one in plan.containers]}
