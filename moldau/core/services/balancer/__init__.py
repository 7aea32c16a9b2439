"""The balancer: brokers measure their load, and the active controller plans and starts reassignments."""
