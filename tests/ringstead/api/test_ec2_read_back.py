"""What the EC2 API accepts reads back unchanged, so that Ansible and Terraform find nothing to change."""

from __future__ import annotations

import base64
from functools import partial

import pytest
import trio

from proxy.identity.users import ProjectRole
from scheduler.networks.operations.subnets import NewSubnet
from scheduler.records import store
from scheduler.records.compute.first_boot import FirstBootRecord
from scheduler.requests.networks import CreateProjectNetwork
from tests.ringstead.api.support import served_api
from tests.ringstead.api.test_ec2 import ec2_of, routed_network, session

pytestmark = pytest.mark.slow

TEAM = [{"Key": "Name", "Value": "a=b"}, {"Key": "team", "Value": "<wéb>"}]
ANYWHERE = [{"CidrIp": "0.0.0.0/0"}]
LOW_PORTS = {"IpProtocol": "tcp", "FromPort": 0, "ToPort": 20, "IpRanges": ANYWHERE}


def tagged(*kinds):
    return {"TagSpecifications": [{"ResourceType": each, "Tags": TEAM} for each in kinds]}


def where(name, value):
    return {"Filters": [{"Name": name, "Values": [value]}]}


@pytest.fixture
async def api(tmp_path):
    async with served_api(tmp_path) as served:
        await routed_network(served)
        yield served


async def test_every_kind_keeps_and_loses_its_tags(api):
    """Name too is gone once it is deleted, and another project reaches none of the resources."""
    ec2, stranger = await ec2_of(api), await ec2_of(api, "other", admin=True)
    disk = [{"DeviceName": "/dev/sdf", "Ebs": {"VolumeSize": 1}}]
    [instance] = await ec2.launch(BlockDeviceMappings=disk, **tagged("volume", "instance"))
    [shown] = await ec2.instances()
    root, volume = (each["Ebs"]["VolumeId"] for each in shown["BlockDeviceMappings"])
    group = await ec2("CreateSecurityGroup", GroupName="web", Description="Web", **tagged("security-group"))
    allowed = {"GroupId": group["GroupId"], "IpPermissions": [LOW_PORTS], **tagged("security-group-rule")}
    await api.cloud.idle()
    ids = [
        *(instance, root, volume, group["GroupId"]),
        (await ec2("AuthorizeSecurityGroupIngress", **allowed))["SecurityGroupRules"][0]["SecurityGroupRuleId"],
        (await ec2("CreateKeyPair", KeyName="me", **tagged("key-pair")))["KeyPairId"],
        (await ec2("AllocateAddress", Domain="standard", **tagged("elastic-ip")))["AllocationId"],
        (await ec2("CreateSnapshot", VolumeId=volume, **tagged("snapshot")))["SnapshotId"],
    ]
    later = [shown["NetworkInterfaces"][0]["NetworkInterfaceId"], shown["VpcId"], shown["SubnetId"]]
    await ec2("CreateTags", Resources=later, Tags=TEAM)

    async def tags_of(resource):
        found = (await ec2("DescribeTags", **where("resource-id", resource)))["Tags"]
        return [{"Key": each["Key"], "Value": each["Value"]} for each in found]

    for each in (*ids, *later):
        assert (await stranger.refusal("DeleteTags", Resources=[each])).endswith(".NotFound")
        assert await tags_of(each) == TEAM, each
    assert await ec2.refusal("DetachVolume", VolumeId=root) == "UnsupportedOperation"
    assert await ec2.refusal("DeleteTags", Resources=later[1:]) == "InvalidParameterValue"
    await ec2("DeleteTags", Resources=[*ids, later[0]])
    for each in (*ids, later[0]):
        assert await tags_of(each) == [], each
    await ec2("CreateTags", Resources=[root], Tags=TEAM)
    assert (await tags_of(root), await tags_of(instance)) == (TEAM, [])


async def test_user_data_reads_back_as_it_was_sent(api):
    """Only the guest gets the corrected form. Terraform would replace an instance whose user data differs."""
    ec2, sent = await ec2_of(api), "\n#!/bin/sh\r\nls\r\n"
    [instance] = await ec2.launch(UserData=sent)
    shown = await ec2("DescribeInstanceAttribute", InstanceId=instance, Attribute="userData")
    assert base64.b64decode(shown["UserData"]["Value"]).decode() == sent
    records = await api.cloud.controller.read(lambda c: store.all_of(c, FirstBootRecord))
    assert [each.user_data for each in records if each.sent_user_data] == [b"#!/bin/sh\nls\n"]


