"""Plans where replicas belong. Pure, and shared by the balancer and the command line."""
