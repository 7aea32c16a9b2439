"""Rejects individual entries of a tenant's request while serving the remaining entries."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.schema import schema_of
from moldau.core.server.tenants.declarations import Serve, Step, then
from moldau.core.server.tenants.fields import changed
from moldau.core.server.tenants.scope import TenantScope


def rejecting(entries: str, results: str, rejection: Callable[[TenantScope, Any], Any]) -> Step:
    """Return a step that rejects some entries of a request, serves the rest, and merges the results in order.

    `entries` and `results` name the lists in the request and the response. `rejection` returns an entry's error result,
    or None to serve the entry.
    """

    def step(scope: TenantScope, request: Any, serve: Serve) -> Any:
        """Reject some entries of a tenant's request, serve the rest, and merge the results in order."""
        requested = getattr(request, entries)
        rejected = {at: row for at, entry in enumerate(requested) if (row := rejection(scope, entry)) is not None}
        if not rejected:
            return serve(request)
        kept = [entry for at, entry in enumerate(requested) if at not in rejected]

        def merged(answer: Any) -> Any:
            served = iter(getattr(answer, results))
            rows = [rejected[at] if at in rejected else next(served, None) for at in range(len(requested))]
            return changed(answer, **{results: [row for row in rows if row is not None]})

        if not kept:
            return merged(APIS[schema_of(type(request)).key].response())
        return then(scope, serve(changed(request, **{entries: kept})), merged)

    return step
