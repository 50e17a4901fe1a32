"""The resources of each API, in an order in which they can be created. Those of other APIs are only created."""

from tests.ringstead.api.readback.probe import TEXT
from tests.ringstead.api.readback.probe import Resource as R  # noqa: N817 (the table stays narrow)
from tests.support.balancers import certificate_pem

NAME = {"name": "one"}
N, L, C, V = "/network/v2.0", "/balancer/v2/lbaas", "/compute/v2.1", "/volume/v3"
I, D, B = "/identity/v3", "/database/v1.0/{scope}", "/baremetal/v1"  # noqa: E741 (as the others)
KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl  Me at Höme\n"
CIDRS = ["10.9.0.0/24", "10.10.0.0/16", "10.8.0.0/24"]
ROUTES = [{"destination": each, "nexthop": "10.1.0.9"} for each in CIDRS]
EXPIRY = {"expires_at": "2999-01-01T00:00:00.500000"}
VLAN = {"provider:network_type": "vlan", "provider:segmentation_id": 7}
ON_NETWORK = {"network_id": "{network}"}
LAN = [R(f"{N}/networks", "network", VLAN), R(f"{N}/subnets", "subnet", ON_NETWORK | {"cidr": "10.1.0.0/24"})]
IN_BALANCER = {"loadbalancer_id": "loadbalancers.id"}
OWN_DESCRIPTION = {"description": "ringstead:description"}
DISPLAY = {"display_name": "name", "display_description": "description"}
TEMPLATE = {"heat_template_version": "2018-08-31", "parameters": {"text": {"type": "string", "default": ""}}}
CONSTRAINTS = [{"name": name, "start": "0 23 * * *", "duration": 60, "timezone": "Europe/Berlin"} for name in "ba"]

