// Stands in for NVIDIA's device plugin and DCGM exporter in `cargo xtask e2e gpu`, or with the argument `dra` for its
// DRA driver.
//
// Each GPU is a harmless device of the machine, which a container gets as /dev/nvidiaN. It is busy while a process has
// that file open. The pod needs the node's process IDs and /var/lib/kubelet.
package main

import (
	"context"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	resourceapi "k8s.io/api/resource/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	dra "k8s.io/dynamic-resource-allocation/kubeletplugin"
	"k8s.io/dynamic-resource-allocation/resourceslice"
	api "k8s.io/kubelet/pkg/apis/deviceplugin/v1beta1"
	podresources "k8s.io/kubelet/pkg/apis/podresources/v1"
)

const (
	resource  = "nvidia.com/gpu"
	driver    = "gpu.nvidia.com"
	socket    = api.DevicePluginPath + "fake-gpu.sock"
	memoryMiB = 16384
)

// The file of the machine behind each GPU.
var devices = map[string]string{"0": "/dev/null", "1": "/dev/zero", "2": "/dev/full", "3": "/dev/urandom"}

type plugin struct {
	api.UnimplementedDevicePluginServer
}

func (plugin) GetDevicePluginOptions(context.Context, *api.Empty) (*api.DevicePluginOptions, error) {
	return &api.DevicePluginOptions{}, nil
}

func (plugin) ListAndWatch(_ *api.Empty, stream api.DevicePlugin_ListAndWatchServer) error {
	list := &api.ListAndWatchResponse{}
	for id := range devices {
		list.Devices = append(list.Devices, &api.Device{ID: id, Health: api.Healthy})
	}
	err := stream.Send(list)
	<-stream.Context().Done()
	return err
}

func (plugin) Allocate(_ context.Context, request *api.AllocateRequest) (*api.AllocateResponse, error) {
	response := &api.AllocateResponse{}
	for _, container := range request.ContainerRequests {
		own := &api.ContainerAllocateResponse{}
		for _, id := range container.DevicesIds {
			spec := &api.DeviceSpec{ContainerPath: "/dev/nvidia" + id, HostPath: devices[id], Permissions: "rw"}
			own.Devices = append(own.Devices, spec)
		}
		response.ContainerResponses = append(response.ContainerResponses, own)
	}
	return response, nil
}

func (plugin) PrepareResourceClaims(
	_ context.Context, claims []*resourceapi.ResourceClaim,
) (map[types.UID]dra.PrepareResult, error) {
	results := map[types.UID]dra.PrepareResult{}
	for _, claim := range claims {
		var prepared []dra.Device
		for _, own := range claim.Status.Allocation.Devices.Results {
			ids := []string{resource + "=" + own.Device}
			prepared = append(prepared, dra.Device{PoolName: own.Pool, DeviceName: own.Device, CDIDeviceIDs: ids})
		}
		results[claim.UID] = dra.PrepareResult{Devices: prepared}
	}
	return results, nil
}

func (plugin) UnprepareResourceClaims(_ context.Context, claims []dra.NamespacedObject) (map[types.UID]error, error) {
	results := map[types.UID]error{}
	for _, claim := range claims {
		results[claim.UID] = nil
	}
	return results, nil
}

func (plugin) HandleError(_ context.Context, err error, message string) { log.Println(message, err) }

