"""Plans on which brokers replicas belong, for the balancer and the command line. It does no I/O."""
