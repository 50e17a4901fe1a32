"""The kinds of secrets that a rotation of the cluster key can't renew, and what the operator does about each."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, TypeAlias


@dataclass(frozen=True)
class OldSecretKind:
    """One section of the list."""

    name: str
    """What commands and JSON call it."""
    title: str
    renewal: str
    """How a secret of this kind is replaced, also after it was expired."""
    expiry: str = ""
    """What expiring does. Empty if Ringstead can't expire it."""


OldSecrets: TypeAlias = Mapping[OldSecretKind, list[str]]
"""The names of secrets, by kind. A name is no secret."""

CREDENTIALS: Final = OldSecretKind(
    "credentials",
    "The first user's key and password in credentials.env",
    "`ringstead key cluster expire credentials` on the node that has the file; then load the file again",
    "The node that has credentials.env writes new ones to it. On another node they only stop working.",
)
ACCESS_KEYS: Final = OldSecretKind(
    "access-keys",
    "Access keys of users and IAM users",
    "`ringstead user key add USER`, then `ringstead user key remove ACCESS_KEY`",
    "Programs that use them, and their sessions and signed URLs, stop working. So do other clusters that replicate here.",
)
PASSWORDS: Final = OldSecretKind(
    "passwords",
    "Passwords, which can be guessed from their hashes",
    "`ringstead user set USER --new-password`; for IAM users `aws iam create-login-profile` or `update-login-profile`",
    "These users are signed out, and can't log in until an administrator gives them a new password.",
)
SECOND_FACTORS: Final = OldSecretKind(
    "second-factors",
    "Second factors in authenticator apps",
    "the user sets the app up again in the web console",
    "These users are signed out of the web console. Those without a passkey then sign in with the password alone.",
)
APPLICATION_CREDENTIALS: Final = OldSecretKind(
    "application-credentials",
    "Application credentials, which can be guessed from their hashes",
    "`openstack application credential delete NAME`, then `openstack application credential create NAME`",
    "They are deleted, and their tokens end.",
)
TEMP_URL_KEYS: Final = OldSecretKind(
    "temp-url-keys",
    "Keys of Swift's temporary URLs",
    "`swift post [CONTAINER] -m Temp-URL-Key:NEW`, and the same for Temp-URL-Key-2",
    "They are removed, and the URLs and forms that they signed stop working.",
)
SIGNAL_URLS: Final = OldSecretKind(
    "signal-urls",
    "Signal URLs of stacks",
    "`ringstead key cluster expire signal-urls`; then `ringstead stack show STACK` has the new ones",
    "They get new secrets. Alarms follow; guests and other programs that have an old URL need the new one.",
)
RECOVERY_KEY: Final = OldSecretKind(
    "recovery-key",
    "The recovery key, whose backups can be forged with an old keyring",
    "`ringstead key recovery create --replace`; keep the old paper for earlier backups",
)
BACKUP_KEY: Final = OldSecretKind(
    "backup-key",
    "The key of servers' backups",
    "replace the recovery key if it is listed, and then `ringstead backup encrypt --new-key`",
)
REMOTES: Final = OldSecretKind(
    "remotes", "Keys of remotes", "make new keys there, then `ringstead remote add NAME URL --replace`"
)
SOURCES: Final = OldSecretKind(
    "sources",
    "Keys of the servers that buckets read through from",
    "make new keys there, then repeat `ringstead import s3 --read-through`",
)
EVENT_TARGETS: Final = OldSecretKind(
    "event-targets", "Logins of event targets", "change them there, then `ringstead notify add NAME URL --replace`"
)
ALERT_TARGETS: Final = OldSecretKind(
    "alert-targets",
    "URLs and logins of alert targets",
    "change them there, then `ringstead notify alerts add NAME URL --replace`",
)
POOLS: Final = OldSecretKind(
    "pools", "Passwords of pools", "change it there, then `ringstead pool set NAME --password`"
)
BMCS: Final = OldSecretKind(
    "bmcs", "Passwords of BMCs", "change it there, then `ringstead machine set NAME --bmc-password`"
)
BALANCER_KEYS: Final = OldSecretKind(
    "balancer-keys",
    "Private keys of load balancers' certificates",
    "`ringstead certificate add` with a new key; give it to the listeners, then delete and revoke the old one",
)
DATABASE_CAS: Final = OldSecretKind(
    "database-cas",
    "CAs of databases",
    "`ringstead database restore` into a new instance, which has a CA of its own",
)
STACK_SECRETS: Final = OldSecretKind(
    "stack-secrets",
    "Hidden parameters and generated secrets of stacks",
    "`ringstead stack apply` with new values; rename a resource that generates a secret",
)
ALARM_WEBHOOKS: Final = OldSecretKind(
    "alarm-webhooks", "Webhooks of alarms", "change them there, then `ringstead alarm set NAME --url URL`"
)

EXPIRABLE: Final = (
    CREDENTIALS,
    ACCESS_KEYS,
    PASSWORDS,
    SECOND_FACTORS,
    APPLICATION_CREDENTIALS,
    TEMP_URL_KEYS,
    SIGNAL_URLS,
)
KINDS: Final = (
    *EXPIRABLE,
    RECOVERY_KEY,
    BACKUP_KEY,
    REMOTES,
    SOURCES,
    EVENT_TARGETS,
    ALERT_TARGETS,
    POOLS,
    BMCS,
    BALANCER_KEYS,
    DATABASE_CAS,
    STACK_SECRETS,
    ALARM_WEBHOOKS,
)
"""In the order of the list."""
