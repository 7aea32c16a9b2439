"""The group and transaction coordinators: state machines whose logs are the partitions of an internal topic."""
