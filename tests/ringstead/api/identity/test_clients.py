"""Identity with the real `openstack`, `swift` and boto3, and the `ringstead` commands, on one running cluster."""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
from collections.abc import Iterator

import boto3
import pytest
from botocore.exceptions import ClientError

from ringstead.cli import cli
from tests.ringstead.api.identity.openstack import Openstack, openstack
from tests.support.cluster import TestCluster
from tests.support.command_line import Answer, call

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def cloud(tmp_path_factory) -> Iterator[TestCluster]:
    """With a controller and the HTTP service."""
    options = ("--zones", "1", "--devices-per-zone", "1", "--workers", "1")
    cluster = TestCluster(tmp_path_factory.mktemp("identity") / "data", *options, xen=True, api=True)
    try:
        yield cluster.start()
    finally:
        cluster.stop()


@pytest.fixture(scope="module")
def admin(cloud: TestCluster) -> Iterator[Openstack]:
    """With nothing but credentials.env."""
    with openstack(cloud.data.parent, cloud.credentials) as client:
        yield client


def ringstead(cloud: TestCluster, command: str, code: int = 0, **options) -> Answer:
    """A command that must end with this exit code."""
    answer = call(cli, [*shlex.split(command), "--data", str(cloud.data)], **options)
    assert answer.code == code, answer
    return answer


def sourced(cloud: TestCluster, options: str, typed: str = "") -> dict[str, str]:
    """The variables of a shell that had credentials.env, after it has read an openrc."""
    script = ringstead(cloud, f"user openrc {options}").out + "env"
    before = cloud.credentials | {"PATH": os.environ["PATH"]}
    shown = subprocess.check_output(["sh", "-c", script], input=f"{typed}\n", env=before, text=True)
    return dict(line.split("=", 1) for line in shown.splitlines())


def test_credentials_env_serves_both_clients(cloud: TestCluster, admin: Openstack) -> None:
    """`openstack` finds the object store in the catalog, and `swift` sees the same account."""
    admin("container create first")
    listed = subprocess.check_output([sys.executable, "-m", "swiftclient.shell", "list"], env=cloud.credentials)
    assert listed.split() == [b"first"]
    assert admin.column("catalog list", "Type") == admin.column("service list", "Type")
    assert admin.column("endpoint list --service image --interface public", "URL") == [f"{cloud.api_url}/image"]
    assert admin.column("region list", "Region") == ["one"]
    assert admin.column("role list") == ["ResellerAdmin", "admin", "guest", "member", "reader", "service"]
    assert "built in" in admin.fails("role delete reader")


def test_a_team_from_start_to_end(cloud: TestCluster, admin: Openstack) -> None:
    """A domain, project, group and user are created, used through the object store, changed and deleted."""
    admin("domain create acme")
    assert admin.json("project create --domain acme --tag blue web")["id"] == "web"
    admin("project set --description Shop --tag red web")
    assert admin.column("project list --tags blue,red --long", "Description") == ["Shop"]
    admin("user create --domain acme --password 'p w' --email bob@example.org bob")
    admin("group create --domain acme staff")
    admin("group add user staff bob")
    assert "bob in group staff" in admin("group contains user staff bob")
    admin("role add --project web --group staff member")
    admin("role add --project web --user bob reader")
    assert admin.column("role assignment list --names --project web", "Group") == ["", "staff@acme"]
    assert admin.column("user list --group staff") == admin.column("user list --project web") == ["bob"]

    bob = admin.using(sourced(cloud, "bob", "p w"))
    assert bob.column("project list") == ["web"]
    bob("container create site")
    assert "403" in bob.fails("user list")
    assert "still has buckets" in admin.fails("project delete web")
    bob("container delete site")
    bob("user password set --original-password 'p w' --password new")
    bob = bob.using(bob.variables | {"OS_PASSWORD": "new"})
    admin("group remove user staff bob")
    assert "403" in bob.fails("container create site")
    admin("role remove --project web --user bob reader")
    assert "lacks the role" in bob.fails("token issue")
    admin("user set --disable bob")
    assert admin.json("user show bob")["enabled"] is False
    for command in ("user delete bob", "group delete staff", "project delete web", "domain set --disable acme"):
        admin(command)
    admin("domain delete acme")
    assert admin.column("domain list") == ["Default"]


