"""The EC2 API through boto3. Every answer is also checked against botocore's model, which clients parse by."""

from __future__ import annotations

from functools import cache, partial
from xml.etree import ElementTree

import boto3
import botocore.config
import botocore.exceptions
import pytest
import trio

from proxy.identity.users import ProjectRole
from ringstead.api.core.routes import Rule
from ringstead.api.ec2.api import ACTIONS
from scheduler.lifecycle.self_service import SelfService
from scheduler.networks.operations.subnets import NewSubnet
from scheduler.requests.images import CreateFlavor
from scheduler.requests.networks import CreateProjectNetwork
from scheduler.requests.routers import CreateRouter
from tests.ringstead.api.support import served_api

pytestmark = pytest.mark.slow

session = cache(boto3.Session)


def check_shape(element, shape):
    """Each element is one that the model knows there."""
    for child in element:
        name = child.tag.partition("}")[2]
        inner = {"item": shape.member} if shape.type_name == "list" else shape.members
        members = {each.serialization.get("name", key): each for key, each in inner.items()}
        assert name in {*members, "requestId"}, f"{shape.name} has no {name}"
        if name in members:
            check_shape(child, members[name])


def check_answer(http_response, model, **_):
    """A hook of botocore."""
    if http_response.status_code == 200 and model.output_shape:
        check_shape(ElementTree.fromstring(http_response.content), model.output_shape)


class Ec2:
    """boto3's client in a thread."""

    def __init__(self, url, access_key, secret_key):
        config = botocore.config.Config(retries={"max_attempts": 0}, parameter_validation=False, read_timeout=300)
        keys = {"aws_access_key_id": access_key, "aws_secret_access_key": secret_key}
        self.client = session().client("ec2", "us-east-1", endpoint_url=f"{url}/ec2", config=config, **keys)
        self.client.meta.events.register("after-call", check_answer)

    async def __call__(self, action, **given):
        return await trio.to_thread.run_sync(partial(getattr(self.client, botocore.xform_name(action)), **given))

    async def refusal(self, action, **given):
        """The error's code."""
        with pytest.raises(botocore.exceptions.ClientError) as caught:
            await self(action, **given)
        return caught.value.response["Error"]["Code"]

    async def wait(self, name, **given):
        """With AWS's own waiter."""
        pace = {"Delay": 0.2, "MaxAttempts": 1500}
        await trio.to_thread.run_sync(partial(self.client.get_waiter(name).wait, WaiterConfig=pace, **given))

    async def launch(self, **given):
        """The IDs of running instances."""
        [image] = (await self("DescribeImages", Filters=[{"Name": "name", "Values": ["deb*"]}]))["Images"]
        usual = {"ImageId": image["ImageId"], "InstanceType": "small", "MinCount": 1, "MaxCount": 1}
        ids = [each["InstanceId"] for each in (await self("RunInstances", **usual | given))["Instances"]]
        await self.wait("instance_running", InstanceIds=ids)
        return ids

    async def instances(self, **filters):
        """Those that pass."""
        found = await self("DescribeInstances", Filters=[{"Name": k, "Values": [v]} for k, v in filters.items()])
        return [each["Instances"][0] for each in found["Reservations"]]


async def ec2_of(api, project="demo", name="alice", **more):
    """For a new user, with their S3 keys."""
    made = await api.backend.identity.add_user(project, name, **more)
    return Ec2(api.url, made.access_key, made.secret_key)


async def routed_network(api):
    """Give `demo` the network `lan`, with a router to 192.0.2.0/24."""
    cloud = api.cloud
    cloud.controller.self_service = SelfService(range(100, 103))
    await cloud.do(CreateProjectNetwork("lan", "demo", NewSubnet("10.1.0.0/24")))
    await cloud.do(CreateProjectNetwork("wan", "ops", NewSubnet("192.0.2.0/24"), protected=False, external=True))
    await cloud.do(CreateRouter("gate", "demo", "wan", "small", "debian", ("lan",)))


@pytest.fixture
async def api(tmp_path):
    async with served_api(tmp_path) as served:
        yield served


