// Command csi runs the Cinder CSI driver in two halves, as Kubernetes does, and csi-sanity against both.
//
//	csi controller CLOUD_CONF SOCKET    where the OpenStack APIs are reached
//	csi sanity CLOUD_CONF ADDRESS       in a guest: the node service and csi-sanity. ADDRESS leads to the controller
//
// The variables VOLUME_TYPE and SNAPSHOT_TYPE stand for the classes' parameters, and FOCUS and SKIP select tests.
// The node service reads the guest's config drive, and formats and mounts its disks. It never asks a metadata service.
package main

import (
	"log"
	"os"
	"testing"

	"github.com/kubernetes-csi/csi-test/v5/pkg/sanity"
	"github.com/onsi/ginkgo/v2"
	"github.com/onsi/gomega"
	"k8s.io/cloud-provider-openstack/pkg/csi/cinder"
	"k8s.io/cloud-provider-openstack/pkg/csi/cinder/openstack"
	"k8s.io/cloud-provider-openstack/pkg/util/metadata"
	"k8s.io/cloud-provider-openstack/pkg/util/mount"
)

const gib = 1 << 30

// bySerial fails for a disk without its serial number. After an empty path, the driver would ask the metadata service.
type bySerial struct{ mount.IMount }

func (m bySerial) GetDevicePath(volume string) (string, error) {
	path, err := m.IMount.GetDevicePath(volume)
	if path == "" {
		return "/dev/disk/by-id/missing-" + volume, err
	}
	return path, err
}

func newDriver(endpoint string) *cinder.Driver {
	return cinder.NewDriver(&cinder.DriverOpts{Endpoint: endpoint, ClusterID: "kubernetes", WithTopology: true})
}

func serveController(file, socket string) {
	openstack.InitOpenStackProvider([]string{file}, "")
	cloud, err := openstack.GetOpenStackProvider("")
	if err != nil {
		log.Fatal(err)
	}
	driver := newDriver("unix://" + socket)
	driver.SetupControllerService(map[string]openstack.IOpenStack{"": cloud})
	driver.Run()
}

func runSanity(file, controller string) bool {
	settings, err := openstack.GetConfigFromFiles([]string{file})
	if err != nil || settings.Metadata.SearchOrder != metadata.ConfigDriveID {
		log.Fatalf("%s must have search-order=configDrive (%v)", file, err)
	}
	config := sanity.NewTestConfig()
	config.Address, config.ControllerAddress = "unix:///run/csi.sock", controller
	config.TargetPath, config.StagingPath = "/run/target", "/run/staging"
	config.TestVolumeSize, config.TestVolumeExpandSize, config.IdempotentCount = gib, 2*gib, 2
	config.TestVolumeParameters = map[string]string{"type": os.Getenv("VOLUME_TYPE")}
	config.TestSnapshotParameters = map[string]string{"type": os.Getenv("SNAPSHOT_TYPE")}

	driver, identity := newDriver(config.Address), metadata.GetMetadataProvider(settings.Metadata.SearchOrder)
	driver.SetupNodeService(bySerial{mount.GetMountProvider()}, identity, settings.BlockStorage, nil)
	go driver.Run()

	defer sanity.GinkgoTest(&config).Finalize()
	gomega.RegisterFailHandler(ginkgo.Fail)
	suite, report := ginkgo.GinkgoConfiguration()
	suite.RandomSeed, report.NoColor, report.Verbose = 1, true, true
	suite.FocusStrings, suite.SkipStrings = patterns("FOCUS"), patterns("SKIP")
	return ginkgo.RunSpecs(&testing.T{}, "csi-sanity", suite, report)
}

func patterns(variable string) []string {
	if pattern := os.Getenv(variable); pattern != "" {
		return []string{pattern}
	}
	return nil
}

func main() {
	switch arguments := os.Args[1:]; {
	case len(arguments) == 3 && arguments[0] == "controller":
		serveController(arguments[1], arguments[2])
	case len(arguments) == 3 && arguments[0] == "sanity":
		if !runSanity(arguments[1], arguments[2]) {
			os.Exit(1)
		}
	default:
		log.Fatal("usage: csi controller CLOUD_CONF SOCKET | csi sanity CLOUD_CONF ADDRESS")
	}
}
