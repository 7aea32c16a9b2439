"""Virtual clusters: maps the names in a tenant's requests to stored names, and back in the responses."""
