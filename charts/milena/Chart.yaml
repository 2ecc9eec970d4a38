apiVersion: v2
name: milena
description: Kafka-compatible event streaming on Kubernetes, run by an operator.
type: application
version: 0.3.0
appVersion: 0.3.0
kubeVersion: ">=1.33.0-0"
keywords: [kafka, streaming, operator]
