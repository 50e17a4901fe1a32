"""IAM, STS, S3 and Swift on one small cluster. Requests are written, signed and read by botocore; there is no socket."""

from __future__ import annotations

import json
import time
from functools import cache
from urllib.parse import urlencode

import botocore.session
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.parsers import create_parser
from botocore.serialize import create_serializer

from proxy.http.message import Request
from proxy.iam.app import IamApp
from proxy.iam.issuers import Issuers
from proxy.identity.identity import Identity
from proxy.identity.users import User
from proxy.s3.app import S3App
from proxy.s3.settings import S3Settings
from proxy.sites.s3_api import replication_operations
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody
from proxy.swift.app import SwiftApp
from proxy.swift.settings import SwiftSettings
from ringstead_common.cluster_keys import ClusterKeys
from tests.proxy.s3.client import Answer, S3Client
from tests.support.small_cluster import CLUSTER_KEY

AWS = "arn:aws:iam::aws:policy/"
ISSUER = "https://issuer.test/realm"


@cache
def model(service: str):
    """botocore's description of a service."""
    return botocore.session.get_session().get_service_model(service)


def allow(action, resource="*", **more) -> dict:
    """A statement; a resource that is no ARN is a bucket or BUCKET/KEY."""
    arn = resource if resource.startswith(("*", "arn:")) else f"arn:aws:s3:::{resource}"
    return {"Effect": "Allow", "Action": action, "Resource": arn, **more}


def deny(action, resource="*", **more) -> dict:
    """The opposite."""
    return allow(action, resource, Effect="Deny", **more)


def policy(*statements: dict) -> str:
    """A document."""
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def trusting(principal: str, **more) -> str:
    """A trust policy for a project, a user, a role or a provider."""
    kind = "Federated" if ":oidc-provider/" in principal else "AWS"
    return policy({"Effect": "Allow", "Action": "sts:AssumeRole*", "Principal": {kind: principal}, **more})


class Proxy:
    """One worker with caches of its own. `ahead_s` moves the clocks by which they and sessions expire."""

    def __init__(self, store: ObjectStore, keys: bytes | ClusterKeys = CLUSTER_KEY) -> None:
        self.store = store
        self.ahead_s = 0.0
        self.documents: dict[str, object] = {}
        """What issuers publish, by URL."""
        self.fetched: list[str] = []
        self.identity = Identity(store, keys, lambda: time.time() + self.ahead_s, monotonic=lambda: self.ahead_s)
        self.iam = IamApp(store, self.identity, Issuers([ISSUER], self._fetch, lambda: self.ahead_s))
        self.s3 = S3App(
            store, self.identity, S3Settings(settle_s=0), operations=replication_operations(store, self.identity)
        )
        self._swift = SwiftApp(store, self.identity, SwiftSettings())

    async def _fetch(self, url: str) -> bytes:
        self.fetched.append(url)
        if url not in self.documents:
            raise ConnectionRefusedError("connection refused")
        return json.dumps(self.documents[url]).encode()

    async def owner(self, project: str) -> Caller:
        """A new project's owner."""
        made = await self.identity.add_user(project, "owner")
        return Caller(self, made.access_key, made.secret_key)

    async def swift(self, method: str, target: str, headers: dict[str, str], body: bytes = b"") -> Answer:
        """A request of Swift."""
        sent = {"host": "localhost", "content-length": str(len(body)), **headers}
        encoded = {name.encode(): value.encode() for name, value in sent.items()}
        reader = S3Client(self._swift, User("", "", access_keys=("",)), "")
        return await reader.send(Request(method, target.encode(), encoded, BytesBody(body), "test", "tx"))


class Caller:
    """Somebody with credentials."""

    def __init__(self, proxy: Proxy, access_key: str, secret: str, token: str | None = None) -> None:
        self.proxy = proxy
        self.key = access_key
        self.credentials = Credentials(access_key, secret, token)
        self.s3 = S3Client(proxy.s3, User("", "", access_keys=(access_key,)), secret)
        self.s3.credentials = self.credentials

    def at(self, proxy: Proxy) -> Caller:
        """The same caller at another proxy."""
        return Caller(proxy, self.key, self.credentials.secret_key, self.credentials.token)

    def request(self, body: bytes, service: str = "iam") -> Request:
        """A form, signed if there is a key."""
        signed = AWSRequest("POST", "http://localhost/", {"host": "localhost"}, body)
        if self.key:
            SigV4Auth(self.credentials, service, "us-east-1").add_auth(signed)
        headers = {name.lower().encode(): value.encode() for name, value in signed.headers.items()}
        return Request("POST", b"/", headers, BytesBody(body), "test", "tx")

    async def _send(self, name: str, parameters: dict) -> dict:
        service = "sts" if name in model("sts").operation_names else "iam"
        operation = model(service).operation_model(name)
        form = create_serializer("query", False).serialize_to_request(parameters, operation)["body"]
        response = await self.proxy.iam.handle(self.request(urlencode(form).encode(), service))
        answer = {"status_code": response.status, "headers": {}, "body": response.body}
        return create_parser("query").parse(answer, operation.output_shape)

    async def __call__(self, name: str, **parameters) -> dict:
        """An operation of IAM or STS that must succeed."""
        answer = await self._send(name, parameters)
        assert "Error" not in answer, answer
        return answer

    async def error(self, name: str, **parameters) -> str | None:
        """The code of an operation's error."""
        return (await self._send(name, parameters)).get("Error", {}).get("Code")

    async def can(self, method: str, path: str, **more) -> bool:
        """Whether a request of S3 is allowed."""
        answer = await self.s3(method, path, **more)
        assert answer.status in (200, 204, 403), answer
        return answer.status != 403

    async def user(self, name: str, *statements: dict, **more) -> Caller:
        """A new IAM user with a key and the inline policy `own`."""
        await self("CreateUser", UserName=name, **more)
        if statements:
            await self("PutUserPolicy", UserName=name, PolicyName="own", PolicyDocument=policy(*statements))
        key = (await self("CreateAccessKey", UserName=name))["AccessKey"]
        return Caller(self.proxy, key["AccessKeyId"], key["SecretAccessKey"])

    async def role(self, name: str, trust: str, *statements: dict) -> dict:
        """A new role with the inline policy `own`; -> the parameters that assume it."""
        made = await self("CreateRole", RoleName=name, AssumeRolePolicyDocument=trust)
        await self("PutRolePolicy", RoleName=name, PolicyName="own", PolicyDocument=policy(*statements))
        return {"RoleArn": made["Role"]["Arn"], "RoleSessionName": "job"}

    async def session(self, name: str = "AssumeRole", **parameters) -> Caller:
        """Temporary credentials."""
        made = (await self(name, **parameters))["Credentials"]
        return Caller(self.proxy, made["AccessKeyId"], made["SecretAccessKey"], made["SessionToken"])
