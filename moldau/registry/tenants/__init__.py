"""One registry for all tenants of a cluster: who sees which schemas, and how much a tenant may store."""