async def test_an_attachment_keeps_its_device_name(api):
    """No two volumes share one, and it tells which volume goes with the instance."""
    ec2 = await ec2_of(api)
    disk = [{"DeviceName": "/dev/sdg", "Ebs": {"VolumeSize": 1, "DeleteOnTermination": False}}]
    [instance] = await ec2.launch(BlockDeviceMappings=disk, UserData="#!/bin/sh\n")
    [kept] = (await ec2("DescribeVolumes", **where("attachment.device", "/dev/sdg")))["Volumes"]
    assert kept["Tags"] == []
    volume = (await ec2("CreateVolume", AvailabilityZone=kept["AvailabilityZone"], Size=1))["VolumeId"]
    await api.cloud.idle()
    attach = {"VolumeId": volume, "InstanceId": instance}
    for device in ("/dev/sdg", "/dev/../x"):
        assert await ec2.refusal("AttachVolume", Device=device, **attach) == "InvalidParameterValue"
    assert (await ec2("AttachVolume", Device="/dev/sdf", **attach))["Device"] == "/dev/sdf"
    assert await ec2.refusal("DetachVolume", Device="/dev/sdg", **attach) == "InvalidAttachment.NotFound"
    mapping = {"DeviceName": "/dev/sdf", "Ebs": {"DeleteOnTermination": True}}
    await ec2("ModifyInstanceAttribute", InstanceId=instance, BlockDeviceMappings=[mapping])

    await ec2("ModifyInstanceAttribute", InstanceId=instance, DisableApiTermination={"Value": False})
    for change in ({"DisableApiTermination": {"Value": True}}, {"SourceDestCheck": {"Value": False}}):
        assert await ec2.refusal("ModifyInstanceAttribute", InstanceId=instance, **change) == "InvalidParameterValue"
    asked, reader = (
        {"InstanceId": instance, "Attribute": "userData"},
        await ec2_of(api, name="bob", role=ProjectRole.READER),
    )
    assert base64.b64decode((await ec2("DescribeInstanceAttribute", **asked))["UserData"]["Value"]) == b"#!/bin/sh\n"
    assert await reader.refusal("DescribeInstanceAttribute", **asked) == "UnauthorizedOperation"

    await ec2("TerminateInstances", InstanceIds=[instance])
    await api.cloud.idle()
    assert [each["VolumeId"] for each in (await ec2("DescribeVolumes"))["Volumes"]] == [kept["VolumeId"]]


async def test_rules_change_in_place(api):
    """A rule keeps its ID and tags, a refused change keeps the rule, and no rule of another group is reached."""
    ec2 = await ec2_of(api)
    group = (await ec2("CreateSecurityGroup", GroupName="web", Description="Web"))["GroupId"]
    allowed = {"GroupId": group, "IpPermissions": [LOW_PORTS], **tagged("security-group-rule")}
    [rule] = (await ec2("AuthorizeSecurityGroupIngress", **allowed))["SecurityGroupRules"]
    assert (rule["FromPort"], rule["ToPort"]) == (0, 20)

    async def rules():
        return (await ec2("DescribeSecurityGroupRules", **where("group-id", group)))["SecurityGroupRules"]

    described = {**LOW_PORTS, "IpRanges": [{**ANYWHERE[0], "Description": "low"}]}
    await ec2("UpdateSecurityGroupRuleDescriptionsIngress", GroupId=group, IpPermissions=[described])
    new = {"IpProtocol": "udp", "FromPort": 53, "ToPort": 53, "CidrIpv4": "10.0.0.0/8"}

    def update(**changes):
        return [{"SecurityGroupRuleId": rule["SecurityGroupRuleId"], "SecurityGroupRule": new | changes}]

    modify = partial(ec2.refusal, "ModifySecurityGroupRules")
    assert await modify(GroupId=group, SecurityGroupRules=update(ToPort=1)) == "InvalidParameterValue"
    other = (await ec2("CreateSecurityGroup", GroupName="other", Description="Other"))["GroupId"]
    assert await modify(GroupId=other, SecurityGroupRules=update()) == "InvalidSecurityGroupRuleId.NotFound"
    assert await rules() == [{**rule, "Description": "low"}]
    await ec2("ModifySecurityGroupRules", GroupId=group, SecurityGroupRules=update())
    assert await rules() == [rule | new]

    everything = [{"IpProtocol": "-1", "IpRanges": ANYWHERE}]
    assert (await ec2("RevokeSecurityGroupEgress", GroupId=group, IpPermissions=everything))["UnknownIpPermissions"]
    foreign = [{"IpProtocol": "-1", "UserIdGroupPairs": [{"GroupId": group, "UserId": "other"}]}]
    refusal = await ec2.refusal("AuthorizeSecurityGroupIngress", GroupId=group, IpPermissions=foreign)
    assert refusal == "InvalidParameterValue"


