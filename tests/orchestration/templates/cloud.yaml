heat_template_version: 2021-04-16
parameters:
  flavor: {type: string, default: tiny, constraints: [{custom_constraint: nova.flavor}]}
  size: {type: number, default: 1}
  note: {type: string, default: first}
  dns: {type: comma_delimited_list, default: 192.0.2.53}
  package: {type: string, default: nginx}
  spare_address: {type: string, default: 10.7.0.60}
  spare_cidr: {type: string, default: 10.6.0.0/24}
  extra_port: {type: number, default: 443}
resources:
  key: {type: OS::Nova::KeyPair, properties: {name: {get_param: OS::stack_name}, save_private_key: true}}
  spread: {type: OS::Nova::ServerGroup, properties: {name: spread, policies: [soft-anti-affinity]}}
  net: {type: OS::Neutron::Net, properties: {name: lan, tags: [{get_param: note}]}}
  subnet:
    type: OS::Neutron::Subnet
    properties: {name: lan, network: {get_resource: net}, cidr: 10.7.0.0/24, dns_nameservers: {get_param: dns}}
  spare_net: {type: OS::Neutron::Net, properties: {name: spare}}
  spare_subnet:
    type: OS::Neutron::Subnet
    properties: {name: spare, network: {get_resource: spare_net}, cidr: {get_param: spare_cidr}}
  router: {type: OS::Neutron::Router, properties: {name: edge, external_gateway_info: {network: outside}}}
  interface: {type: OS::Neutron::RouterInterface, properties: {router: {get_resource: router}, subnet: {get_resource: subnet}}}
  group:
    type: OS::Neutron::SecurityGroup
    properties: {name: web, rules: [{protocol: tcp, port_range_min: 22, port_range_max: 22}, {protocol: icmp}]}
  rule:
    type: OS::Neutron::SecurityGroupRule
    properties: {security_group: {get_resource: group}, port_range_min: {get_param: extra_port}, port_range_max: {get_param: extra_port}}
  port:
    type: OS::Neutron::Port
    properties: {name: web, network: {get_resource: net}, fixed_ips: [{ip_address: 10.7.0.50}], security_groups: [{get_resource: group}]}
  spare_port:
    type: OS::Neutron::Port
    properties: {name: spare, network: {get_resource: net}, fixed_ips: [{ip_address: {get_param: spare_address}}]}
  config: {type: OS::Heat::CloudConfig, properties: {cloud_config: {packages: [{get_param: package}]}}}
  server:
    type: OS::Nova::Server
    depends_on: address # Heat keeps the addresses that a server had when it was complete
    properties:
      name: web
      image: bench
      flavor: {get_param: flavor}
      key_name: {get_resource: key}
      networks: [{port: {get_resource: port}}]
      metadata: {note: {get_param: note}}
      scheduler_hints: {group: {get_resource: spread}}
      user_data_format: RAW
      user_data: {get_resource: config}
  volume: {type: OS::Cinder::Volume, properties: {name: data, size: 1, description: {get_param: note}}}
  # On XCP-ng, Heat cannot grow an attached volume.
  spare_volume: {type: OS::Cinder::Volume, properties: {name: spare, size: {get_param: size}}}
  attachment: {type: OS::Cinder::VolumeAttachment, properties: {instance_uuid: {get_resource: server}, volume_id: {get_resource: volume}}}
  address:
    type: OS::Neutron::FloatingIP
    depends_on: interface
    properties: {floating_network: outside, floating_ip_address: 198.18.0.77, port_id: {get_resource: port}}
  bucket: {type: OS::Swift::Container, properties: {name: assets}}
outputs:
  address: {value: {get_attr: [address, floating_ip_address]}}
  networks: {value: {get_attr: [server, networks, lan]}}
  first: {value: {get_attr: [server, first_address]}}
  addresses: {value: {get_attr: [server, addresses, lan, 0, addr]}}
  fixed: {value: {get_attr: [spare_port, fixed_ips, 0, ip_address]}}
  cidr: {value: {get_attr: [port, subnets, 0, cidr]}}
  pools: {value: {get_attr: [subnet, allocation_pools]}}
  size: {value: {get_attr: [spare_volume, size]}}
  names: {value: [{get_resource: key}, {get_resource: bucket}, {get_attr: [server, name]}, {get_attr: [net, show, name]}]}
