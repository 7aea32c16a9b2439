apiVersion: v2
name: moldau
description: A streaming platform that speaks the Apache Kafka protocol
type: application
version: 0.7.0
appVersion: "0.7.0"
# The label pod-index gives each node its id.
kubeVersion: ">=1.28.0-0"
keywords: [kafka, streaming]