async def test_vpcs_groups_and_interfaces(api):
    """The only network is the default VPC, a group keeps its VPC, and an interface takes groups and an address."""
    ec2, stranger = await ec2_of(api), await ec2_of(api, "other", admin=True)
    [vpc] = (await ec2("DescribeVpcs", **where("isDefault", "true")))["Vpcs"]
    [subnet] = (await ec2("DescribeSubnets", **where("default-for-az", "true")))["Subnets"]
    assert (vpc["CidrBlock"], subnet["VpcId"]) == ("10.1.0.0/24", vpc["VpcId"])
    attribute = await ec2("DescribeVpcAttribute", VpcId=vpc["VpcId"], Attribute="enableDnsHostnames")
    assert attribute["EnableDnsHostnames"] == {"Value": False}
    [instance] = await ec2.launch()
    await api.cloud.do(CreateProjectNetwork("second", "demo", NewSubnet("10.2.0.0/24")))
    assert (await ec2("DescribeVpcs", **where("isDefault", "true")))["Vpcs"] == []
    [second] = (await ec2("DescribeVpcs", **where("tag:Name", "second")))["Vpcs"]
    group = (await ec2("CreateSecurityGroup", GroupName="web", Description="Web", VpcId=vpc["VpcId"]))["GroupId"]
    for each, expected in ((vpc, {"default": None, "web": vpc["VpcId"]}), (second, {"default": None})):
        found = (await ec2("DescribeSecurityGroups", **where("vpc-id", each["VpcId"])))["SecurityGroups"]
        assert {one["GroupName"]: one.get("VpcId") for one in found} == expected

    [nic] = (await ec2("DescribeNetworkInterfaces", **where("attachment.instance-id", instance)))["NetworkInterfaces"]
    named = {"NetworkInterfaceId": nic["NetworkInterfaceId"]}
    await ec2("ModifyNetworkInterfaceAttribute", Groups=[group], **named)
    address = await ec2("AllocateAddress")
    await ec2("AssociateAddress", AllocationId=address["AllocationId"], **named)
    [shown] = await ec2.instances(**{"network-interface.group-id": group})
    assert (shown["PublicDnsName"], shown["PrivateDnsName"]) == (address["PublicIp"], nic["PrivateIpAddress"])
    assert shown["SourceDestCheck"]
    theirs = {"AllocationId": (await stranger("AllocateAddress"))["AllocationId"]}
    for action, more in (("ModifyNetworkInterfaceAttribute", {}), ("AssociateAddress", theirs)):
        assert await stranger.refusal(action, **named, **more) == "InvalidNetworkInterfaceID.NotFound"


async def test_the_endpoint_tells_who_calls(tmp_path):
    """It answers no other request that is signed for STS."""
    async with served_api(tmp_path, with_cloud=False) as api:
        made = await api.backend.identity.add_user("demo", "alice")
        keys = {"aws_access_key_id": made.access_key, "aws_secret_access_key": made.secret_key}
        sts = session().client("sts", "us-east-1", endpoint_url=f"{api.url}/ec2", **keys)
        assert (await trio.to_thread.run_sync(sts.get_caller_identity))["Account"] == "demo"
        with pytest.raises(sts.exceptions.ClientError):
            await trio.to_thread.run_sync(sts.get_session_token)