// Describes the GPUs to the container runtime in a CDI file, and to the scheduler in a ResourceSlice.
func serveDRA() error {
	ctx, node, slice := context.Background(), os.Getenv("NODE_NAME"), resourceslice.Slice{}
	attributes := map[resourceapi.QualifiedName]resourceapi.DeviceAttribute{"type": {StringValue: new("gpu")}}
	cdi := "cdiVersion: 0.5.0\nkind: " + resource + "\ndevices:\n"
	for id, file := range devices {
		const entry = "- {name: gpu-%s, containerEdits: {deviceNodes: [{path: /dev/nvidia%[1]s, hostPath: %s}]}}\n"
		cdi += fmt.Sprintf(entry, id, file)
		slice.Devices = append(slice.Devices, resourceapi.Device{Name: "gpu-" + id, Attributes: attributes})
	}
	if err := os.WriteFile("/run/cdi/fake-gpu.yaml", []byte(cdi), 0o644); err != nil {
		return err
	}
	client := kubernetes.NewForConfigOrDie(must(rest.InClusterConfig()))
	helper := must(dra.Start(ctx, plugin{}, dra.DriverName(driver), dra.NodeName(node), dra.KubeClient(client),
		dra.PluginDataDirectoryPath(dra.KubeletPluginsDir)))
	pools := map[string]resourceslice.Pool{node: {Slices: []resourceslice.Slice{slice}}}
	if err := helper.PublishResources(ctx, resourceslice.DriverResources{Pools: pools}); err != nil {
		return err
	}
	select {}
}

// Returns the labels that name the container of each allocated GPU.
func owners(ctx context.Context) map[string]string {
	kubelet := dial("/var/lib/kubelet/pod-resources/kubelet.sock")
	defer kubelet.Close()
	list := must(podresources.NewPodResourcesListerClient(kubelet).List(ctx, &podresources.ListPodResourcesRequest{}))
	labels := map[string]string{}
	for _, pod := range list.PodResources {
		for _, container := range pod.Containers {
			for _, device := range container.Devices {
				for _, id := range device.DeviceIds {
					labels[id] = fmt.Sprintf(",container=%q,namespace=%q,pod=%q", container.Name, pod.Namespace, pod.Name)
				}
			}
		}
	}
	return labels
}

func metrics(w http.ResponseWriter, r *http.Request) {
	owners, node, isOpen := owners(r.Context()), os.Getenv("NODE_NAME"), map[string]bool{}
	for _, descriptor := range must(filepath.Glob("/proc/[0-9]*/fd/*")) {
		if file, err := os.Readlink(descriptor); err == nil {
			isOpen[file] = true
		}
	}
	w.Header().Set("Content-Type", "text/plain; version=0.0.4")
	gauge := func(name string, idle, busy int) {
		fmt.Fprintf(w, "# TYPE %s gauge\n", name)
		for id := range devices {
			value := idle
			if isOpen["/dev/nvidia"+id] {
				value = busy
			}
			fmt.Fprintf(w, "%s{gpu=%q,UUID=%q,device=%q,modelName=\"Fake GPU\",Hostname=%q%s} %d\n",
				name, id, "GPU-"+node+"-"+id, "nvidia"+id, node, owners[id], value)
		}
	}
	gauge("DCGM_FI_DEV_GPU_UTIL", 0, 100)
	gauge("DCGM_FI_DEV_FB_USED", 0, memoryMiB/2)
	gauge("DCGM_FI_DEV_FB_FREE", memoryMiB, memoryMiB/2)
}

func dial(path string) *grpc.ClientConn {
	return must(grpc.NewClient("unix://"+path, grpc.WithTransportCredentials(insecure.NewCredentials())))
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	if len(os.Args) > 1 && os.Args[1] == "dra" {
		log.Fatal(serveDRA())
	}
	http.HandleFunc("/metrics", metrics)
	go func() { log.Fatal(http.ListenAndServe(":9400", nil)) }()

	os.Remove(socket)
	server := grpc.NewServer()
	api.RegisterDevicePluginServer(server, plugin{})
	go server.Serve(must(net.Listen("unix", socket)))
	request := &api.RegisterRequest{Version: api.Version, Endpoint: filepath.Base(socket), ResourceName: resource}
	must(api.NewRegistrationClient(dial(api.KubeletSocket)).Register(context.Background(), request))
	// A kubelet that restarts removes the socket. The next container then registers again.
	for range time.Tick(time.Second) {
		must(os.Stat(socket))
	}
}
