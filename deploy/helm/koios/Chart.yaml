apiVersion: v2
name: koios
description: Clustered metrics server, compatible with Prometheus and Thanos
type: application
version: 0.5.0
appVersion: 0.5.0
kubeVersion: '>=1.27.0-0'
