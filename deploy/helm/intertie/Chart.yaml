apiVersion: v2
name: intertie
description: A federation, a region or the agents of Intertie (see docs/operate/kubernetes.md)
type: application
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.27.0-0"