# fmt: off
RESOURCES = {
    "identity": [
        R(f"{I}/domains", "domain", NAME | {"enabled": False}),
        R(f"{I}/projects", "project", NAME, {"domain_id": "{domain}"}),
        R(f"{I}/projects/{{project}}/tags"),
        R(f"{I}/groups", "group", NAME, {"domain_id": "{domain}"}),
        R(f"{I}/roles", "role", NAME),
        R(f"{I}/users/{{user}}/application_credentials", "application_credential", NAME,
          EXPIRY | {"roles": [{"name": "member"}, {"name": "reader"}]}),
        R(f"{I}/users/{{user}}/credentials/OS-EC2", "", {"tenant_id": "demo"}, key="access", answer_envelope="credential"),
        R(f"{I}/users", "user", NAME, {"email": "Bob@Example.com", "default_project_id": "{project}"}),
        R(f"{I}/OS-TRUST/trusts", "trust", {
            "trustor_user_id": "demo:root", "trustee_user_id": "{user}", "project_id": "demo", "impersonation": True,
            "roles": [{"name": "member"}, {"name": "reader"}],
        }, {"expires_at": "2999-01-01T00:00:00.500000Z"}),
        R(f"{I}/regions", "region", {}),
        R(f"{I}/services", "service", {"type": "dns"}),
        R(f"{I}/endpoints", "endpoint", {"service_id": "{service}", "interface": "public", "url": "https://a.test/V2/"},
          {"region_id": "{region}"}),
    ],
    "compute": [
        R(f"{C}/os-security-groups", "security_group", NAME | {"description": "web"}, replaces="PUT",
          version="compute 2.35"),
        R("/image/v2/images", "", NAME),
        R(f"{C}/images/{{image}}/metadata", samples={"metadata": {}}, version="compute 2.35"),
        R(f"{C}/flavors", "flavor", NAME | {"ram": 256, "vcpus": 1, "disk": 1}, {"swap": 0}),
        R(f"{C}/flavors/{{flavor}}/os-extra_specs", samples={"extra_specs": {"trait:CUSTOM_A": "required"}}),
        R(f"{C}/os-aggregates", "aggregate", NAME),
        R(f"{C}/os-keypairs", "keypair", NAME | {"public_key": KEY}, key="name"),
        R(f"{C}/os-server-groups", "server_group", NAME | {"policy": "anti-affinity"},
          {"rules": {"max_server_per_host": 2}}),
        R(f"{C}/servers", "server", {
            "name": TEXT.strip(), "description": TEXT, "metadata": {"Mixed Key": TEXT}, "tags": ["b", "Ä b", "a"],
            "flavorRef": "small", "imageRef": "debian", "networks": "none", "availability_zone": "z1", "key_name": "one",
            "accessIPv4": "192.0.2.7", "accessIPv6": "2001:db8::a", "user_data": "IyEvYmluL3NoCg==",
            "OS-DCF:diskConfig": "AUTO",
        }, shown_as={
            "flavorRef": "flavor.original_name", "availability_zone": "OS-EXT-AZ:availability_zone",
            "user_data": "OS-EXT-SRV-ATTR:user_data",
        }, unsent=(
            "adminPass", "block_device_mapping", "block_device_mapping_v2", "config_drive", "host", "hypervisor_hostname",
            "max_count", "min_count", "return_reservation_id", "security_groups",
        )),
        R(f"{C}/servers/{{server}}/metadata", samples={"metadata": {}}),
        R(f"{C}/servers/{{server}}/tags", samples={"tags": []}),
        R(f"{C}/os-quota-sets/{{project}}", "quota_set"),
    ],
    "volume": [
        R(f"{V}/qos-specs", "qos_specs", NAME, {"total_iops_sec": "500"}, {"total_iops_sec": "specs.total_iops_sec"}),
        R(f"{V}/types", "volume_type", NAME),
        R(f"{V}/types/{{volume_type}}/extra_specs", samples={"extra_specs": {"volume_backend_name": "ssd"}}),
        R(f"{V}/volumes", "volume", {"size": 1}, {"volume_type": "one"}, DISPLAY),
        R(f"{V}/volumes/{{volume}}/metadata", samples={"metadata": {}}),
        R(f"{V}/snapshots", "snapshot", {"volume_id": "{small_volume}"}, shown_as=DISPLAY),
        R(f"{V}/snapshots/{{snapshot}}/metadata", samples={"metadata": {}}),
        R(f"{V}/backups", "backup", {"volume_id": "{small_volume}"}, {"snapshot_id": "{snapshot}"},
          DISPLAY | {"incremental": "is_incremental"}),
        R(f"{V}/os-quota-sets/{{project}}", "quota_set"),
    ],
    "image": [
        R("/image/v2/images", "", {}, {"disk_format": "qcow2", "visibility": "private", "hw_firmware_type": "uefi"}),
        R("/image/v2/images/{image}/members", "", {"member": "demo"}, {"status": "accepted"},
          {"member": "member_id"}, "member_id"),
    ],
    "network": [
        R(f"{N}/qos/policies", "policy", NAME),
        R(f"{N}/qos/policies/{{policy}}/bandwidth_limit_rules", "bandwidth_limit_rule", {"max_kbps": 1000}),
        R(f"{N}/subnetpools", "subnetpool", {"prefixes": ["10.4.0.0/16", "10.10.0.0/16"]}),
        R(f"{N}/security-groups", "security_group", NAME),
        R(f"{N}/security-group-rules", "security_group_rule",
          {"security_group_id": "{security_group}", "direction": "ingress", "protocol": "tcp"},
          {"remote_ip_prefix": "10.1.2.3/16", "remote_group_id": "{security_group}"}),
        R(f"{N}/security-group-rules", "security_group_rule",
          {"security_group_id": "{security_group}", "direction": "egress", "ethertype": "IPv6", "protocol": "6",
           "port_range_min": 1, "port_range_max": 65535}, {"remote_ip_prefix": "::/0", "protocol": "udp"}),
        R(f"{N}/networks", "network", {"router:external": True}, {"qos_policy_id": "{policy}"}),
        R(f"{N}/subnets", "subnet", ON_NETWORK | {"cidr": "2001:db8::/64"},
          {"gateway_ip": "2001:db8::a", "ipv6_address_mode": "slaac", "dns_nameservers": ["2001:db8::b", "2001:db8::a"]}),
        R(f"{N}/subnets", "subnet", ON_NETWORK | {"cidr": "10.1.0.0/24"}, {
            "gateway_ip": "10.1.0.254", "dns_nameservers": ["9.9.9.9", "1.1.1.1"], "host_routes": ROUTES,
            "allocation_pools": [{"start": "10.1.0.50", "end": "10.1.0.60"}, {"start": "10.1.0.20", "end": "10.1.0.49"}],
        }),
        R(f"{N}/ports", "port", ON_NETWORK, {
            "mac_address": "fa:16:3e:00:00:0a", "qos_policy_id": "{policy}", "security_groups": ["{security_group}"],
            "fixed_ips": [{"ip_address": "10.1.0.7"}, {"ip_address": "2001:db8::f"}],
            "allowed_address_pairs": [
                {"ip_address": "10.1.0.99/32", "mac_address": "fa:16:3e:00:00:0b"}, {"ip_address": "10.1.0.98"},
            ],
        }),
        R(f"{N}/routers", "router", {"external_gateway_info": ON_NETWORK}, {
            "external_gateway_info": ON_NETWORK | {"enable_snat": False, "external_fixed_ips": [{"ip_address": "10.1.0.6"}]},
            "routes": ROUTES,
        }),
        R(f"{N}/floatingips", "floatingip", {"floating_network_id": "{network}"}, {"floating_ip_address": "10.1.0.77"}),
        *(R(f"{N}/{path}/{{{noun}}}/tags", samples={"tags": []}) for path, noun in (
            ("qos/policies", "policy"), ("security-groups", "security_group"),
            *((f"{noun}s", noun) for noun in ("subnetpool", "network", "subnet", "port", "router", "floatingip")),
        )),
        R(f"{N}/quotas/{{project}}", "quota"),
    ],
    "balancer": [
        *LAN,
        R(f"{L}/loadbalancers", "loadbalancer", {"vip_subnet_id": "{subnet}"}, {"vip_address": "10.1.0.77"}),
        R(f"{L}/pools", "pool", {"loadbalancer_id": "{loadbalancer}", "protocol": "HTTP", "lb_algorithm": "ROUND_ROBIN"},
          {"session_persistence": {"type": "APP_COOKIE", "cookie_name": "id"}, "lb_algorithm": "SOURCE_IP"}, IN_BALANCER),
        R(f"{L}/listeners", "listener", {"loadbalancer_id": "{loadbalancer}", "protocol": "HTTP", "protocol_port": 80}, {
            "allowed_cidrs": CIDRS, "default_pool_id": "{pool}", "connection_limit": 100,
            "insert_headers": {"X-Forwarded-Proto": "true", "X-Forwarded-For": "false", "X-Forwarded-Port": "True"},
        }, IN_BALANCER),
        R(f"{L}/pools/{{pool}}/members", "member", {"address": "10.1.0.50", "protocol_port": 80},
          {"subnet_id": "{subnet}", "monitor_address": "10.1.0.51"}, OWN_DESCRIPTION),
        R(f"{L}/healthmonitors", "healthmonitor",
          {"pool_id": "{pool}", "type": "HTTP", "delay": 5, "timeout": 3, "max_retries": 1},
          {"url_path": "/Up?a=%20", "expected_codes": "202, 200", "http_method": "HEAD", "http_version": 1.1},
          OWN_DESCRIPTION | {"pool_id": "pools.id"}),
        R(f"{L}/quotas/{{project}}", "quota"),
    ],
    "keymanager": [
        R("/keymanager/v1/secrets", "", {"payload": certificate_pem().decode()}, {"secret_type": "certificate"},
          {"payload_content_type": "content_types.default"}, key="secret_ref"),
    ],
    "orchestration": [
        R("/orchestration/v1/{scope}/stacks", "", {"stack_name": "one", "template": TEMPLATE},
          {"parameters": {"text": "a"}, "tags": []}, replaces="PUT", answer_envelope="stack"),
    ],
    "alarming": [
        R("/alarming/v2/alarms", "", NAME | {"type": "event", "event_rule": {}}, {
            "event_rule": {"event_type": "compute.*", "query": [{"field": "traits.state", "op": "ne", "value": "a"}]},
            "alarm_actions": ["log://", "https://a.test/Hook?b=1&a=%20"], "time_constraints": CONSTRAINTS,
            "severity": "critical", "state": "ok",
        }, key="alarm_id", replaces="PUT"),
    ],
    "database": [
        R(f"{D}/configurations", "configuration", NAME | {"values": {}},
          {"values": {"work_mem": 4096, "autovacuum": False, "random_page_cost": 1.5, "timezone": "Europe/Berlin"}}),
        R(f"{D}/instances", "instance", NAME | {"flavorRef": "small", "volume": {"size": 1}, "nics": [{"net-id": "app"}]},
          {"access": {"is_public": False, "allowed_cidrs": CIDRS}, "configuration": "{configuration}"},
          {"configuration": "configuration.id", "region_name": "region"}),
        R(f"{D}/backups", "backup", NAME | {"instance": "{instance}"}, shown_as={"instance": "instance_id"}),
    ],
    "baremetal": [
        R(f"{B}/chassis", "", {}, key="uuid"),
        R(f"{B}/nodes", "", {"driver": "fake-hardware"}, {"chassis_uuid": "{chassis}"}, key="uuid"),
        R(f"{B}/ports", "", {"node_uuid": "{machine}", "address": "52:54:00:00:00:0a"}, key="uuid"),
    ],
}
# fmt: on
