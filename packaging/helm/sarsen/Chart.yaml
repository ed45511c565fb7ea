apiVersion: v2
name: sarsen
description: A distributed, erasure-coded, S3-compatible object store
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.23.0-0"
