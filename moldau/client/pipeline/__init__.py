"""The pipeline of a cluster as a graph: connectors, topics, stream programs, projections and consumer groups."""
