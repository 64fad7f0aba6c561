apiVersion: v2
name: verge
description: The regional nodes of a mesh of MQTT brokers, and its cloud tier
type: application
version: 0.2.0
appVersion: "0.2.0"
# The preStop hook uses the sleep action, which needs no shell in the image.
kubeVersion: ">=1.30.0-0"
keywords: [mqtt, broker, v2x]
