// Command csi-mock runs the mock CSI driver of Kubernetes' own tests on a node. It also stands in for the sidecars
// node-driver-registrar, external-attacher and external-resizer. It assumes one node, and no other driver.
package main

import (
	"context"
	"errors"
	"log"
	"net"
	"os"
	"slices"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	core "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	registration "k8s.io/kubelet/pkg/apis/pluginregistration/v1"
	"k8s.io/kubernetes/test/e2e/storage/drivers/csi-test/mock/service"
)

const (
	// name is also the driver's ID of the node.
	name      = "mock.hanse.dev"
	finalizer = name + "/attached"
	socket    = "/var/lib/kubelet/plugins_registry/mock.sock"
	// volume is one of the volumes of 100 GiB that the driver starts with.
	volume = "1"
)

var driver = service.New(service.Config{DriverName: name, NodeExpansionRequired: true})

type registrar struct {
	registration.UnimplementedRegistrationServer
}

func (registrar) GetInfo(context.Context, *registration.InfoRequest) (*registration.PluginInfo, error) {
	return &registration.PluginInfo{Type: registration.CSIPlugin, Name: name, SupportedVersions: []string{"1.0.0"}}, nil
}

func (registrar) NotifyRegistrationStatus(
	context.Context, *registration.RegistrationStatus,
) (*registration.RegistrationStatusResponse, error) {
	return &registration.RegistrationStatusResponse{}, nil
}

// attach takes the next step for the only VolumeAttachment.
func attach(ctx context.Context, client kubernetes.Interface) error {
	api := client.StorageV1().VolumeAttachments()
	list, err := api.List(ctx, meta.ListOptions{})
	if err != nil || len(list.Items) == 0 {
		return err
	}
	attachment := &list.Items[0]
	switch {
	case attachment.DeletionTimestamp != nil:
		request := &csi.ControllerUnpublishVolumeRequest{VolumeId: volume, NodeId: name}
		must(driver.ControllerUnpublishVolume(ctx, request))
		attachment.Finalizers = slices.DeleteFunc(attachment.Finalizers, func(f string) bool { return f == finalizer })
		_, err = api.Update(ctx, attachment, meta.UpdateOptions{})
	case !slices.Contains(attachment.Finalizers, finalizer):
		attachment.Finalizers = append(attachment.Finalizers, finalizer)
		_, err = api.Update(ctx, attachment, meta.UpdateOptions{})
	case !attachment.Status.Attached:
		published := must(driver.ControllerPublishVolume(ctx, &csi.ControllerPublishVolumeRequest{
			VolumeId: volume, NodeId: name, VolumeCapability: &csi.VolumeCapability{},
		}))
		attachment.Status.Attached, attachment.Status.AttachmentMetadata = true, published.PublishContext
		_, err = api.UpdateStatus(ctx, attachment, meta.UpdateOptions{})
	}
	return err
}

// resize grows the volume of the only claim, and leaves its file system to the kubelet.
func resize(ctx context.Context, client kubernetes.Interface) error {
	claims, volumes := client.CoreV1().PersistentVolumeClaims("default"), client.CoreV1().PersistentVolumes()
	list, err := claims.List(ctx, meta.ListOptions{})
	if err != nil || len(list.Items) == 0 {
		return err
	}
	claim := &list.Items[0]
	requests := claim.Spec.Resources.Requests
	disk, err := volumes.Get(ctx, claim.Spec.VolumeName, meta.GetOptions{})
	if err != nil || disk.Spec.Capacity.Storage().Cmp(*requests.Storage()) >= 0 {
		return err
	}
	must(driver.ControllerExpandVolume(ctx, &csi.ControllerExpandVolumeRequest{
		VolumeId: volume, CapacityRange: &csi.CapacityRange{RequiredBytes: requests.Storage().Value()},
	}))
	disk.Spec.Capacity, claim.Status.AllocatedResources = requests, requests
	claim.Status.AllocatedResourceStatuses = map[core.ResourceName]core.ClaimResourceStatus{
		core.ResourceStorage: core.PersistentVolumeClaimNodeResizePending,
	}
	if _, err = claims.UpdateStatus(ctx, claim, meta.UpdateOptions{}); err == nil {
		_, err = volumes.Update(ctx, disk, meta.UpdateOptions{})
	}
	return err
}

func logCall(ctx context.Context, request any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	response, err := handler(ctx, request)
	log.Println(info.FullMethod, err)
	return response, err
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	client := kubernetes.NewForConfigOrDie(must(rest.InClusterConfig()))
	go func() {
		for range time.Tick(500 * time.Millisecond) {
			ctx := context.Background()
			if err := errors.Join(attach(ctx, client), resize(ctx, client)); err != nil {
				log.Print(err)
			}
		}
	}()
	server := grpc.NewServer(grpc.UnaryInterceptor(logCall))
	csi.RegisterIdentityServer(server, driver)
	csi.RegisterNodeServer(server, driver)
	registration.RegisterRegistrationServer(server, registrar{})
	os.Remove(socket)
	log.Fatal(server.Serve(must(net.Listen("unix", socket))))
}
