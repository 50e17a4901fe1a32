"""The LDAP server that the HTTP service's settings name."""

from __future__ import annotations

from typing import TYPE_CHECKING

from proxy.identity.identity import Identity
from ringstead.errors import ConfigError
from ringstead.settings.config import ApiConfig
from ringstead_common.text import text_of

if TYPE_CHECKING:
    from proxy.identity.ldap import LdapUsers


def ldap_users(config: ApiConfig, identity: Identity) -> LdapUsers | None:
    """Return the users of the LDAP server.

    Without one it is None, and the client is not even imported. Raises ConfigError.
    """
    if not config.ldap_url:
        return None
    from proxy.identity.ldap import LdapServer, LdapUsers

    if not config.ldap_url.lower().startswith(("ldap://", "ldaps://")):
        raise ConfigError("ldap_url must begin with ldap:// or ldaps://")
    if not config.ldap_user_base:
        raise ConfigError("ldap_url needs ldap_user_base, such as ou=people,dc=example,dc=com")
    file, condition = config.ldap_bind_password_file, config.ldap_user_filter.strip()
    try:
        password = text_of(file.read_bytes()).strip("\r\n") if file else ""
    except (OSError, ValueError) as error:
        raise ConfigError(f"ldap_bind_password_file can't be read as text: {error}") from None
    if bool(config.ldap_bind_dn) != bool(password):
        raise ConfigError("set both ldap_bind_dn and ldap_bind_password_file with a password in it, or neither")
    server = LdapServer(
        url=config.ldap_url.rstrip("/"),
        start_tls=config.ldap_start_tls,
        ca_file=config.ldap_ca_file,
        bind_dn=config.ldap_bind_dn,
        bind_password=password,
        user_base=config.ldap_user_base,
        user_filter=f"({condition})" if condition and not condition.startswith("(") else condition,
        name_attribute=config.ldap_name_attribute,
        group_base=config.ldap_group_base,
    )
    return LdapUsers(identity, server)
