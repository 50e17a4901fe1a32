"""The variables with which OpenStack's clients log in.

OS_IDENTITY_API_VERSION and OS_AUTH_TYPE are left out. Today's clients don't need them, and they would make `swift` send a
Keystone request to ST_AUTH (python-swiftclient, `service.process_options`).
"""

from __future__ import annotations

from ringstead.one_machine.http_service import API, api_url
from ringstead.one_machine.layout import DataDirectory
from ringstead.settings.config import ApiConfig
from ringstead.settings.config_file import load


def variables(url: str, region: str, user: str, project: str, domains: tuple[str, str]) -> dict[str, str]:
    """All but the password. `url` is the HTTP service's, and `domains` are those of the user and of the project."""
    return {
        "OS_AUTH_URL": f"{url}/identity/v3",
        "OS_REGION_NAME": region,
        "OS_USERNAME": user,
        "OS_USER_DOMAIN_NAME": domains[0],
        "OS_PROJECT_NAME": project,
        "OS_PROJECT_DOMAIN_NAME": domains[1],
    }


def with_openstack(directory: DataDirectory, credentials: dict[str, str]) -> dict[str, str]:
    """The first user's credentials with these variables, if the HTTP service is on."""
    if not (url := api_url(directory)):
        return credentials
    project, _, user = credentials["ST_USER"].partition(":")
    region = load(ApiConfig, directory.config_file(API)).region
    found = variables(url, region, user, project, ("Default", "Default"))
    return credentials | found | {"OS_PASSWORD": credentials["ST_KEY"], "AWS_ENDPOINT_URL_EC2": f"{url}/ec2"}
