"""`ringstead user openrc`: what OpenStack's clients need to log in as a user.

The cluster has only a hash of the password, so the script asks for it, and clouds.yaml leaves that to the client.
"""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.identities import user_id, with_identity
from ringstead.commands.options import config_option, data_option
from ringstead.errors import RingsteadError, UsageError

if TYPE_CHECKING:
    from proxy.identity.identity import Identity
    from ringstead.one_machine.layout import DataDirectory
    from ringstead.settings.config import ApiConfig

_UNSET = """\
unset ST_AUTH ST_USER ST_KEY OS_CLOUD OS_AUTH_TYPE OS_TOKEN OS_PASSWORD OS_USERNAME OS_USER_ID OS_USER_DOMAIN_NAME
unset OS_PROJECT_NAME OS_PROJECT_ID OS_PROJECT_DOMAIN_NAME OS_APPLICATION_CREDENTIAL_ID OS_APPLICATION_CREDENTIAL_SECRET"""
"""What an earlier login has left in the shell would take precedence."""
_ASK = """\
printf 'Password of %s: ' "$OS_USERNAME" >&2
if [ -t 0 ]; then stty -echo; fi
IFS= read -r OS_PASSWORD
if [ -t 0 ]; then stty echo; fi
echo >&2
export OS_PASSWORD"""


@click.command()
@click.argument("name", default="admin")
@click.option("--project", help="The project to log in to.  [the user's default project]")
@click.option("--clouds-yaml", is_flag=True, help="Print a clouds.yaml with the cloud `ringstead`.")
@click.option(
    "--credential", metavar="LABEL", help="Create an application credential and use it instead of the password."
)
@click.option("--url", help="Where clients reach the HTTP service.  [by this machine's settings]")
@data_option
@config_option
def openrc(
    name: str,
    project: str | None,
    clouds_yaml: bool,
    credential: str | None,
    url: str | None,
    data: Path,
    config: Path | None,
) -> None:
    """Print a user's settings for OpenStack clients.

    These are OS_* variables for a shell, or a clouds.yaml. NAME is admin by default.
    """

    async def collect(identity: Identity) -> dict[str, str]:
        address, region, more = _service(data, config, url)
        return await _variables(identity, address, region, name, project, credential) | more

    values = with_identity(data, config, collect)
    if clouds_yaml:
        click.echo(_clouds_yaml(values), nl=False)
        return
    exports = [f"export {key}={shlex.quote(value)}" for key, value in values.items()]
    click.echo("\n".join([_UNSET, *exports, *([_ASK] if credential is None else [])]))


def _service(data: Path, config: Path | None, url: str | None) -> tuple[str, str, dict[str, str]]:
    """The HTTP service's URL and region, and OS_CACERT if it has a private CA. credentials.env knows them best."""
    from ringstead.one_machine.layout import DataDirectory
    from ringstead.one_machine.up import parse_exports
    from ringstead.processes.sockets import local_url
    from ringstead.settings.config import ApiConfig, check_public_url
    from ringstead.settings.config_file import load

    directory = DataDirectory(data.absolute())
    file = config.with_name("api.toml") if config else directory.config_file("api")
    if not (url or file.exists()):
        raise RingsteadError("this machine serves no OpenStack APIs; `ringstead up --api` does, or give their --url")
    try:
        check_public_url(url or "")
    except ValueError as error:
        raise UsageError(f"--url: {error}") from None
    api = load(ApiConfig, file) if file.exists() else ApiConfig()
    first = directory.credentials_file
    known = parse_exports(first.read_text()) if config is None and first.exists() else {}
    if not known and config is None and directory.member_file.exists():
        known = _of_joined_node(directory, api)
    url = url or api.public_url or known.get("OS_AUTH_URL", "").removesuffix("/identity/v3")
    authority = {"OS_CACERT": known["OS_CACERT"]} if "OS_CACERT" in known else {}
    return url.rstrip("/") or local_url(api.listen, api.port), api.region, authority


def _of_joined_node(directory: DataDirectory, api: ApiConfig) -> dict[str, str]:
    """What credentials.env would say; only the first node has one."""
    from ringstead.commands.access import Target
    from ringstead.processes.sockets import tcp_address
    from ringstead.settings.wire_tls import TlsFiles

    certificate, tls = Target(directory.path).settings().tls_certificate_file, TlsFiles(directory.key_file)
    host = api.node if api.listen in ("0.0.0.0", "::") else api.listen
    values = {"OS_AUTH_URL": f"{'https' if certificate else 'http'}://{tcp_address(host, api.port)}"}
    if certificate and certificate.resolve() == tls.https.resolve():
        values["OS_CACERT"] = str(tls.authority)
    return values


async def _variables(
    identity: Identity, url: str, region: str, name: str, project: str | None, credential: str | None
) -> dict[str, str]:
    from proxy.identity.members import Members
    from proxy.identity.scopes import projects_of, scoped
    from ringstead.one_machine.openrc import variables

    members, registry = Members(identity), await identity.registry()
    record = await members.user(await user_id(identity, name, project))
    profile, possible = record.profile, list(projects_of(record, registry))
    user = scoped(record, registry, project or profile.default_project or (possible[0] if len(possible) == 1 else ""))
    if user is None and possible:
        raise RingsteadError(f"{name} can log in to {', '.join(possible)}; choose one with --project")
    if user is None:
        raise RingsteadError(f"{name} is disabled or has no role in an enabled project; see `ringstead role list`")
    login_name, project_name = registry.user_name(user), registry.project(user.project).current_name
    is_unique = len(await identity.users.namesakes(login_name, profile.domain)) == 1
    domains = (registry.domain(profile.domain).name, registry.domain(registry.project(user.project).domain).name)
    values = variables(url, region, login_name if is_unique else user.full_name, project_name, domains)
    if credential is None:
        return values
    made, secret = await members.create_credential(user, credential)
    return {
        "OS_AUTH_URL": values["OS_AUTH_URL"],
        "OS_REGION_NAME": region,
        "OS_AUTH_TYPE": "v3applicationcredential",
        "OS_APPLICATION_CREDENTIAL_ID": made.id,
        "OS_APPLICATION_CREDENTIAL_SECRET": secret,
    }


def _clouds_yaml(values: dict[str, str]) -> str:
    import yaml

    auth = {key.removeprefix("OS_").lower(): value for key, value in values.items()}
    cloud: dict[str, Any] = {key: auth.pop(key) for key in ("region_name", "auth_type", "cacert") if key in auth}
    return yaml.safe_dump({"clouds": {"ringstead": cloud | {"identity_api_version": 3, "auth": auth}}}, sort_keys=False)
