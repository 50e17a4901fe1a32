"""Every kind of resource, declared once. CONTRIBUTING.md shows how to add one.

Tables, nouns, rights, quotas, commands and completion are derived from this list
(docs/decisions/resources-are-declared-once.md).

Invariant: this module imports no record and no library, because every command loads it.
"""

from typing import Final

from scheduler.records.mapping.declaration import Command, Listing, Owner, Quota, RecordKind, Stored

NAME_IN_PROJECT: Final = ("project name",)
"""A value for `Stored.unique`: no project has the same name twice."""
OF_STACK, OF_BALANCER = ("root_id stacks",), ("balancer_id balancers",)
"""Values for `Stored.part_of`."""
SERVERS, NETWORKS, BACKUPS, HOSTS = "Servers and volumes", "Networks", "Backups", "Hosts and zones"
"""Sections of `ringstead --help`."""

KINDS: Final = (
    RecordKind(
        "host aggregate",
        Stored("scheduler.records.infrastructure.aggregates.AggregateRecord", "aggregates", unique=("name", "number")),
        name="aggregate",
    ),
    RecordKind(
        "flavor",
        Stored("scheduler.records.types.FlavorRecord", "flavors", unique=("name",)),
        name="flavor",
        owner=Owner.CLOUD,
        listing=Listing("ListFlavors", "flavors", by_project=False),
        command=Command(
            "flavor", "ringstead.commands.cloud.compute.flavors", SERVERS, "Server sizes: vCPUs, memory and disk."
        ),
    ),
    RecordKind(
        "server group",
        Stored("scheduler.records.types.GroupRecord", "server_groups", NAME_IN_PROJECT),
        name="group",
        owner=Owner.PROJECT,
        listing=Listing("ListGroups", "groups"),
        command=Command("server group"),
    ),
    RecordKind(
        "host",
        Stored("scheduler.records.types.HostRecord", "hosts", indexed="pool_id"),
        name="host",
        listing=Listing("ListHosts", "hosts", by_project=False),
        command=Command("host", "ringstead.commands.cloud.infrastructure.hosts", HOSTS, "Hosts of the pools."),
    ),
    RecordKind(
        "image",
        Stored("scheduler.records.types.ImageRecord", "images", NAME_IN_PROJECT, wide="transfer_heartbeat"),
        name="image",
        owner=Owner.CLOUD,
        quota=Quota("images", 1000),
        listing=Listing("ListImages", "images"),
        command=Command(
            "image", "ringstead.commands.cloud.image.images", SERVERS, "Disk images and ISOs that servers boot from."
        ),
    ),
    RecordKind(
        "pool",
        Stored("scheduler.records.types.PoolRecord", "pools", unique=("name",), wide="verify"),
        name="pool",
        listing=Listing("ListPools", "pools", by_project=False),
        command=Command("pool", "ringstead.commands.cloud.infrastructure.pools", HOSTS, "Pools of hosts."),
    ),
    RecordKind(
        "template",
        Stored("scheduler.records.compute.pool_templates.PoolTemplateRecord", "pool_templates"),
        name="template",
        owner=Owner.CLOUD,
        listing=Listing("ListTemplates"),
        command=Command(
            "template",
            "ringstead.commands.cloud.image.templates",
            SERVERS,
            "Templates of the pools, and who may use them.",
        ),
    ),
    RecordKind(
        "server",
        Stored("scheduler.records.types.ServerRecord", "servers", NAME_IN_PROJECT, indexed="group_id host_id"),
        name="server",
        owner=Owner.PROJECT,
        listing=Listing("ListServers", "servers"),
        command=Command("server", "ringstead.commands.cloud.compute.servers", SERVERS, "Virtual machines."),
    ),
    RecordKind(
        "SR",
        Stored("scheduler.records.types.SrRecord", "srs", indexed="pool_id"),
        name="storage",
        listing=Listing("ListStorage", "srs", by_project=False),
        command=Command("volume storage"),
    ),
    RecordKind(
        "task",
        Stored("scheduler.records.types.TaskRecord", "tasks", wide="error"),
        name="task",
        command=Command("task", "ringstead.commands.cloud.tasks", SERVERS, "Background tasks on servers and volumes."),
    ),
    RecordKind(
        "volume",
        Stored("scheduler.records.types.VolumeRecord", "volumes", NAME_IN_PROJECT, indexed="server_id"),
        name="volume",
        owner=Owner.PROJECT,
        listing=Listing("ListVolumes", "volumes"),
        command=Command("volume", "ringstead.commands.cloud.volume.volumes", SERVERS, "Disks that outlive servers."),
    ),
    RecordKind(
        "volume type",
        Stored("scheduler.records.volume.volume_types.VolumeTypeRecord", "volume_types", unique=("name",)),
        name="volume-type",
        owner=Owner.CLOUD,
        listing=Listing("ListVolumeTypes", "types", by_project=False),
        command=Command("volume type"),
    ),
    RecordKind(
        "QoS spec",
        Stored(
            "scheduler.records.volume.volume_limits.QosSpecRecord",
            "qos_specs",
            unique=("name",),
            wide="iops bytes_per_s",
        ),
        name="qos-spec",
    ),
    RecordKind(
        "backup",
        Stored(
            "scheduler.records.volume.backups.BackupRecord",
            "backups",
            NAME_IN_PROJECT,
            indexed="source_id",
            wide="note",
        ),
        name="backup",
        owner=Owner.PROJECT,
        listing=Listing("ListBackups", "backups"),
        command=Command(
            "backup",
            "ringstead.commands.cloud.volume.backups",
            BACKUPS,
            "Backups of servers, volumes and the cluster's control data.",
        ),
    ),
    RecordKind(
        "backup schedule",
        Stored("scheduler.records.volume.backups.ScheduleRecord", "backup_schedules", NAME_IN_PROJECT),
        name="backup-schedule",
        owner=Owner.PROJECT,
        listing=Listing("ListSchedules", "schedules"),
        command=Command("backup schedule"),
    ),
    RecordKind(
        "key pair",
        Stored(
            "scheduler.records.compute.first_boot.KeyPairRecord",
            "key_pairs",
            NAME_IN_PROJECT,
            wide="public_key certificate",
        ),
        name="keypair",
        owner=Owner.PROJECT,
        listing=Listing("ListKeyPairs", "keypairs"),
        command=Command(
            "keypair", "ringstead.commands.cloud.compute.key_pairs", SERVERS, "SSH keys for logging in to servers."
        ),
    ),
    RecordKind(
        "load balancer",
        Stored("scheduler.records.network.balancers.BalancerRecord", "balancers", NAME_IN_PROJECT),
        name="load-balancer",
        owner=Owner.PROJECT,
        quota=Quota("load_balancers", 100, only_on_libvirt=True),
        listing=Listing("ListBalancers"),
        command=Command(
            "load-balancer",
            "ringstead.commands.cloud.network.balancers",
            NETWORKS,
            "Load balancers for TCP, UDP, HTTP and TLS.",
        ),
    ),
    RecordKind(
        "certificate",
        Stored("scheduler.records.network.balancers.CertificateRecord", "certificates", NAME_IN_PROJECT),
        name="certificate",
        owner=Owner.PROJECT,
        quota=Quota("certificates", 1000),
        listing=Listing("ListCertificates"),
        command=Command(
            "certificate",
            "ringstead.commands.cloud.network.certificates",
            NETWORKS,
            "TLS certificates of load balancers.",
        ),
    ),
    RecordKind(
        "network",
        Stored("scheduler.records.network.networks.NetworkRecord", "networks", NAME_IN_PROJECT),
        name="network",
        owner=Owner.PROJECT,
        quota=Quota("networks", 1000, only_on_libvirt=True),
        listing=Listing("ListNetworks", "networks"),
        command=Command("network", "ringstead.commands.cloud.network.networks", NETWORKS, "Networks that span pools."),
    ),
    RecordKind(
        "subnet",
        Stored("scheduler.records.network.networks.SubnetRecord", "subnets", NAME_IN_PROJECT, indexed="network_id"),
        name="subnet",
        owner=Owner.PROJECT,
        quota=Quota("subnets", 2000, only_on_libvirt=True),
        listing=Listing("ListSubnets", "subnets"),
        command=Command(
            "subnet", "ringstead.commands.cloud.network.subnets", NETWORKS, "Blocks of addresses on networks."
        ),
    ),
    RecordKind(
        "subnet pool",
        Stored("scheduler.records.network.networks.SubnetPoolRecord", "subnet_pools"),
        name="subnet-pool",
        owner=Owner.PROJECT,
        quota=Quota("subnet_pools", 1000),
    ),
    RecordKind(
        "port",
        Stored(
            "scheduler.records.network.networks.PortRecord", "ports", unique=("mac",), indexed="server_id network_id"
        ),
        name="port",
        owner=Owner.PROJECT,
        # So many ports, in 100 groups each, take a third of the hosts' plan.
        quota=Quota("ports", 5000, only_on_libvirt=True, help="Number of ports (NICs)."),
        listing=Listing("ListPorts"),
        command=Command(
            "port",
            "ringstead.commands.cloud.network.ports",
            NETWORKS,
            "Network ports, their filters and allowed addresses.",
        ),
    ),
    RecordKind(
        "security group",
        Stored("scheduler.records.network.networks.SecurityGroupRecord", "security_groups", NAME_IN_PROJECT),
        name="security-group",
        owner=Owner.PROJECT,
        quota=Quota("security_groups", 2000, only_on_libvirt=True),
        listing=Listing("ListSecurityGroups", "security_groups"),
        command=Command(
            "security-group",
            "ringstead.commands.cloud.network.security_groups",
            NETWORKS,
            "Packet filters that hosts enforce.",
        ),
    ),
    RecordKind(
        "rule",
        Stored(
            "scheduler.records.network.networks.RuleRecord",
            "security_group_rules",
            indexed="group_id",
            part_of=("group_id security_groups",),
        ),
        quota=Quota(
            "rules",
            20_000,
            only_on_libvirt=True,
            through=("group_id", "security-group"),
            help="Number of rules in all security groups.",
        ),
    ),
    RecordKind(
        "router",
        Stored("scheduler.records.network.networks.RouterRecord", "routers", NAME_IN_PROJECT),
        name="router",
        owner=Owner.PROJECT,
        quota=Quota("routers", 100, only_on_libvirt=True, default_counts="on_hosts"),
        listing=Listing("ListRouters", "routers"),
        command=Command(
            "router",
            "ringstead.commands.cloud.network.routers",
            NETWORKS,
            "Routers between subnets and an external network.",
        ),
    ),
    RecordKind(
        "floating address",
        Stored(
            "scheduler.records.network.networks.FloatingIpRecord",
            "floating_ips",
            indexed="port_id network_id router_id",
        ),
        name="floating-ip",
        owner=Owner.PROJECT,
        quota=Quota("floating_ips", label="floating IPs"),
        listing=Listing("ListFloatingIps", "floating_ips", field="address"),
        command=Command(
            "floating-ip",
            "ringstead.commands.cloud.network.floating_ips",
            NETWORKS,
            "External addresses that routers forward to servers.",
        ),
    ),
    RecordKind(
        "port forwarding",
        Stored(
            "scheduler.records.network.networks.PortForwardingRecord", "port_forwardings", indexed="floating_id port_id"
        ),
    ),
    RecordKind(
        "QoS policy",
        Stored("scheduler.records.network.qos.QosPolicyRecord", "qos_policies"),
        name="qos-policy",
        owner=Owner.PROJECT,
        listing=Listing("ListQosPolicies"),
        command=Command(
            "qos", "ringstead.commands.cloud.network.qos", NETWORKS, "Bandwidth limits for ports and networks."
        ),
    ),
    RecordKind(
        "alarm",
        Stored(
            "scheduler.records.applications.alarms.AlarmRecord", "alarms", NAME_IN_PROJECT, wide="description reason"
        ),
        name="alarm",
        owner=Owner.PROJECT,
        quota=Quota("alarms", default=2000),
        listing=Listing("ListAlarms"),
        command=Command(
            "alarm", "ringstead.commands.cloud.compute.alarms", SERVERS, "Alarms on load, events and health."
        ),
    ),
    RecordKind(
        "zone",
        None,
        name="zone",
        owner=Owner.CLOUD,
        listing=Listing("ListZones", "zones", by_project=False, field="zone"),
        command=Command(
            "zone",
            "ringstead.commands.cloud.infrastructure.zones",
            HOSTS,
            "Inspect and drain a zone, or preview and rehearse its loss.",
        ),
    ),
    RecordKind(
        "stack",
        Stored(
            "scheduler.records.applications.stacks.StackRecord",
            "stacks",
            NAME_IN_PROJECT,
            indexed="is_due",
            wide="reason description api_url event_count",
        ),
        name="stack",
        owner=Owner.PROJECT,
        quota=Quota("stacks", 1000),
        listing=Listing("ListStacks"),
        command=Command(
            "stack", "ringstead.commands.cloud.stack.stacks", SERVERS, "Applications that a template describes."
        ),
    ),
    RecordKind(
        "database instance",
        Stored(
            "scheduler.records.applications.databases.DatabaseRecord",
            "database_instances",
            NAME_IN_PROJECT,
            indexed="server_id volume_id port_id group_id floating_id",
            wide="certificate stage size_bytes_max",
        ),
        name="database",
        owner=Owner.PROJECT,
        quota=Quota("databases", 100),
        listing=Listing("ListDatabases"),
        command=Command(
            "database",
            "ringstead.commands.cloud.database.instances",
            SERVERS,
            "Managed PostgreSQL, restorable to any moment.",
        ),
    ),
    RecordKind(
        "database backup",
        Stored(
            "scheduler.records.applications.databases.DatabaseBackupRecord",
            "database_backups",
            NAME_IN_PROJECT,
            indexed="instance_id",
        ),
        name="database-backup",
        owner=Owner.PROJECT,
        quota=Quota("database_backups", 1000),
    ),
    RecordKind(
        "database configuration",
        Stored(
            "scheduler.records.applications.databases.DatabaseConfigurationRecord",
            "database_configurations",
            NAME_IN_PROJECT,
        ),
        name="database-configuration",
        owner=Owner.PROJECT,
        quota=Quota("database_configurations", 1000),
    ),
    RecordKind("datastore", None, name="datastore", owner=Owner.CLOUD),
    RecordKind(
        "machine",
        Stored(
            "scheduler.records.infrastructure.machines.MachineRecord",
            "machines",
            unique=("name",),
            indexed="node",
            wide="log",
        ),
        name="machine",
        listing=Listing("ListMachines", by_project=False),
        command=Command(
            "machine",
            "ringstead.commands.cloud.machine.group",
            HOSTS,
            "Physical machines: install nodes and images on them.",
        ),
    ),
    RecordKind(
        "machine port",
        Stored(
            "scheduler.records.infrastructure.machines.MachinePortRecord",
            "machine_ports",
            unique=("mac",),
            indexed="machine_id",
        ),
        name="machine-port",
    ),
    RecordKind(
        "chassis", Stored("scheduler.records.infrastructure.machines.ChassisRecord", "machine_chassis"), name="chassis"
    ),
    # Parts of resources, and internal records.
    RecordKind(
        "database", Stored("scheduler.records.applications.databases.RepositoryRecord", "database_repositories")
    ),
    RecordKind(
        "database secret",
        Stored(
            "scheduler.records.applications.databases.DatabaseSecretsRecord",
            "database_secrets",
            part_of=("id database_instances",),
        ),
    ),
    RecordKind(
        "installer",
        Stored("scheduler.records.infrastructure.machines.InstallerRecord", "machine_installers", wide="log"),
    ),
    RecordKind("attempt", Stored("scheduler.records.infrastructure.attempts.AttemptRecord", "attempts")),
    RecordKind(
        "database lease", Stored("scheduler.records.applications.databases.DatabaseLeaseRecord", "database_leases")
    ),
    RecordKind(
        "stack source",
        Stored(
            "scheduler.records.applications.stacks.StackSourceRecord",
            "stack_sources",
            indexed="root_id",
            part_of=OF_STACK,
        ),
    ),
    RecordKind(
        "stack resource",
        Stored(
            "scheduler.records.applications.stacks.StackResourceRecord",
            "stack_resources",
            indexed="root_id stack_id kind nested_name reference_digest",
            wide="type reason",
            part_of=OF_STACK,
        ),
    ),
    RecordKind(
        "stack event",
        Stored(
            "scheduler.records.applications.stacks.StackEventRecord",
            "stack_events",
            wide="resource_type physical_id reason path",
            indexed="root_id",
            part_of=(*OF_STACK, "root_id deleted_stacks"),
        ),
    ),
    RecordKind(
        "deleted stack",
        Stored(
            "scheduler.records.applications.stacks.DeletedStackRecord",
            "deleted_stacks",
            indexed="owner",
            project="owner",
        ),
    ),
    RecordKind("BMC", Stored("scheduler.records.infrastructure.bmcs.BmcRecord", "host_bmcs", wide="url verify")),
    RecordKind(
        "list of failures", Stored("scheduler.records.infrastructure.host_failures.HostFailuresRecord", "host_failures")
    ),
    RecordKind(
        "record of guest services",
        Stored("scheduler.records.compute.guest_services.GuestServicesRecord", "guest_services"),
    ),
    RecordKind(
        "history entry",
        Stored(
            "scheduler.records.applications.alarms.AlarmHistoryRecord",
            "alarm_history",
            ("alarm_id number",),
            part_of=("alarm_id alarms",),
        ),
    ),
    RecordKind(
        "message",
        Stored(
            "scheduler.records.applications.alarms.AlarmMessageRecord",
            "alarm_messages",
            indexed="alarm_id",
            part_of=("alarm_id alarms",),
        ),
    ),
    RecordKind("lease", Stored("scheduler.records.applications.alarms.AlarmLeaseRecord", "alarm_leases")),
    RecordKind("cursor", Stored("scheduler.records.applications.alarms.AlarmCursorRecord", "alarm_cursors")),
    RecordKind(
        "deleted image", Stored("scheduler.records.compute.deleted_images.DeletedImageRecord", "deleted_images")
    ),
    RecordKind(
        "snapshot",
        Stored(
            "scheduler.records.types.SnapshotRecord",
            "snapshots",
            indexed="server_id volume_id",
            part_of=("server_id servers", "volume_id volumes"),
        ),
        quota=Quota("snapshots", help="Number of snapshots of volumes and servers."),
    ),
    RecordKind(
        "zone record",
        Stored("scheduler.records.infrastructure.zones.ReportedZonesRecord", "reported_zones", wide="zones"),
    ),
    RecordKind(
        "limit",
        Stored(
            "scheduler.records.volume.volume_limits.TypeLimitsRecord", "volume_type_limits", wide="iops bytes_per_s"
        ),
    ),
    RecordKind(
        "description of a backup",
        Stored("scheduler.records.volume.backup_notes.BackupNotesRecord", "backup_notes", part_of=("id backups",)),
    ),
    RecordKind(
        "size of backups",
        Stored("scheduler.records.volume.backups.BackupUsageRecord", "backup_usage", indexed="project"),
    ),
    RecordKind(
        "sample of backups",
        Stored("scheduler.records.volume.backups.BackupSampleRecord", "backup_samples", ("owner start_s",)),
    ),
    RecordKind(
        "console token",
        Stored(
            "scheduler.records.compute.console_tokens.ConsoleTokenRecord",
            "console_tokens",
            indexed="server_id",
            part_of=("server_id servers",),
        ),
    ),
    RecordKind(
        "first boot",
        Stored(
            "scheduler.records.compute.first_boot.FirstBootRecord",
            "first_boots",
            wide="sealed_password",
            part_of=("id servers",),
        ),
    ),
    RecordKind(
        "listener",
        Stored(
            "scheduler.records.network.balancers.ListenerRecord",
            "balancer_listeners",
            indexed="balancer_id",
            part_of=OF_BALANCER,
        ),
    ),
    RecordKind(
        "member pool",
        Stored(
            "scheduler.records.network.balancers.MemberPoolRecord",
            "balancer_pools",
            indexed="balancer_id",
            part_of=OF_BALANCER,
        ),
    ),
    RecordKind(
        "member",
        Stored(
            "scheduler.records.network.balancers.MemberRecord",
            "balancer_members",
            indexed="balancer_id",
            part_of=OF_BALANCER,
        ),
    ),
    RecordKind(
        "health monitor",
        Stored(
            "scheduler.records.network.balancers.MonitorRecord",
            "balancer_monitors",
            indexed="balancer_id",
            wide="path",
            part_of=OF_BALANCER,
        ),
    ),
    RecordKind(
        "address",
        Stored(
            "scheduler.records.network.networks.AddressRecord",
            "addresses",
            indexed="subnet_id owner_id",
            part_of=("owner_id ports", "owner_id floating_ips"),
        ),
    ),
    RecordKind("network quota", Stored("scheduler.records.network.networks.NetworkQuotaRecord", "network_quotas")),
    RecordKind(
        "bandwidth limit",
        Stored(
            "scheduler.records.network.qos.BandwidthLimitRecord",
            "bandwidth_limits",
            unique=("policy_id direction",),
            part_of=("policy_id qos_policies",),
        ),
    ),
)
BY_NAME: Final = {kind.name: kind for kind in KINDS if kind.name}
