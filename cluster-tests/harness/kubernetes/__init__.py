"""A one-node Kubernetes cluster in its own namespaces, for the tests of the Helm chart."""
