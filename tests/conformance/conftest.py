"""Runs the scenarios that are to be tested, once, on both brokers or clusters. Never lives here: what is asked."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.conformance.asking import Scenario
from tests.conformance.clusters import load_cluster_scenarios
from tests.conformance.report import Answers, run, run_on_clusters
from tests.conformance.running import Told, load_scenarios
from tests.support import requirements

HERE = Path(__file__).parent
FIXTURES = {"transcripts", "cluster_transcripts"}


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if HERE in item.path.parents and FIXTURES & set(getattr(item, "fixturenames", ())):
            item.add_marker(pytest.mark.external)
            item.add_marker(pytest.mark.timeout(600))  # the first of them has all scenarios told


@pytest.fixture(scope="session")
def transcripts(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> dict[str, tuple[Told, Told]]:
    """By scenario, what Apache Kafka said and what Moldau said. Only the scenarios that were selected run."""
    return _told(request.session, tmp_path_factory.mktemp("conformance"), load_scenarios(), run)


@pytest.fixture(scope="session")
def cluster_transcripts(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> dict[str, tuple[Told, Told]]:
    """The same of three nodes each."""
    return _told(request.session, tmp_path_factory.mktemp("clusters"), load_cluster_scenarios(), run_on_clusters)


def _told(
    session: pytest.Session,
    directory: Path,
    known: dict[str, Scenario],
    run_them: Callable[[Path, list[Scenario]], Answers],
) -> dict[str, tuple[Told, Told]]:
    requirements.need_peer()
    wanted = {
        item.callspec.params["name"]: None
        for item in session.items
        if isinstance(item, pytest.Function) and hasattr(item, "callspec") and "name" in item.callspec.params
    }
    scenarios = [known[name] for name in wanted if name in known] or list(known.values())
    theirs, ours = run_them(directory, scenarios)
    return {each.name: (theirs[each.name], ours[each.name]) for each in scenarios}
