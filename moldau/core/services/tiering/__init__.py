"""Runs tiered storage in a node: the tasks of its partitions, and the stores that its child processes use."""
