"""A pytest plugin for `make test`: which worker runs a test with processes, and when.

A file stays on one worker, with its brokers. Tests that use the same Apache Kafka or database server go to one worker
too, so that the server starts once in a run and no two tests use it at the same time. The server stops after its last
test. Long work comes first, so that no worker runs alone at the end.
"""

from __future__ import annotations

import re
from collections.abc import Generator

import pytest
from xdist.scheduler import LoadFileScheduling

# By the session fixtures that they share, patterns of test ids.
SHARED_SERVERS = {
    "apache_kafka": r"tests/interop/((commands|layers)/.*apache.kafka|layers/test_eventstore\.py)",
    "store_kafka, postgresql": r"tests/eventstore/",
    "postgresql_server, mariadb_server": r"tests/connect/sql/",
    "logical_server, binlog_mariadb": r"tests/connect/cdc/",
}
LONG = ("tests/conformance/", "tests/console/", "tests/durability/", "tests/interop/", "tests/tenants/")


def servers_of(test_id: str) -> str | None:
    """The servers that a test shares with tests of other files."""
    return next((servers for servers, pattern in SHARED_SERVERS.items() if re.match(pattern, test_id)), None)


class ServerScheduling(LoadFileScheduling):
    def _split_scope(self, nodeid: str) -> str:
        if nodeid.startswith("tests/manual/test_samples.py"):  # its pages share nothing, and are long together
            return nodeid
        return servers_of(nodeid) or super()._split_scope(nodeid)


@pytest.hookimpl(tryfirst=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: object) -> ServerScheduling:
    config.option.loadscopereorder = False  # it would start with the files that have the most tests
    return ServerScheduling(config, log)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> Generator[None, None, None]:
    """The sort is stable, and runs after the shuffle: within each of its three parts the order stays random."""
    yield
    items.sort(key=lambda item: (servers_of(item.nodeid) is None, not item.nodeid.startswith(LONG)))


def _fixture_users(test_id: str) -> str:
    """Names the tests that keep session fixtures for each other. The long files share one broker process."""
    return servers_of(test_id) or ("long" if test_id.startswith(LONG) else test_id.partition("::")[0])


@pytest.hookimpl(trylast=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> None:
    """End the session's fixtures when a worker turns to other work: idle servers cost more CPU time than new ones."""
    if nextitem is not None and _fixture_users(nextitem.nodeid) != _fixture_users(item.nodeid):
        item.session._setupstate.teardown_exact(None)  # as after the last test; pytest has no public call for it
