"""The stages of a running program. A stage runs the tasks of all partitions of one topic that its process owns."""
