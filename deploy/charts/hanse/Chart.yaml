apiVersion: v2
name: hanse
description: The Hanse servers of one region, and an agent for the cluster that they run in
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.28.0-0"
