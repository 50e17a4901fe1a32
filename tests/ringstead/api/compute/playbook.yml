- hosts: localhost
  gather_facts: false
  tasks:
    - tags: create
      block:
        - openstack.cloud.keypair: {name: mine}
        - openstack.cloud.server_group: {name: apart, policy: anti-affinity}
        - openstack.cloud.volume: {name: data, size: 1, metadata: {use: db}}
        - openstack.cloud.server:
            name: web
            image: debian
            flavor: small
            key_name: mine
            network: private
            security_groups: [default]
            metadata: {role: www}
            userdata: "#cloud-config\n{}"
            auto_ip: false
        - openstack.cloud.server_volume: {server: web, volume: data}
        - openstack.cloud.volume_snapshot: {name: before, volume: data, force: true}
        - openstack.cloud.server_action: {name: web, action: stop}
        - openstack.cloud.server_info: {name: web, detailed: true}
          register: found
          failed_when: found.servers[0].status != "SHUTOFF" or found.servers[0].attached_volumes | length != 1
    - tags: delete
      block:
        - openstack.cloud.server_volume: {server: web, volume: data, state: absent}
        - openstack.cloud.server: {name: web, state: absent}
        - openstack.cloud.volume_snapshot: {name: before, state: absent}
        - openstack.cloud.volume: {name: data, state: absent}
        - openstack.cloud.server_group: {name: apart, state: absent}
        - openstack.cloud.keypair: {name: mine, state: absent}
