"""Checks a client's ACLs. The guards use these checks, as do the handlers that authorize a request themselves."""
