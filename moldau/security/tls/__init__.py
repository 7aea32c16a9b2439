"""TLS certificates: issuing, parsing, trust and principal mapping."""
