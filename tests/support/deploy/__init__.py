"""Deployment files, containers and monitoring."""
