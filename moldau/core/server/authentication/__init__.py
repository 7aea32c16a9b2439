"""SASL logins, OAuth token validation, delegation tokens, and this node's own credentials."""