async def test_instances_from_launch_to_termination(api):
    """A repeated launch makes no more; tags are text; AWS's waiters see each state."""
    ec2 = await ec2_of(api)
    assert "PRIVATE KEY" in (await ec2("CreateKeyPair", KeyName="me"))["KeyMaterial"]
    assert "RSA PRIVATE KEY" in (await ec2("CreateKeyPair", KeyName="old", KeyType="rsa"))["KeyMaterial"]
    public = (await ec2("DescribeKeyPairs", KeyNames=["me"]))["KeyPairs"][0]["PublicKey"]
    assert await ec2.refusal("ImportKeyPair", KeyName="me", PublicKeyMaterial=public) == "InvalidKeyPair.Duplicate"
    await ec2("ImportKeyPair", KeyName="noted", PublicKeyMaterial=f"# mine\n{public}\n")
    [noted] = (await ec2("DescribeKeyPairs", KeyNames=["noted"]))["KeyPairs"]
    assert (noted["PublicKey"], noted["KeyType"]) == (f"# mine\n{public}\n", "ed25519")
    tags = [{"ResourceType": "instance", "Tags": [{"Key": "Name", "Value": "<wéb> [1]"}]}]
    wanted = {"MaxCount": 2, "KeyName": "me", "UserData": "#!/bin/sh\n", "ClientToken": "t", "TagSpecifications": tags}
    ids = await ec2.launch(**wanted)
    assert await ec2.launch(**wanted) == ids
    assert [each["KeyName"] for each in await ec2.instances(**{"tag:Name": "<w?b> [1]"})] == ["me", "me"]
    first = await ec2("DescribeInstances", MaxResults=1)
    second = await ec2("DescribeInstances", MaxResults=1, NextToken=first["NextToken"])
    assert [each["Reservations"][0]["Instances"][0]["InstanceId"] for each in (first, second)] == sorted(ids)
    assert "NextToken" not in second

    await api.cloud.ask(CreateFlavor("large", 512, 2, 8 << 20))
    [large] = (await ec2("DescribeInstanceTypes", InstanceTypes=["large"]))["InstanceTypes"]
    assert large["ProcessorInfo"] == {"SupportedArchitectures": ["x86_64"]}
    larger = {"InstanceId": ids[0], "InstanceType": {"Value": "large"}}
    assert await ec2.refusal("ModifyInstanceAttribute", **larger) == "IncorrectInstanceState"
    await ec2("StopInstances", InstanceIds=ids[:1])
    await ec2.wait("instance_stopped", InstanceIds=ids[:1])
    await ec2("ModifyInstanceAttribute", InstanceId=ids[0], Attribute="instanceType", Value="large")
    attribute = await ec2("DescribeInstanceAttribute", InstanceId=ids[0], Attribute="instanceType")
    assert attribute["InstanceType"] == larger["InstanceType"]
    await ec2.wait("instance_status_ok", InstanceIds=ids[1:])
    assert [each["InstanceId"] for each in (await ec2("DescribeInstanceStatus"))["InstanceStatuses"]] == ids[1:]
    image = (await ec2("CreateImage", InstanceId=ids[0], Name="golden"))["ImageId"]
    await ec2.wait("image_available", ImageIds=[image])
    await ec2("CreateTags", Resources=[image, *ids], Tags=[{"Key": "team", "Value": "a"}])
    await ec2("DeleteTags", Resources=[ids[0]], Tags=[{"Key": "team", "Value": "b"}])
    await ec2("DeleteTags", Resources=[ids[1]], Tags=[{"Key": "team"}])
    tagged = await ec2("DescribeTags", Filters=[{"Name": "key", "Values": ["team"]}])
    assert [each["ResourceId"] for each in tagged["Tags"]] == [image, ids[0]]
    await api.cloud.idle()
    await ec2("StartInstances", InstanceIds=ids)
    await ec2.wait("instance_running", InstanceIds=ids)
    assert [each["InstanceId"] for each in await ec2.instances(**{"instance-type": "large"})] == ids[:1]
    await ec2("RebootInstances", InstanceIds=ids[1:])
    for _ in range(2):
        await ec2("TerminateInstances", InstanceIds=ids)
        await ec2.wait("instance_terminated", InstanceIds=ids)
    await ec2("DeregisterImage", ImageId=image)
    assert (await ec2("DescribeImages", Owners=["self"]))["Images"] == []
    await ec2("DeleteKeyPair", KeyName="me")
    assert await ec2.refusal("DescribeKeyPairs", KeyNames=["me"]) == "InvalidKeyPair.NotFound"
    assert await api.cloud.differences() == []


async def test_volumes_and_snapshots(api):
    """A volume is attached, grown and copied through a snapshot, and never takes a snapshot with it."""
    ec2 = await ec2_of(api)
    [instance] = await ec2.launch(Placement={"AvailabilityZone": "z1"})
    assert await ec2.refusal("CreateVolume", Size=1, VolumeType="gp3") == "InvalidParameterValue"
    volume = (await ec2("CreateVolume", AvailabilityZone="z1", Size=1))["VolumeId"]
    await ec2.wait("volume_available", VolumeIds=[volume])
    await ec2("AttachVolume", VolumeId=volume, InstanceId=instance, Device="/dev/sdf")
    await ec2.wait("volume_in_use", VolumeIds=[volume])
    assert len(await ec2.instances(**{"block-device-mapping.volume-id": volume})) == 1
    assert await ec2.refusal("DeleteVolume", VolumeId=volume) == "VolumeInUse"
    await ec2("DetachVolume", VolumeId=volume, InstanceId=instance)
    await ec2.wait("volume_available", VolumeIds=[volume])
    await ec2("ModifyVolume", VolumeId=volume, Size=2)
    snapshot = (await ec2("CreateSnapshot", VolumeId=volume, Description="before"))["SnapshotId"]
    await ec2.wait("snapshot_completed", SnapshotIds=[snapshot], OwnerIds=["self"])
    copy = await ec2("CreateVolume", AvailabilityZone="z1", SnapshotId=snapshot)
    assert (copy["Size"], copy["SnapshotId"]) == (2, snapshot)
    await api.cloud.idle()
    assert await ec2.refusal("DeleteVolume", VolumeId=volume) == "DependencyViolation"
    await ec2("DeleteSnapshot", SnapshotId=snapshot)
    await ec2("DeleteVolume", VolumeId=volume)
    await ec2.wait("volume_deleted", VolumeIds=[volume])


