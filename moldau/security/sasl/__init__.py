"""SASL authentication: the state machine, the mechanisms and JAAS configurations."""