def test_credentials_for_programs(cloud: TestCluster, admin: Openstack) -> None:
    """EC2 credentials are S3 keys with the user's role; application credentials and tokens log in until they are ended."""
    ringstead(cloud, "user add lab:rita --role reader --password pw")
    rita = admin.using(sourced(cloud, "rita", "pw"))
    key = rita.json("ec2 credentials create")
    assert key["access"] in ringstead(cloud, "user key list lab:rita").out
    assert key["secret"] in rita.column("ec2 credentials list", "Secret")
    s3 = boto3.Session(key["access"], key["secret"], region_name="us-east-1").client("s3", endpoint_url=cloud.endpoint)
    assert s3.list_buckets()["Buckets"] == []
    with pytest.raises(ClientError, match="AccessDenied"):
        s3.create_bucket(Bucket="mine")
    rita(f"ec2 credentials delete {key['access']}")

    rita("application credential create --role reader --expiration 2099-01-01T00:00:00 old")
    (cloud.data.parent / "clouds.yaml").write_text(
        ringstead(cloud, "user openrc rita --credential ci --clouds-yaml").out
    )
    program = admin.using({"OS_CLOUD": "ringstead"})
    assert program.column("application credential list") == ["ci", "old"]
    rita("application credential delete ci")
    assert "401" in program.fails("token issue")

    token = rita.json("token issue")["id"]
    address = {"OS_AUTH_URL": f"{cloud.api_url}/identity", "OS_PROJECT_ID": "lab"}
    bearer = admin.using(address | {"OS_AUTH_TYPE": "token", "OS_TOKEN": token})
    assert bearer.json("container list") == []
    rita(f"token revoke {token}")
    assert "not valid" in bearer.fails("container list")


def test_commands_for_projects_and_roles(cloud: TestCluster, admin: Openstack) -> None:
    """What `ringstead` changes holds for `openstack`, and a project with resources in the cloud stays."""
    ringstead(cloud, "project add ops --description Operations")
    ringstead(cloud, "user add olga")
    ringstead(cloud, "user set olga --new-password", input="pw\npw\n")
    assert "has no role" in ringstead(cloud, "user key add olga --for-project ops", 1).error
    assert "no project 'opps'" in ringstead(cloud, "role add member --project opps --user olga", 1).error
    ringstead(cloud, "role add Member --project ops --user olga")
    assert json.loads(ringstead(cloud, "role list --project ops --json").out)[0]["user"] == "olga:olga"
    olga = admin.using(sourced(cloud, "olga --project ops", "pw"))
    assert olga.json("token issue")["project_id"] == "ops"
    ringstead(cloud, "project set ops --disable")
    assert "disabled" in olga.fails("token issue")
    ringstead(cloud, "security-group create web --project ops")
    assert "security groups (1)" in ringstead(cloud, "project remove ops", 1).error
    ringstead(cloud, "security-group delete web --project ops")
    ringstead(cloud, "project remove ops")
    assert json.loads(ringstead(cloud, "user show olga --json").out)["roles"] == ["olga:member"]
    ringstead(cloud, "role remove member --project olga --user olga")
    ringstead(cloud, "user remove olga")
    assert "olga" in ringstead(cloud, "project list").out


def test_renaming_custom_roles_trusts_and_the_catalog(cloud: TestCluster, admin: Openstack) -> None:
    """The manual's commands work, and `ringstead` shows what they changed."""
    admin("project create crm")
    for name in ("dora", "robot"):
        admin(f"user create --password pw {name}")
    admin("role create billing")
    admin("implied role create billing --implied-role reader")
    admin("role add --project crm --user dora billing")
    admin("role add --system all --user robot reader")
    admin("project set crm --name sales")
    admin("user set dora --name doris")
    admin("service create --name designate dns")
    admin("region create north")
    admin("endpoint create --region north dns public 'https://dns.example.com/$(project_id)s'")
    variables = sourced(cloud, "doris", "pw")
    assert (variables["OS_USERNAME"], variables["OS_PROJECT_NAME"]) == ("doris", "sales")
    trust = admin.using(variables).json("trust create --project crm --role billing @default:dora @default:robot")
    robot = {name: value for name, value in variables.items() if "PROJECT" not in name} | {"OS_USERNAME": "robot"}
    trustee = admin.using(robot | {"OS_TRUST_ID": trust["id"]})
    assert trustee.json("token issue")["project_id"] == "crm"
    assert "https://dns.example.com/crm" in trustee("catalog show dns")
    assert "doris" in admin.using(robot | {"OS_SYSTEM_SCOPE": "all"}).column("user list")
    assert trustee.column("server list") == []
    assert "403" in trustee.fails("volume create --size 1 data")
    system = {name: value for name, value in cloud.credentials.items() if "PROJECT" not in name}
    assert admin.using(system | {"OS_SYSTEM_SCOPE": "all"}).json("hypervisor list")
    for command, shown in (
        ("project list", "crm (renamed to sales)"),
        ("user list", "@default:dora  (renamed to doris)"),
        ("role list --project crm", "billing"),
        ("role list --user robot", "/system"),
    ):
        assert shown in ringstead(cloud, command).out
