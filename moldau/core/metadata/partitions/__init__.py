"""Partition leaders and ISRs: elections, eligible leader replicas and reassignments."""
