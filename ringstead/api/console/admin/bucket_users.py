"""Creates a user with a key for one bucket, and shows the settings for common clients.

The user is an IAM user of the bucket's project, with one inline policy and no password. Each step is an operation of the IAM
API, run for the visitor.

Rejected: a member of the project with a limited key. A password or a second key would open the whole project to that user.

Invariants: the policy denies everything outside the bucket. The key is created last. An existing user is never changed.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Final
from urllib.parse import urlsplit

from cryptography import x509

from proxy.access.actions import Action
from proxy.access.bucket_user import buckets_policy
from proxy.iam.protocol import IamError
from proxy.identity.users import IdentityError
from proxy.store.model import StoreError
from ringstead.api.console.admin.access_keys import new_key_blocks
from ringstead.api.console.admin.client_settings import CA_FILE, ClientSettings
from ringstead.api.console.admin.policies import OWNER, run_iam
from ringstead.api.console.buckets.bucket import Bucket, bucket_of
from ringstead.api.console.frame.routes import Routes
from ringstead.api.console.frame.view import Custom, Done, Field, Form, Refused
from ringstead.api.console.frame.visit import Visit
from ringstead.settings.config import ProxyConfig
from ringstead.settings.wire_tls import TlsFiles

routes = Routes()

_POLICY_NAME: Final = "one-bucket"
_LEVELS: Final = {"write": "Read, list, write and delete", "read": "Read and list"}


def private_ca(proxy: ProxyConfig) -> str:
    """The cluster's CA certificate, if HTTPS clients get a certificate that it has signed; else empty."""
    tls, certificate = TlsFiles(proxy.cluster_key_file), proxy.tls_certificate_file
    if certificate is None or certificate.resolve() != tls.https.resolve():
        return ""
    if proxy.public_url:  # under a name that the node's certificate lacks, a reverse proxy presents its own
        extensions = x509.load_pem_x509_certificate(certificate.read_bytes()).extensions
        names = {str(name.value) for name in extensions.get_extension_for_class(x509.SubjectAlternativeName).value}
        if urlsplit(proxy.public_url).hostname not in names:
            return ""
    return tls.authority.read_text()


async def _own_bucket(visit: Visit) -> Bucket:
    bucket = (await bucket_of(visit)).require(Action.PUT_BUCKET_POLICY)
    if not bucket.is_own:
        raise Refused(f"This bucket is in project {bucket.project}. Switch to that project first.", 409)
    return bucket


async def _form(visit: Visit) -> Form:
    bucket = await _own_bucket(visit)
    name = re.sub(r"[^A-Za-z0-9._-]", "-", bucket.name)[:50] + "-user"
    return Form(
        [Field("name", "Name", value=name, required=True), Field("level", "Access", "select", choices=_LEVELS)],
        f"The user gets an access key for the objects in {bucket.name}. It cannot sign in or use other buckets.",
        submit="Create user and key",
    )


@routes.action("/buckets/user", "Create user for this bucket", OWNER, form=_form)
async def create_user(visit: Visit) -> Done:
    bucket = await _own_bucket(visit)
    name, writes = visit.text("name"), visit.choice("level", _LEVELS) == "write"
    endpoint = visit.backend.store_url(visit.request)
    ca = private_ca(visit.backend.proxy) if endpoint.startswith("https:") else ""
    access_key, secret_key = await _create(visit, name, buckets_policy([bucket.name], writes=writes))
    settings = ClientSettings(
        endpoint=endpoint,
        region=visit.backend.proxy.s3_region,
        bucket=bucket.name,
        user=name,
        access_key=access_key,
        secret_key=secret_key,
        writes=writes,
        private_ca=bool(ca),
    )
    clients = Custom("client_settings.html", {"scripts": settings.scripts(), "ca": ca, "ca_file": CA_FILE})
    return Done(
        f"Created the IAM user {name} with {visit.text('level')} access to {bucket.name}",
        show=[*new_key_blocks(visit, access_key, secret_key), clients],
    )


async def _create(visit: Visit, name: str, policy: str) -> tuple[str, str]:
    """The new user's access key and secret key. If a later step fails, the user is deleted again."""
    try:
        await run_iam(visit, "CreateUser", UserName=name)
    except IamError as error:
        raise Refused(error.message, error.status, field="name") from None
    try:
        await run_iam(visit, "PutUserPolicy", UserName=name, PolicyName=_POLICY_NAME, PolicyDocument=policy)
        key = (await run_iam(visit, "CreateAccessKey", UserName=name))["AccessKey"]
    except (IamError, IdentityError, StoreError):
        for operation, more in (("DeleteUserPolicy", {"PolicyName": _POLICY_NAME}), ("DeleteUser", {})):
            with suppress(IamError, IdentityError, StoreError):
                await run_iam(visit, operation, UserName=name, **more)
        raise
    return key["AccessKeyId"], key["SecretAccessKey"]
