"""Enforces ACLs on requests, if an authorizer is configured.

A guard wraps each handler: it removes the unauthorized parts of a request, lets the handler serve the rest, and adds
the errors to the response. Handlers are not involved, except Fetch, whose sessions outlive a request.
"""
