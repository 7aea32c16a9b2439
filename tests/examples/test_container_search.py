"""Container logs in OpenSearch: whole records with their pod, each once."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.support.apps.example_project import FREE_PORTS, copy_of, sample
from tests.support.apps.fake_search import FakeSearch
from tests.support.apps.opensearch import OpenSearch

TRACE = "Traceback (most recent call last):\n  File \"billing.py\", line 7, in charge\nKeyError: 'currency'"
EXPECTED = [
    *(("web-1", "app", "stdout", f"order {number} placed", 201) for number in range(20)),
    ("billing-1", "worker", "stdout", "report " + "x" * 20_000, None),
    ("billing-1", "worker", "stderr", TRACE, None),
]
FIELDS = ("pod", "container", "stream", "message", "http_status")


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("server", "runs"),
    [pytest.param(FakeSearch, 1, marks=pytest.mark.external), pytest.param(OpenSearch, 2, marks=pytest.mark.prove)],
)
def test_each_record_is_indexed_once(tmp_path: Path, server: type[FakeSearch | OpenSearch], runs: int) -> None:
    project = copy_of("container_search", tmp_path)
    pods = str(tmp_path / "pods")
    with server() as search:
        for _ in range(runs):
            sample(project, pods)
            variables = {"POD_LOGS": pods, "OPENSEARCH_URL": search.url, "NODE_NAME": "worker-3"}
            assert project.run("--once", *FREE_PORTS, **variables) == 0, project.output
        days = {line[:10] for log in Path(pods).rglob("*.log") for line in log.read_text().splitlines()}
        documents = []
        for day in days:
            index = f"containers-{day.replace('-', '.')}"
            found = list(search.documents(index).values())
            assert {f"{datetime.fromtimestamp(each['timestamp'] / 1000, UTC):%F}" for each in found} == {day}
            assert search.types(index)["timestamp"] == "date"
            documents += found
    assert sorted(tuple(map(each.get, FIELDS)) for each in documents) == sorted(EXPECTED * runs)
    assert {(each["namespace"], each["node"]) for each in documents} == {("shop", "worker-3")}
