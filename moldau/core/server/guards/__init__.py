"""Enforces ACLs on requests, if an authorizer is configured.

Each handler is wrapped in a guard. The guard removes the unauthorized parts of a request, passes the rest to the
handler, and adds the authorization errors to the response. A few handlers check ACLs themselves. Fetch is one example,
because a fetch session spans many requests.
"""
