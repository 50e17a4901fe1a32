# For libvirt hosts, where a new group has egress rules.
- hosts: localhost
  gather_facts: false
  tasks:
    - amazon.aws.ec2_security_group:
        name: narrow
        description: Only DNS
        rules: [{proto: icmp, icmp_type: 8, icmp_code: -1, cidr_ip: 10.0.0.0/8}]
        rules_egress: [{proto: udp, ports: [53], cidr_ip: 0.0.0.0/0, cidr_ipv6: "::/0"}]
