"""The pipeline map: which nodes of the pipeline graph to show, and where to draw them. It does no I/O."""