async def test_security_groups_and_addresses(api):
    """Rules come back as they were given, and an address follows its instance."""
    ec2 = await ec2_of(api)
    await routed_network(api)
    group = (await ec2("CreateSecurityGroup", GroupName="web", Description="Web"))["GroupId"]
    ssh = {"IpProtocol": "tcp", "FromPort": 22, "ToPort": 22, "IpRanges": [{"CidrIp": "10.0.0.0/8"}]}
    peers = {"IpProtocol": "-1", "UserIdGroupPairs": [{"GroupId": group}]}
    allow = partial(ec2.refusal, "AuthorizeSecurityGroupIngress", GroupName="web")
    assert await allow(IpPermissions=[peers, {**ssh, "Ipv6Ranges": [{"CidrIpv6": "::/0"}]}]) == "InvalidParameterValue"
    await ec2("AuthorizeSecurityGroupIngress", GroupId=group, IpPermissions=[ssh, peers])
    assert await allow(IpPermissions=[ssh]) == "InvalidPermission.Duplicate"
    await ec2("RevokeSecurityGroupIngress", GroupId=group, IpPermissions=[peers])
    await ec2("CreateTags", Resources=[group], Tags=[{"Key": "a", "Value": "b=c"}])
    [shown] = (await ec2("DescribeSecurityGroups", Filters=[{"Name": "tag:a", "Values": ["b=c"]}]))["SecurityGroups"]
    assert shown["IpPermissions"] == [{**ssh, "UserIdGroupPairs": []}]

    [subnet] = (await ec2("DescribeSubnets", Filters=[{"Name": "cidr", "Values": ["10.1.*"]}]))["Subnets"]
    nic = {"DeviceIndex": 0, "SubnetId": subnet["SubnetId"], "PrivateIpAddress": "10.1.0.9", "Groups": [group]}
    [instance] = await ec2.launch(NetworkInterfaces=[nic])
    address = await ec2("AllocateAddress", Domain="vpc")
    joined = await ec2("AssociateAddress", AllocationId=address["AllocationId"], InstanceId=instance)
    [shown] = await ec2.instances(**{"instance.group-id": group, "vpc-id": subnet["VpcId"]})
    assert (shown["PrivateIpAddress"], shown["PublicIpAddress"]) == ("10.1.0.9", address["PublicIp"])
    assert await ec2.refusal("DeleteSecurityGroup", GroupId=group) == "DependencyViolation"
    stranger = await ec2_of(api, "other", admin=True)
    for action in (name for name in ACTIONS if name.startswith("Describe") and not name.endswith("Attribute")):
        await ec2(action)
        text = str(await stranger(action))
        assert not any(each in text for each in (instance, group, subnet["VpcId"], address["AllocationId"])), action
    assert await stranger.refusal("TerminateInstances", InstanceIds=[instance]) == "InvalidInstanceID.NotFound"
    await ec2("DisassociateAddress", AssociationId=joined["AssociationId"])
    await ec2("ReleaseAddress", PublicIp=address["PublicIp"])
    assert (await ec2("DescribeAddresses"))["Addresses"] == []


async def test_every_action_checks_signature_role_and_parameters(tmp_path):
    """Its parameters are the model's, readers may only describe, and nothing unknown is ignored."""
    async with served_api(tmp_path, with_cloud=False) as api:
        made = await api.backend.identity.add_user("demo", "bob")
        forged, member = Ec2(api.url, made.access_key, "wrong secret"), Ec2(api.url, made.access_key, made.secret_key)
        reader = await ec2_of(api, role=ProjectRole.READER)
        for name, action in ACTIONS.items():
            members = member.client.meta.service_model.operation_model(name).input_shape.members
            known = {shape.serialization.get("name", key).lower() for key, shape in members.items()}
            if name.endswith("Egress"):
                known.add("groupname")  # AWS takes it for ingress only
            assert {each.lower() for each in (*action.parameters, *action.harmless)} <= known, name
            reads = name.startswith("Describe")
            assert action.rule is (Rule.READER if reads else Rule.MEMBER)
            assert await forged.refusal(name) == "AuthFailure"
            assert await member.refusal(name, DryRun=True) == "DryRunOperation"
            assert await reader.refusal(name, DryRun=True) == ("DryRunOperation" if reads else "UnauthorizedOperation")
        assert await member.refusal("CreateVolume", Size=1, Encrypted=True) == "InvalidParameterValue"
        assert await member.refusal("DescribeRegions", Filters=[{"Name": "colour"}]) == "InvalidParameterValue"
        assert await member.refusal("CreateVpc") == "InvalidAction"
        assert (await (await api.client()).get("/ec2?Action=DescribeInstances")).status_code == 401
