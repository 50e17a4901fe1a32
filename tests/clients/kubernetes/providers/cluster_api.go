package main

// The calls of the controllers of OpenStackCluster and OpenStackMachine, for a cluster with a managed network.

import (
	"encoding/base64"
	"fmt"
	"time"

	"github.com/gophercloud/utils/v2/openstack/clientconfig"
	"k8s.io/klog/v2"
	"k8s.io/utils/ptr"
	"sigs.k8s.io/cluster-api-provider-openstack/api/v1alpha1"
	infra "sigs.k8s.io/cluster-api-provider-openstack/api/v1beta1"
	"sigs.k8s.io/cluster-api-provider-openstack/pkg/cloud/services/compute"
	"sigs.k8s.io/cluster-api-provider-openstack/pkg/cloud/services/loadbalancer"
	"sigs.k8s.io/cluster-api-provider-openstack/pkg/cloud/services/networking"
	"sigs.k8s.io/cluster-api-provider-openstack/pkg/scope"
	core "sigs.k8s.io/cluster-api/api/core/v1beta1"
	"sigs.k8s.io/yaml"
)

const apiServerPort = 6443

var (
	session   *scope.WithLogger
	networks  *networking.Service
	servers   *compute.Service
	balancers *loadbalancer.Service
	cluster   infra.OpenStackCluster
	machines  = map[string]*infra.OpenStackMachine{}
)

func startClusterAPI(r request) any {
	var file clientconfig.Clouds
	check(yaml.Unmarshal([]byte(r.Manifest), &file))
	logger := klog.Background()
	session = scope.NewWithLogger(must(scope.NewProviderScope(file.Clouds[r.Name], "", nil, logger)), logger)
	must(session.ExtractToken())
	networks = must(networking.NewService(session))
	servers = must(compute.NewService(session))
	balancers = must(loadbalancer.NewService(session))
	return nil
}

func prefix() string { return "default-" + cluster.Name }

// ensureCluster keeps only the endpoint, like `clusterctl move`. So a second call has to find what the first one made.
func ensureCluster(r request) any {
	cluster = infra.OpenStackCluster{Spec: infra.OpenStackClusterSpec{ControlPlaneEndpoint: cluster.Spec.ControlPlaneEndpoint}}
	check(yaml.UnmarshalStrict([]byte(r.Manifest), &cluster))
	check(networks.ReconcileExternalNetwork(&cluster))
	check(networks.ReconcileNetwork(&cluster, prefix()))
	check(networks.ReconcileSubnet(&cluster, prefix()))
	check(networks.ReconcileRouter(&cluster, prefix()))
	check(networks.ReconcileSecurityGroups(&cluster, prefix()))
	must(balancers.ReconcileLoadBalancer(&cluster, prefix(), apiServerPort))
	cluster.Spec.ControlPlaneEndpoint = &core.APIEndpoint{Host: cluster.Status.APIServerLoadBalancer.IP, Port: apiServerPort}
	zones := []string{}
	for _, zone := range must(servers.GetAvailabilityZones()) {
		zones = append(zones, zone.ZoneName)
	}
	return map[string]any{"status": cluster.Status, "zones": zones}
}

func deleteCluster(request) any {
	for must(balancers.DeleteLoadBalancer(&cluster, prefix())) != nil {
		time.Sleep(time.Second)
	}
	check(networks.DeleteRouter(&cluster, prefix()))
	check(networks.DeleteClusterPorts(&cluster))
	check(networks.DeleteNetwork(&cluster, prefix()))
	check(networks.DeleteSecurityGroups(&cluster, prefix()))
	return nil
}

// resolve looks up the machine's image, flavor and server group, and describes its port.
func resolve(machine *infra.OpenStackMachine, group string) *v1alpha1.ResolvedServerSpec {
	spec := machine.Spec
	server := &v1alpha1.OpenStackServer{ObjectMeta: machine.ObjectMeta, Spec: v1alpha1.OpenStackServerSpec{
		Flavor: spec.Flavor, Image: spec.Image, ServerGroup: spec.ServerGroup, Tags: cluster.Spec.Tags,
		Ports: []infra.PortOpts{{
			Network:        &infra.NetworkParam{ID: &cluster.Status.Network.ID},
			SecurityGroups: []infra.SecurityGroupParam{{ID: &group}},
		}},
	}}
	_, _, err := compute.ResolveServerSpec(ctx, session, nil, server)
	check(err)
	return server.Status.Resolved
}

func ensureMachine(r request) any {
	var template infra.OpenStackMachineTemplate
	check(yaml.UnmarshalStrict([]byte(r.Manifest), &template))
	machine := &infra.OpenStackMachine{Spec: template.Spec.Template.Spec}
	machine.Name, machines[r.Name] = r.Name, machine
	group := cluster.Status.WorkerSecurityGroup.ID
	if r.ControlPlane {
		group = cluster.Status.ControlPlaneSecurityGroup.ID
	}
	spec, resolved, made := machine.Spec, resolve(machine, group), &v1alpha1.ServerResources{}
	check(networks.AdoptPortsServer(session, resolved.Ports, made))
	check(networks.EnsurePorts(machine, resolved.Ports, made))
	machine.Status.Resources = &infra.MachineResources{Ports: made.Ports}
	server := must(servers.GetInstanceStatusByName(machine, r.Name))
	if server == nil {
		server = must(servers.CreateInstance(machine, &compute.InstanceSpec{
			Name: r.Name, ImageID: resolved.ImageID, FlavorID: resolved.FlavorID, ServerGroupID: resolved.ServerGroupID,
			SSHKeyName: spec.SSHKeyName, ConfigDrive: ptr.Deref(spec.ConfigDrive, false),
			FailureDomain: r.Zone, Tags: cluster.Spec.Tags,
			RootVolume: spec.RootVolume, AdditionalBlockDevices: spec.AdditionalBlockDevices,
			UserData: base64.StdEncoding.EncodeToString([]byte(r.UserData)),
		}, []string{made.Ports[0].ID}))
	}
	for server.State() != infra.InstanceStateActive {
		if server.State() == infra.InstanceStateError {
			check(fmt.Errorf("server %s has failed", r.Name))
		}
		time.Sleep(time.Second)
		server = must(servers.GetInstanceStatus(server.ID()))
	}
	address := must(server.NetworkStatus()).IP(cluster.Status.Network.Name)
	port := must(servers.GetManagementPort(&cluster, server))
	if r.ControlPlane {
		check(balancers.ReconcileLoadBalancerMember(&cluster, machine, prefix(), address))
	}
	return map[string]string{"id": server.ID(), "zone": server.AvailabilityZone(), "address": address, "port": port.ID}
}

func deleteMachine(r request) any {
	machine := machines[r.Name]
	check(balancers.DeleteLoadBalancerMember(&cluster, machine, prefix()))
	check(servers.DeleteInstance(machine, must(servers.GetInstanceStatusByName(machine, r.Name))))
	for _, port := range machine.Status.Resources.Ports {
		check(networks.DeleteInstanceTrunkAndPort(machine, port, must(networks.IsTrunkExtSupported())))
	}
	return nil
}
