apiVersion: v2
name: verge
description: The regional nodes of a mesh of MQTT brokers, and its cloud tier
type: application
version: 0.2.0
appVersion: "0.2.0"
# For the preStop hook's sleep action, and for sidecar containers.
kubeVersion: ">=1.30.0-0"
keywords: [mqtt, broker, v2x]
