"""The interop suites pass as a tenant, on one node and on three: they run again with another TEST_BROKER."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.conftest import Result
from tests.support.brokers.tenant_broker import TenantBroker, TenantCluster

ROOT = Path(__file__).parents[2]
PROTOCOL = "tests/interop/protocol/test_"
COMMANDS = "tests/interop/commands/test_"
SUITES = [
    *(f"{PROTOCOL}{name}.py" for name in ("admin_clients", "clients_foreign", "codecs", "consumer_groups", "groups")),
    *(f"{PROTOCOL}{name}.py" for name in ("fetch_sessions", "idempotence", "offsets_by_time", "transactions")),
    *(f"{COMMANDS}{name}.py" for name in ("java_admin", "config_tools")),
    "tests/durability/broker/test_kafka_streams.py",
]
SELECTION = [
    f"{PROTOCOL}admin_clients.py::test_confluent_lists_describes_and_deletes_groups",
    f"{PROTOCOL}transactions.py::test_clients_of_other_languages_commit_and_abort_transactions[franz-go/transactions]",
]

# Tenants are denied these requests; the isolation test checks that.
OF_THE_REAL_CLUSTER = [
    f"{PROTOCOL}admin_clients.py::test_confluent_elects_and_describes_the_cluster",
    f"{PROTOCOL}admin_clients.py::test_kafka_python_describes_the_quorum",
    f"{COMMANDS}java_admin.py::test_kafkas_feature_tool_describes_and_upgrades_features",
    f"{COMMANDS}config_tools.py::test_kafka_python_lists_the_dynamic_broker_configs",
    f"{COMMANDS}config_tools.py::test_kafka_configs_alters_brokers_and_groups",
]
# These send their own requests to node 1, and expect it to be every leader and coordinator.
FOR_ONE_NODE = [
    f"{PROTOCOL}transactions.py::test_consecutive_transactions_work_also_when_epochs_run_out",
    f"{PROTOCOL}transactions.py::test_an_older_client_begins_where_epochs_have_run_out",
    f"{PROTOCOL}transactions.py::test_a_delayed_end_does_not_touch_the_next_transaction",
]


def passed_as(broker: str, tests: list[str], without: list[str]) -> int:
    """The number of tests that passed; none may fail."""
    command = [sys.executable, "-m", "pytest", "-q", "--tb=short", "-p", "no:cacheprovider", "-m", "not prove", *tests]
    command += [f"--deselect={each}" for each in without]
    environment = {key: value for key, value in os.environ.items() if not key.startswith("PYTEST_")}
    done = subprocess.run(
        command, cwd=ROOT, env=environment | {"TEST_BROKER": broker}, capture_output=True, text=True, check=False
    )
    passed = re.search(r"(\d+) passed", done.stdout)
    assert (done.returncode, passed is not None) == (0, True), done.stdout[-20_000:] + done.stderr[-2000:]
    return int(passed[1]) if passed else 0


@pytest.mark.external
def test_a_selection_of_interop_tests_passes_inside_a_tenant(result: Result) -> None:
    result(passed=passed_as(TenantBroker.name, SELECTION, []))


@pytest.mark.prove
@pytest.mark.timeout(3600)
@pytest.mark.parametrize(("broker", "without"), [(TenantBroker.name, []), (TenantCluster.name, FOR_ONE_NODE)])
def test_the_interop_suites_pass_inside_a_tenant(broker: str, without: list[str], result: Result) -> None:
    result(passed=passed_as(broker, SUITES, [*OF_THE_REAL_CLUSTER, *without]))
