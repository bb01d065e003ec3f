// Pins the add-ons that local nodes run. Update it with `go list -mod=mod -deps`: `go mod tidy` would empty it.
module hanse.dev/kube-tools/addons

go 1.26.3

require (
	github.com/cloudnativelabs/kube-router/v2 v2.1.0
	github.com/flannel-io/flannel v0.28.4
	github.com/rancher/local-path-provisioner v0.0.37
	go.universe.tf/metallb v0.15.2
	sigs.k8s.io/metrics-server v0.8.1
)

require (
	github.com/coreos/go-systemd/v22 v22.7.0 // indirect
	github.com/coreos/pkg v0.0.0-20240122114842-bbd7aa9bf6fb // indirect
	github.com/joho/godotenv v1.5.1 // indirect
	github.com/mdlayher/packet v1.1.2 // MetalLB's version does not compile with the socket package of Flannel.
	k8s.io/klog/v2 v2.140.0 // indirect
)
