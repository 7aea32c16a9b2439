"""`moldau doctor` compares the brokers' static settings. Real nodes: tests/interop/cluster."""

from __future__ import annotations

from moldau.cli.diagnostics.doctor_findings import CheckStatus
from moldau.cli.diagnostics.doctor_settings import controllers_without_vote, settings_results, voting_nodes
from moldau.client.admin.configs import BrokerConfigSources, comparable_configs
from moldau.client.admin.quorum import QuorumInfo, QuorumNodeInfo


def test_only_settings_that_are_not_about_one_machine_must_agree() -> None:
    (same,) = settings_results({1: {"broker.rack": "a"}, 2: {"broker.rack": "b"}})
    (different,) = settings_results({1: {"default.replication.factor": "3"}, 2: {}})
    assert (same.status, different.status) == (CheckStatus.OK, CheckStatus.WARN)
    assert "default.replication.factor is 3 on node 1 but 1 on node 2" in different.row().values()


def test_a_controller_that_does_not_vote_is_reported() -> None:
    both = {"process.roles": "broker,controller"}
    (found,) = controllers_without_vote({1: both, 2: both, 3: {"process.roles": "broker"}}, {1})
    assert "node 2 has the controller role, but is not a voter" in found.row().values()


def test_a_brokers_dynamic_value_is_compared_with_the_effective_value_of_the_others() -> None:
    forever = {"log.retention.ms": "-1"}
    for default, status in [({}, CheckStatus.WARN), (forever, CheckStatus.OK)]:
        sources = {1: BrokerConfigSources({}, default, forever), 2: BrokerConfigSources({}, default, {})}
        assert [result.status for result in settings_results(comparable_configs(sources))] == [status]


def test_the_settings_of_a_listener_must_agree_on_the_nodes_that_have_it() -> None:
    lax = {"listeners": "INSIDE://:1, EXT://:2", "listener.name.ext.ssl.keystore.location": "/lax.pem"}
    strict = {"listeners": "EXT://:2", "listener.name.ext.ssl.client.auth": "required"}
    found, *_ = settings_results({1: strict, 2: lax, 3: {"listeners": "INSIDE://:1"}})
    assert "listener.name.ext.ssl.client.auth is required on node 1 but not set on node 2" in found.row().values()


def test_the_listener_settings_of_an_earlier_release_count_as_unknown() -> None:
    old = {"listeners": "EXT://:2"}
    same, skipped = settings_results({1: old, 2: {**old, "listener.name.ext.ssl.client.auth": "required"}}, [1])
    assert (same.status, skipped.status) == (CheckStatus.OK, CheckStatus.SKIPPED)


def test_a_broker_that_lacks_a_client_listener_is_reported() -> None:
    voter = {"listeners": "PLAINTEXT://:1, ext://:2,CTL://:3", "controller.listener.names": "CTL"}
    (found,) = settings_results({1: voter, 2: {}})
    assert "node 2 lacks the listener EXT" in found.row().values()


def test_a_voter_with_a_new_disk_counts_as_not_voting() -> None:
    replicas = [(1, "leader", 0), (2, "voter", 60_000), (3, "voter", 60_000), (3, "observer", 0)]
    state = QuorumInfo(
        leader=1,
        epoch=1,
        high_watermark=9,
        replicas=tuple(
            QuorumNodeInfo(id, directory_id=role, role=role, end_offset=9, lag=0, silent_ms=silent)
            for id, role, silent in replicas
        ),
    )
    assert voting_nodes(state) == {1, 2}
