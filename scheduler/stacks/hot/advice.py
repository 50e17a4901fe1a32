"""What to write in place of the types, properties and attributes that Heat has and Ringstead lacks.

Their names are spelt correctly, so a similar name is wrong advice. The lists are those of Heat 27.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from scheduler.stacks.hot.errors import character_advice, nearest
from scheduler.stacks.hot.schema import Schema

_USER_DATA: Final = "give the server an OS::Heat::SoftwareConfig or CloudConfig as its user_data"
_WAIT: Final = "use OS::Heat::WaitCondition and OS::Heat::WaitConditionHandle"
_OUTSIDE: Final = "a stack can't make it; use `openstack {}`, and pass the name as a parameter"
_TYPES: Final = {
    "OS::Heat::(Software|Structured)Deployment(s|Group)?": f"{_USER_DATA}, and wait with OS::Heat::WaitCondition",
    "OS::Heat::(SoftwareComponent|StructuredConfig)": f"there are no software deployments; {_USER_DATA}",
    "OS::Heat::(SwiftSignal(Handle)?|UpdateWaitConditionHandle)": _WAIT,
    "OS::Heat::(InstanceGroup|HARestarter)": "use OS::Heat::AutoScalingGroup, which also replaces failed members",
    "OS::Heat::ResourceChain": "list the resources, each with depends_on",
    "OS::Heat::Delay": "use OS::Heat::TestResource with wait_secs",
    "OS::Heat::(AccessPolicy|DeployedServer)": "there are no software deployments; remove it",
    "OS::Mistral::.*": "there is no workflow service; for scheduled backups, use Ringstead::BackupSchedule",
    "OS::Senlin::.*": "use OS::Heat::AutoScalingGroup and OS::Heat::ScalingPolicy",
    "OS::(Aodh|Ceilometer)::(Combination|Composite|Prometheus|GnocchiAggregationByMetrics)Alarm|OS::Monasca::.*": (
        "use OS::Aodh::GnocchiAggregationByResourcesAlarm, one for each metric"
    ),
    "OS::Neutron::(LoadBalancer|Pool|PoolMember|HealthMonitor)": (
        "use OS::Octavia::LoadBalancer, Listener, Pool, PoolMember and HealthMonitor, which have other properties"
    ),
    "OS::(Octavia|Neutron::LBaaS)::L7(Policy|Rule)": "",
    "OS::Neutron::ExtraRoute": "use OS::Neutron::ExtraRouteSet, which takes a list of routes",
    "OS::Neutron::Firewall(Policy|Rule)?": "use OS::Neutron::SecurityGroup",
    "OS::Neutron::SubnetPool": _OUTSIDE.format("subnet pool create"),
    "OS::Neutron::QoS.*": _OUTSIDE.format("network qos policy create"),
    "OS::Neutron::(AddressScope|FloatingIPPortForward|RBACPolicy|Segment|Trunk|NetworkGateway|L2Gateway.*|Metering.*)": "",
    "OS::Neutron::(FlowClassifier|PortChain|PortPair(Group)?|TaaS::.*|VPNService|IKEPolicy|IPsec.*)": "",
    "OS::Glance::Image": "use OS::Glance::WebImage",
    "OS::Barbican::(RSAContainer|Order)": (
        "use OS::Barbican::GenericContainer for a set of secrets, and OS::Heat::RandomString to make one"
    ),
    "OS::Nova::Flavor": _OUTSIDE.format("flavor create"),
    "OS::Cinder::EncryptedVolumeType": "volume types have no encryption; remove it",
    "OS::Cinder::(VolumeType|QoSSpecs|QoSAssociation)": _OUTSIDE.format("volume type create"),
    r"OS::\w+::Quota": "a stack can't set quotas; use `openstack quota set`",
    "OS::Octavia::(AvailabilityZone|Flavor)(Profile)?": "all load balancers are alike; remove it",
    "OS::Keystone::.*": "a stack can't change users or projects; use `openstack user` and `openstack project`",
    "OS::Trove::Cluster": "use OS::Trove::Instance",
    "OS::(Blazar|Designate|Ironic|Magnum|Manila|Sahara|Vitrage|Zaqar|Zun)::.*": "",
    "AWS::EC2::Instance": "use OS::Nova::Server",
    "AWS::EC2::SecurityGroup": "use OS::Neutron::SecurityGroup",
    "AWS::EC2::EIP": "use OS::Neutron::FloatingIP",
    "AWS::EC2::EIPAssociation": "use OS::Neutron::FloatingIPAssociation",
    "AWS::EC2::NetworkInterface": "use OS::Neutron::Port",
    "AWS::EC2::VPC": "use OS::Neutron::Net",
    "AWS::EC2::Subnet": "use OS::Neutron::Subnet",
    "AWS::EC2::(InternetGateway|VPCGatewayAttachment|RouteTable|SubnetRouteTableAssociation)": (
        "use OS::Neutron::Router and OS::Neutron::RouterInterface"
    ),
    "AWS::EC2::Volume": "use OS::Cinder::Volume",
    "AWS::EC2::VolumeAttachment": "use OS::Cinder::VolumeAttachment",
    "AWS::S3::Bucket": "use Ringstead::Bucket",
    "AWS::IAM::(User|AccessKey)": "for access to buckets, use Ringstead::BucketKey",
    "AWS::RDS::DBInstance": "use OS::Trove::Instance",
    "AWS::CloudWatch::Alarm": "use OS::Aodh::GnocchiAggregationByResourcesAlarm",
    "AWS::ElasticLoadBalancing::LoadBalancer": "use OS::Octavia::LoadBalancer, Listener and Pool",
    "AWS::AutoScaling::(AutoScalingGroup|LaunchConfiguration)": "use OS::Heat::AutoScalingGroup",
    "AWS::AutoScaling::ScalingPolicy": "use OS::Heat::ScalingPolicy",
    "AWS::CloudFormation::WaitCondition(Handle)?": _WAIT,
    "AWS::CloudFormation::Stack": "write the file of a HOT template as the type",
    "OS::Quantum::.*": "write Neutron in place of Quantum",
}
"""By a pattern of names. Empty if there is no replacement."""
_NO_REPLACEMENT: Final = "Ringstead has nothing like it; remove it, or map it to OS::Heat::None in an environment"

_REMOVE: Final = "remove it"
_QUEUES: Final = dict.fromkeys(
    ("alarm_queues", "ok_queues", "insufficient_data_queues"), "there are no queues; give a URL in alarm_actions"
)
_PROPERTIES: Final = {
    "OS::Aodh::GnocchiResourcesAlarm": _QUEUES,
    "OS::Aodh::GnocchiAggregationByResourcesAlarm": _QUEUES,
    "OS::Aodh::Alarm": _QUEUES,
    "OS::Aodh::EventAlarm": _QUEUES,
    "OS::Aodh::LBMemberHealthAlarm": _QUEUES,
    "OS::Glance::WebImage": dict.fromkeys(("id", "owner", "members", "active", "kernel_id", "ramdisk_id"), _REMOVE),
    "OS::Heat::TestResource": dict.fromkeys(("constraint_prop_secs", "attr_wait_secs"), _REMOVE),
    "OS::Nova::KeyPair": {"user": "a key pair belongs to the project; remove it"},
    "OS::Nova::Server": {
        "block_device_mapping_v2.swap_size": "add a volume with volume_size, or `swap` to a cloud-config",
        "block_device_mapping_v2.ephemeral_size": "add a volume with volume_size and delete_on_termination",
        "block_device_mapping_v2.ephemeral_format": "format a volume with `fs_setup` in a cloud-config",
        "networks.port_extra_properties.propagate_uplink_status": _REMOVE,
        "scheduler_hints.reservation": "there are no reservations; remove it",
        "reservation_id": _REMOVE,
        "deployment_swift_data": "there are no software deployments; remove it",
    },
    "OS::Octavia::LoadBalancer": {"availability_zone": _REMOVE},
    "OS::Neutron::FloatingIP": dict.fromkeys(("dns_name", "dns_domain"), _REMOVE),
    "OS::Neutron::Net": dict.fromkeys(("dhcp_agent_ids", "dns_domain", "availability_zone_hints"), _REMOVE),
    "OS::Neutron::ProviderNet": dict.fromkeys(("dns_domain", "availability_zone_hints"), _REMOVE),
    "OS::Neutron::Port": dict.fromkeys(("dns_name", "propagate_uplink_status"), _REMOVE),
    "OS::Neutron::Router": dict.fromkeys(("l3_agent_id", "l3_agent_ids", "availability_zone_hints"), _REMOVE),
    "OS::Neutron::Subnet": {"segment": _REMOVE},
}
_ATTRIBUTES: Final = {
    "OS::Barbican::CertificateContainer": dict.fromkeys(("secret_refs", "consumers"), "read container_ref"),
    "OS::Nova::Server": {"os_collect_config": "there are no software deployments; remove it"},
    "OS::Neutron::Net": dict.fromkeys(("l2_adjacency", "segments"), _REMOVE),
    "OS::Neutron::ProviderNet": {"segments": _REMOVE},
    "OS::Neutron::Port": {"dns_assignment": "read fixed_ips", "propagate_uplink_status": _REMOVE},
}


def type_advice(name: str, known: Iterable[str]) -> str:
    """Say what to write in place of an unknown type."""
    if advice := character_advice(name):
        return advice
    for pattern, advice in _TYPES.items():
        if re.fullmatch(pattern, name):
            return advice or _NO_REPLACEMENT
    if meant := nearest(name, known):
        return f"did you mean {meant}?"
    return "`openstack orchestration resource type list` shows the types, and an environment can add others"


def unsupported_message(schema: Schema, name: str, *, is_attribute: bool = False) -> str:
    """Return the message for a property or attribute that only Heat's type has, else an empty string.

    The name of a property within another one is its keys, joined by dots.
    """
    table = _ATTRIBUTES if is_attribute else _PROPERTIES
    advice = table.get(schema.name, {}).get(name)
    if not advice:
        return ""
    what = "attribute" if is_attribute else "property"
    last_key = name.rpartition(".")[2]
    return f"Heat's {what} {last_key} is not supported: {advice}"
