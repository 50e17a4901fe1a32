"""Each action of the EC2 API, with each of its parameters at the limit.

An action declares its parameters. The fields inside them are found as `variants.py` describes it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any
from urllib.parse import urlencode

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from ringstead.api.ec2.api import ACTIONS
from ringstead.api.ec2.protocol import PARAMETERS_MAX
from ringstead.api.ec2.resources import FILTER_VALUES_MAX
from tests.request_limits import largest
from tests.request_limits.variants import (
    ROOM_BYTES,
    Read,
    first_size,
    large_values,
    noted_reads,
    nothing_stored,
    value_at,
    with_value,
)
from tests.ringstead.api.support import served_api
from tests.ringstead.api.test_ec2 import Ec2, routed_network
from tests.support.sizes import FULL_SIZE


def flattened(value: Any, name: str = "") -> Iterator[tuple[str, Any]]:
    """The numbered parameters of a value."""
    if not isinstance(value, dict | list):
        yield name, value
        return
    for key, each in value.items() if isinstance(value, dict) else enumerate(value, 1):
        yield from flattened(each, f"{name}.{key}".lstrip("."))


async def valid_values(ec2: Ec2) -> dict[str, Any]:
    """Create one of everything. Returns a value for each parameter that an action may require."""
    [instance] = await ec2.launch()
    [shown] = await ec2.instances()
    zone = shown["Placement"]["AvailabilityZone"]
    volume = await ec2("CreateVolume", AvailabilityZone=zone, Size=1)
    group = await ec2("CreateSecurityGroup", GroupName="web", Description="web")
    address = await ec2("AllocateAddress")
    rule = {"IpProtocol": "tcp", "FromPort": 1, "ToPort": 1, "IpRanges": [{"CidrIp": "10.0.0.0/8"}]}
    return {
        **{key: shown[key] for key in ("InstanceId", "ImageId", "InstanceType", "SubnetId")},
        "VolumeId": volume["VolumeId"],
        "GroupId": group["GroupId"],
        "AllocationId": address["AllocationId"],
        "NetworkInterfaceId": shown["NetworkInterfaces"][0]["NetworkInterfaceId"],
        "AvailabilityZone": zone,
        "MinCount": 1,
        "MaxCount": 1,
        "Size": 1,
        "ResourceId": [instance],
        "IpPermissions": [rule],
        "Tag": [{"Key": "a"}],
        "Filter": [{"Name": "tag:a", "Value": ["*"]}],
        "KeyName": "new",
        "GroupName": "new",
        "GroupDescription": "new",
        "Name": "new",
        "Device": "/dev/sdf",
    }


@pytest.mark.slow
async def test_no_parameter_of_any_action_holds_the_loop(tmp_path, stopwatch):
    """A list is cut to the most parameters that a request may have."""
    async with served_api(tmp_path) as api:
        await routed_network(api)
        user, client = await api.backend.identity.add_user("demo", "alice"), await api.client()
        signer = SigV4Auth(Credentials(user.access_key, user.secret_key), "ec2", "us-east-1")
        known, tried = await valid_values(Ec2(api.url, user.access_key, user.secret_key)), set()

        async def send(case: str, form: bytes | dict[str, Any]) -> str:
            content = form if isinstance(form, bytes) else urlencode([*flattened(form)][: PARAMETERS_MAX - 1]).encode()
            signer.add_auth(signed := AWSRequest("POST", f"{api.url}/ec2", data=content))
            with stopwatch.case(case) as cost:
                answer = await client.post("/ec2", content=content, headers=dict(signed.headers))
                cost.outcome = f"{answer.status_code} {answer.content[:1000].partition(b'<Message>')[2]}"
            assert answer.status_code not in (401, 500), cost
            return cost.outcome

        async def try_field(body: dict[str, Any], read: Read) -> None:
            size = first_size(read)
            while size:
                for value in large_values(read, value_at(body, read.path), size):
                    refusal = await send(f"{body['Action']} {read} of {size:,}", with_value(body, read.path, value))
                size = largest.stated_limit(refusal, size) if size > 255 else None

        with nothing_stored():
            await send("escapes", b"Action=" + b"%41" * (ROOM_BYTES // 3))
            await send("percent signs", b"Action=" + b"%" * ROOM_BYTES)
            await send("dots", b"&".join(b"%d" % number + b".1" * 250 + b"=" for number in range(PARAMETERS_MAX - 1)))
            globs = [f"{number}{'*a?' * 83}" for number in range(FILTER_VALUES_MAX)]
            await send("patterns", {"Action": "DescribeInstances", "Filter": [{"Name": "tag:a", "Value": globs}]})
            for name, action in ACTIONS.items():
                body = {"Action": name} | {each: known[each] for each in action.parameters if each in known}
                with noted_reads() as reads:
                    await send(name, body)
                declared = [Read((each,), "texts") for each in action.parameters]
                for read in (*reads, *declared):
                    if read.path != ("Action",) and (key := (name * FULL_SIZE, read)) not in tried:
                        tried.add(key)
                        await try_field(body, read)
    stopwatch.check()
