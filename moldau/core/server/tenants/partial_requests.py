"""Serves a request of which the mapping rejects some entries."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.schema import schema_of
from moldau.core.server.tenants.declarations import Serve, Step, then
from moldau.core.server.tenants.fields import changed
from moldau.core.server.tenants.scope import TenantScope


def rejecting(entries: str, results: str, rejection: Callable[[TenantScope, Any], Any]) -> Step:
    """A step for an API with a result per entry, given the names of both lists.

    `rejection` returns the result of an entry that must not be served, or else None. Results keep their positions.
    """

    def step(scope: TenantScope, request: Any, serve: Serve) -> Any:
        given = getattr(request, entries)
        rejected = {at: row for at, each in enumerate(given) if (row := rejection(scope, each)) is not None}
        if not rejected:
            return serve(request)
        kept = [each for at, each in enumerate(given) if at not in rejected]

        def merged(answer: Any) -> Any:
            served = iter(getattr(answer, results))
            rows = [rejected[at] if at in rejected else next(served, None) for at in range(len(given))]
            return changed(answer, **{results: [row for row in rows if row is not None]})

        if not kept:
            return merged(APIS[schema_of(type(request)).key].response())
        return then(scope, serve(changed(request, **{entries: kept})), merged)

    return step
