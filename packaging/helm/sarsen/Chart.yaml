apiVersion: v2
name: sarsen
description: A distributed, erasure-coded, S3-compatible object store
type: application
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.23.0-0"
