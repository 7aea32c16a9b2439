"""Runs a query of the console's SQL page in the test's own process, which saves the start of a child."""

from __future__ import annotations

import json
import pickle
from typing import Any
from unittest.mock import patch

from moldau.console.sql.query_child import open_database, outcome_of
from moldau.console.sql.query_process import QueryProcess
from tests.support.console.asgi_client import Web


def run_query(web: Web, text: str) -> dict[str, Any]:
    """Return the result or failure as the browser gets it."""

    def start(process: QueryProcess, *_: object) -> None:
        job = pickle.loads(pickle.dumps(process._job))
        with open_database(job, web.site.executor) as database:
            process.latest = outcome_of(database, job)

    with patch.object(QueryProcess, "start", start):
        return json.loads(web.post("/sql/run", {"q": text}).source)
