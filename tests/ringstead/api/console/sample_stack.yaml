heat_template_version: 2021-04-16
description: A database, and web servers that grow with their load.
parameters:
  flavor: {type: string, default: small}
resources:
  password: {type: OS::Heat::RandomString}
  firewall: {type: OS::Neutron::SecurityGroup}
  data: {type: OS::Cinder::Volume, depends_on: database, properties: {size: 1, availability_zone: z1}}
  uploads: {type: OS::Swift::Container}
  database:
    type: OS::Nova::Server
    depends_on: [password, firewall]
    properties: {image: debian-12, flavor: {get_param: flavor}, availability_zone: z1}
  attachment:
    type: OS::Cinder::VolumeAttachment
    properties: {instance_uuid: {get_resource: database}, volume_id: {get_resource: data}}
  web:
    type: OS::Heat::AutoScalingGroup
    depends_on: [database, uploads]
    properties:
      min_size: 1
      max_size: 3
      resource: {type: OS::Nova::Server, properties: {image: debian-12, flavor: small}}
  grow:
    type: OS::Heat::ScalingPolicy
    properties: {auto_scaling_group_id: {get_resource: web}, adjustment_type: change_in_capacity, scaling_adjustment: 1}
  shrink:
    type: OS::Heat::ScalingPolicy
    properties: {auto_scaling_group_id: {get_resource: web}, adjustment_type: change_in_capacity, scaling_adjustment: -1}
outputs:
  bucket: {description: Where uploads go., value: {get_resource: uploads}}
