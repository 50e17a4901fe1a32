"""IAM and STS with real clients, a real OpenID Connect server and a cluster that is killed in between."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import boto3
import jwt
import pytest
import requests
from botocore.config import Config
from minio import Minio, S3Error
from minio.credentials import AssumeRoleProvider, WebIdentityProvider

from tests.clients.conftest import program
from tests.proxy.iam.client import allow, policy, trusting
from tests.support.glewlwyd import CLIENT, glewlwyd

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]
SESSION = boto3.Session()


def client(cluster, service: str, key: dict | None = None, **config):
    """boto3 with a key as IAM and STS give it, or with that of the cluster's first user."""
    return SESSION.client(
        service,
        "us-east-1",
        endpoint_url=cluster.endpoint,
        aws_access_key_id=key["AccessKeyId"] if key else cluster.credentials["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=key["SecretAccessKey"] if key else cluster.credentials["AWS_SECRET_ACCESS_KEY"],
        aws_session_token=key.get("SessionToken") if key else None,
        config=Config(**config),
    )


def test_a_user_assumes_a_role(cluster, run, bucket_name: str) -> None:
    """A user that aws made gets a session, which signs URLs and forms of both versions and works in MinIO's SDK."""
    name, iam = bucket_name, client(cluster, "iam")
    user = json.loads(run(program("aws"), "iam", "create-user", "--user-name", name))["User"]
    key = iam.create_access_key(UserName=name)["AccessKey"]
    role = iam.create_role(RoleName=name, AssumeRolePolicyDocument=trusting(user["Arn"]))["Role"]["Arn"]
    iam.put_role_policy(RoleName=name, PolicyName="p", PolicyDocument=policy(allow("s3:*Object", f"{name}/in/*")))
    client(cluster, "s3").create_bucket(Bucket=name)
    session = client(cluster, "sts", key).assume_role(RoleArn=role, RoleSessionName="job")["Credentials"]
    for version in ("s3", "s3v4"):
        s3 = client(cluster, "s3", session, signature_version=version)
        for path, acl, status in (("in/a", "private", 204), ("out", "private", 403), ("in/a", "public-read", 403)):
            form = s3.generate_presigned_post(name, path, {"acl": acl}, [{"acl": acl}])
            assert requests.post(form["url"], form["fields"], files={"file": version}).status_code == status
        assert requests.get(s3.generate_presigned_url("get_object", {"Bucket": name, "Key": "in/a"})).text == version
    url = client(cluster, "sts", session).generate_presigned_url("get_caller_identity", HttpMethod="GET")
    assert f"assumed-role/{name}/job" in requests.get(url).text
    provider = AssumeRoleProvider(
        sts_endpoint=cluster.endpoint,
        access_key=key["AccessKeyId"],
        secret_key=key["SecretAccessKey"],
        role_arn=role,
        role_session_name="job",
    )
    minio = Minio(f"127.0.0.1:{cluster.port}", secure=False, region="us-east-1", credentials=provider)
    assert minio.stat_object(name, "in/a").size == 4
    assert f"{name} (IAM) {key['AccessKeyId']}" in " ".join(cluster.ringstead("user", "list").stdout.split())


def test_web_identity(make_cluster, tmp_path: Path) -> None:
    """With Glewlwyd's token and no key, aws writes the user's folder and no other; roles survive kill -9."""
    with glewlwyd(tmp_path) as server:
        cluster = make_cluster("--zones", "1", "--devices-per-zone", "1", "--workers", "1")
        iam, host = client(cluster, "iam"), server.issuer.removeprefix("http://")
        provider = f"arn:aws:iam::{client(cluster, 'sts').get_caller_identity()['Account']}:oidc-provider/{host}"
        trust = trusting(provider, Condition={"StringEquals": {f"{host}:aud": CLIENT}})
        role = iam.create_role(RoleName="web", AssumeRolePolicyDocument=trust)["Role"]["Arn"]
        iam.put_role_policy(
            RoleName="web", PolicyName="p", PolicyDocument=policy(allow("s3:*", f"home/${{{host}:sub}}/*"))
        )
        client(cluster, "s3").create_bucket(Bucket="home")
        with pytest.raises(iam.exceptions.InvalidInputException, match="oidc_issuers"):
            iam.create_open_id_connect_provider(Url=server.issuer, ClientIDList=[CLIENT])
        cluster.kill_all()
        for settings in cluster.data.rglob("proxy*.toml"):
            settings.write_text(f'{settings.read_text()}\noidc_issuers = ["{server.issuer}"]\n')
        cluster.start()
        iam.create_open_id_connect_provider(Url=server.issuer, ClientIDList=[CLIENT])

        token = server.id_token()
        subject = jwt.decode(token, options={"verify_signature": False})["sub"]
        (tmp_path / "token").write_text(token + "\n")
        environment = {
            "HOME": str(tmp_path),
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_ENDPOINT_URL": cluster.endpoint,
            "AWS_ROLE_ARN": role,
            "AWS_WEB_IDENTITY_TOKEN_FILE": str(tmp_path / "token"),
        }
        subprocess.run(
            [program("aws"), "s3", "cp", "-", f"s3://home/{subject}/a"], input=b"mine", env=environment, check=True
        )
        web = WebIdentityProvider(
            jwt_provider_func=lambda: {"id_token": token},
            sts_endpoint=cluster.endpoint,
            role_arn=role,
            role_session_name="app",
        )
        minio = Minio(f"127.0.0.1:{cluster.port}", secure=False, region="us-east-1", credentials=web)
        assert minio.get_object("home", f"{subject}/a").read() == b"mine"
        with pytest.raises(S3Error, match="AccessDenied"):
            minio.get_object("home", "another/a")
