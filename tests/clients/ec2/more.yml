# After the manual's shop.yml. Every module gets `endpoint_url`, which Ansible also uses for STS.
- hosts: localhost
  gather_facts: false
  module_defaults:
    group/aws: {endpoint_url: "{{ lookup('env', 'AWS_ENDPOINT_URL_EC2') }}"}
  tasks:
    - {amazon.aws.ec2_instance_info: {filters: {"tag:Name": shop}}, register: found, tags: always}
    - {set_fact: {shop: "{{ found.instances[0] }}"}, tags: always}

    - tags: change
      block:
        - amazon.aws.ec2_key: {name: shop, tags: {team: a}}
        - amazon.aws.ec2_security_group:
            name: admins
            description: Operators
            vpc_id: "{{ shop.vpc_id }}"
            tags: {team: a}
            rules: [{proto: all, group_name: admins, rule_desc: peers}]
        - amazon.aws.ec2_security_group:
            name: shop
            description: Web servers
            rules: [{proto: tcp, ports: [443], cidr_ip: 0.0.0.0/0, rule_desc: HTTPS}]
        - amazon.aws.ec2_instance:
            instance_ids: ["{{ shop.instance_id }}"]
            name: shop
            security_groups: [shop, admins]
            tags: {team: a}
        - amazon.aws.ec2_vol:
            name: logs
            volume_size: 1
            instance: "{{ shop.instance_id }}"
            device_name: /dev/sdg
            delete_on_termination: true
            tags: {team: a}
        - amazon.aws.ec2_eip: {device_id: "{{ shop.instance_id }}", tags: {team: a}}

    - tags: look
      block:
        - {amazon.aws.ec2_key_info: &team {filters: {"tag:team": a}}, register: keys}
        - {amazon.aws.ec2_security_group_info: *team, register: rules}
        - {amazon.aws.ec2_vol_info: *team, register: disks}
        - {amazon.aws.ec2_eip_info: *team, register: public}
        - assert:
            that:
              - keys.keypairs[0].key_name == "shop"
              - rules.security_groups[0].vpc_id == shop.vpc_id
              - disks.volumes[0].attachment_set[0].device == "/dev/sdg"
              - disks.volumes[0].attachment_set[0].delete_on_termination
              - public.addresses[0].public_ip == shop.public_ip_address
              - 'shop.tags == {"Name": "shop", "team": "a"}'

    - tags: delete
      block:
        - amazon.aws.ec2_eip: {device_id: "{{ shop.instance_id }}", release_on_disassociation: true, state: absent}
        - amazon.aws.ec2_instance: {instance_ids: ["{{ shop.instance_id }}"], state: absent}
        - amazon.aws.ec2_vol: {name: data, state: absent}
        - {amazon.aws.ec2_security_group: {name: "{{ item }}", state: absent}, loop: [shop, admins]}
        - amazon.aws.ec2_key: {name: shop, state: absent}
