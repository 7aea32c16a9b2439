"""Adds the labels, annotations and owners of Kubernetes pods to container logs."""
