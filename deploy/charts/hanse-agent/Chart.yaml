apiVersion: v2
name: hanse-agent
description: An agent that connects a Kubernetes cluster to Hanse
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.28.0-0"
