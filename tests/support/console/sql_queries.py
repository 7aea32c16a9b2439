"""Runs a query of the console's SQL page in the test's own process, which saves the start of a child."""

from __future__ import annotations

import json
import pickle
from functools import partial
from typing import Any
from unittest.mock import patch

from moldau.client.config import Connection
from moldau.console.sql.query_child import ConsoleHandler
from moldau.sql.service.child import open_database
from moldau.sql.service.logins import QueryLogin
from tests.support.console.asgi_client import Web


def run_query(web: Web, text: str) -> dict[str, Any]:
    """Return the result or failure as the browser gets it."""

    def run(login: QueryLogin, job: object, *_: object) -> bytes:
        checked = login.checked()
        masks = web.site.masks.resolver(Connection(checked.bootstrap, checked.settings), checked.registry)
        handler = ConsoleHandler(partial(open_database, checked, web.site.options.sql, masks.mask), "")
        with handler.database:
            return b"".join(handler.run(pickle.loads(pickle.dumps(job))))

    with patch.object(web.site.sql, "run", run):
        return json.loads(web.post("/sql/run", {"q": text}).source.splitlines()[-1])
