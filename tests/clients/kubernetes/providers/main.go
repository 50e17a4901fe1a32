// Command providers drives cloud-provider-openstack and Cluster API's OpenStack provider as libraries.
//
// It stands for Kubernetes: it holds the objects that the API server would hold, and calls the providers as their
// controllers do. Each line of the input is a request in JSON, and each line of the output is its answer.
// Neither provider reads a config drive or asks a metadata service.
package main

import (
	"context"
	"encoding/json"
	"io"
	"log"
	"os"
)

// request has the arguments of all operations. Manifest is the text of a configuration file or of an object in YAML.
type request struct {
	Operation, Name, Manifest, Zone, UserData, CIDR string
	Nodes                                           []string
	ControlPlane                                    bool
}

var ctx = context.Background()

var operations = map[string]func(request) any{
	"start_cluster_api":    startClusterAPI,
	"ensure_cluster":       ensureCluster,
	"delete_cluster":       deleteCluster,
	"ensure_machine":       ensureMachine,
	"delete_machine":       deleteMachine,
	"start_cloud_provider": startCloudProvider,
	"register_node":        registerNode,
	"node_state":           nodeState,
	"ensure_service":       ensureService,
	"update_service":       updateService,
	"delete_service":       deleteService,
	"create_route":         createRoute,
	"delete_route":         deleteRoute,
}

// check ends the request with the error.
func check(err error) {
	if err != nil {
		panic(failure{err})
	}
}

type failure struct{ error }

func must[T any](value T, err error) T {
	check(err)
	return value
}

func answer(r request) (result map[string]any) {
	defer func() {
		switch problem := recover().(type) {
		case nil:
		case failure:
			log.Printf("%s: %v", r.Operation, problem)
			result = map[string]any{"error": problem.Error()}
		default:
			panic(problem)
		}
	}()
	return map[string]any{"value": operations[r.Operation](r)}
}

func main() {
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var r request
		if err := input.Decode(&r); err == io.EOF {
			return
		} else if err != nil {
			log.Fatal(err)
		}
		check(output.Encode(answer(r)))
	}
}
