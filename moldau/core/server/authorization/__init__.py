"""Enforces ACLs on requests, if an authorizer is configured.

A guard wraps each handler. It removes the unauthorized parts of a request, lets the handler serve the rest, and adds
the errors to the response. A few handlers check ACLs themselves: Fetch does, because a fetch session outlives a
request.
"""
