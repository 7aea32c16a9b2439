"""Gives each tenant a virtual cluster, by mapping the names in its requests and responses.

An "own" name is the name that the tenant's clients use. A "stored" name is the name in the real cluster, normally with
the tenant's prefix.

Requests about the real cluster fail with CLUSTER_AUTHORIZATION_FAILED. Another tenant's topic id or fetch session id
must get the same error as an id that does not exist.
"""
