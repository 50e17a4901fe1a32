package main

// The calls of Kubernetes' node, service and route controllers.

import (
	"errors"
	"strings"
	"time"

	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/fake"
	cloudprovider "k8s.io/cloud-provider"
	"k8s.io/cloud-provider-openstack/pkg/openstack"
	"sigs.k8s.io/yaml"
)

const clusterName = "kubernetes"

var (
	kube    = fake.NewSimpleClientset()
	watched = informers.NewSharedInformerFactory(kube, 0)
	cloud   *openstack.OpenStack
)

type clientBuilder struct {
	cloudprovider.ControllerClientBuilder
}

func (clientBuilder) ClientOrDie(string) kubernetes.Interface { return kube }

func offered[T any](part T, ok bool) T {
	if !ok {
		check(errors.New("the cloud provider does not offer this"))
	}
	return part
}

func startCloudProvider(r request) any {
	cloud = must(openstack.NewOpenStack(must(openstack.ReadConfig(strings.NewReader(r.Manifest)))))
	cloud.Initialize(clientBuilder{}, nil)
	cloud.SetInformers(watched)
	watched.Start(nil)
	watched.WaitForCacheSync(nil)
	return nil
}

// registerNode finds a server by the name of a new node.
func registerNode(r request) any {
	node := &v1.Node{ObjectMeta: metav1.ObjectMeta{Name: r.Name}}
	found := must(offered(cloud.InstancesV2()).InstanceMetadata(ctx, node))
	node.Spec.ProviderID, node.Status.Addresses = found.ProviderID, found.NodeAddresses
	must(kube.CoreV1().Nodes().Create(ctx, node, metav1.CreateOptions{}))
	for {
		if _, err := watched.Core().V1().Nodes().Lister().Get(r.Name); err == nil {
			return found
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func nodes(names ...string) (found []*v1.Node) {
	for _, name := range names {
		found = append(found, must(kube.CoreV1().Nodes().Get(ctx, name, metav1.GetOptions{})))
	}
	return found
}

func nodeState(r request) any {
	instances, node := offered(cloud.InstancesV2()), nodes(r.Name)[0]
	if !must(instances.InstanceExists(ctx, node)) {
		return "gone"
	}
	if must(instances.InstanceShutdown(ctx, node)) {
		return "shut down"
	}
	return "running"
}

func service(name string) *v1.Service {
	return must(kube.CoreV1().Services("default").Get(ctx, name, metav1.GetOptions{}))
}

// ensureService applies a manifest, and returns the service with its status and the provider's annotations.
func ensureService(r request) any {
	services := kube.CoreV1().Services("default")
	wanted := &v1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "default"}}
	check(yaml.UnmarshalStrict([]byte(r.Manifest), wanted))
	// The API server's defaults.
	wanted.UID, wanted.Spec.IPFamilies = types.UID(wanted.Name), []v1.IPFamily{v1.IPv4Protocol}
	if old, err := services.Get(ctx, wanted.Name, metav1.GetOptions{}); err != nil {
		must(services.Create(ctx, wanted, metav1.CreateOptions{}))
	} else {
		for name, value := range old.Annotations {
			if !metav1.HasAnnotation(wanted.ObjectMeta, name) {
				metav1.SetMetaDataAnnotation(&wanted.ObjectMeta, name, value)
			}
		}
		wanted.Status = old.Status
		must(services.Update(ctx, wanted, metav1.UpdateOptions{}))
	}
	status := must(offered(cloud.LoadBalancer()).EnsureLoadBalancer(ctx, clusterName, wanted, nodes(r.Nodes...)))
	patched := service(wanted.Name)
	patched.Status.LoadBalancer = *status
	return must(services.Update(ctx, patched, metav1.UpdateOptions{}))
}

func updateService(r request) any {
	check(offered(cloud.LoadBalancer()).UpdateLoadBalancer(ctx, clusterName, service(r.Name), nodes(r.Nodes...)))
	return nil
}

func deleteService(r request) any {
	check(offered(cloud.LoadBalancer()).EnsureLoadBalancerDeleted(ctx, clusterName, service(r.Name)))
	return nil
}

func createRoute(r request) any {
	return changeRoute(r, func(routes cloudprovider.Routes, route *cloudprovider.Route) error {
		return routes.CreateRoute(ctx, clusterName, r.Name, route)
	})
}

func deleteRoute(r request) any {
	return changeRoute(r, func(routes cloudprovider.Routes, route *cloudprovider.Route) error {
		return routes.DeleteRoute(ctx, clusterName, route)
	})
}

// changeRoute returns the node of each pod network afterwards.
func changeRoute(r request, change func(cloudprovider.Routes, *cloudprovider.Route) error) any {
	routes, found := offered(cloud.Routes()), map[string]types.NodeName{}
	must(routes.ListRoutes(ctx, clusterName)) // the provider learns the router's networks from it
	check(change(routes, &cloudprovider.Route{TargetNode: types.NodeName(r.Name), DestinationCIDR: r.CIDR}))
	for _, route := range must(routes.ListRoutes(ctx, clusterName)) {
		found[route.DestinationCIDR] = route.TargetNode
	}
	return found
}
