"""Explanations of failures: unreachable clusters, missing permissions, damaged replicas."""
