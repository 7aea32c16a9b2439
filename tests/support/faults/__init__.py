"""Fault injection: failing disks, power loss and network partitions."""
