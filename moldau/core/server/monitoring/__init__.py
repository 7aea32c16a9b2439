"""What operators see of a node: HTTP endpoints, logging, diagnostics and the control socket."""
