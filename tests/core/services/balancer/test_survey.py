"""What the balancer plans for given metadata and reports."""

from dataclasses import replace

import msgspec
import pytest

from moldau.core.metadata.topics.topic_names import CONSUMER_OFFSETS
from moldau.core.placement.config import BalancerConfig
from moldau.core.placement.model import BrokerState, Goal
from moldau.core.protocol.messages.broker_heartbeat import REPLICA_LOAD, BrokerLoadReport
from moldau.core.protocol.stored.metadata import MoveDetails, PartitionChangeRecord
from moldau.core.services.balancer.plan_job import PlanResult, run_job
from moldau.core.services.balancer.survey import Survey
from moldau.security.tenants.tenant import Tenant, TenantLimits
from tests.support.metadata.images import replayed
from tests.support.metadata.moves import STARTED_MS, cluster, moved

MB = 1_000_000
DOWN = BrokerState.DOWN
GONE = BrokerState.GONE


def surveyed(image, states=None, reports=None, *, now_ms=STARTED_MS, **settings):
    states = dict.fromkeys(image.brokers, BrokerState.ACTIVE) | (states or {})
    survey = Survey(
        image,
        config=BalancerConfig(**settings),
        states=states,
        reports=reports or {},
        factors={CONSUMER_OFFSETS: 2},
        side_by_side=False,
        wall_ms=now_ms,
    )
    list(survey.scan())
    return survey


def moves(survey):
    result = msgspec.msgpack.decode(run_job(survey.job(evens_out=True)), type=PlanResult)
    return {(move.topic, move.partition): set(move.after) for move in result.plan.moves}


def changed(image, **fields):
    return replayed(image, [PartitionChangeRecord(0, image.topics_by_name["t"].id, **fields)])


def finished(image):
    after = list(image.partition("t", 0).last_move.after)
    return changed(image, replicas=after, isr=after, leader=after[0], adding_replicas=[], removing_replicas=[])


def test_internal_topics_get_more_replicas_and_other_topics_do_not():
    image = cluster(4, **{CONSUMER_OFFSETS: [[1]], "_schemas": [[2]], "app-sum-changelog": [[3]], "orders": [[4]]})
    sizes = {topic: len(replicas) for (topic, _), replicas in moves(surveyed(image)).items() if topic != "orders"}
    assert sizes == {CONSUMER_OFFSETS: 2, "_schemas": 3, "app-sum-changelog": 3}
    assert len(moves(surveyed(image)).get(("orders", 0), {4})) == 1
    assert moves(surveyed(cluster(2, _schemas=[[1]]))) == {("_schemas", 0): {1, 2}}


def test_a_tenant_with_a_storage_limit_gets_no_further_replicas():
    tenants = {"red": Tenant(name="red", limits=TenantLimits(storage_bytes=9)), "blue": Tenant(name="blue")}
    survey = surveyed(replace(cluster(**{"red._schemas": [[1]], "blue._schemas": [[2]]}), tenants=tenants))
    assert moves(survey) == {("blue._schemas", 0): {1, 2, 3}}
    assert "with a storage limit: red." in survey.notes()[0]


def test_a_broker_that_is_down_stops_balancing_until_it_is_gone():
    image = changed(cluster(4, t=[[1, 2]], u=[[1]] * 4), isr=[1])
    assert moves(surveyed(image, {2: DOWN})) == {}
    healed = moves(surveyed(image, {2: GONE}))
    assert healed.pop(("t", 0)) in ({1, 3}, {1, 4})
    assert len(healed) >= 2


def test_a_partition_without_a_leader_is_reported_instead_of_healed():
    survey = surveyed(changed(cluster(t=[[2]]), leader=-1), {2: GONE})
    assert moves(survey) == {}
    assert "broker 2 is gone, and 1 of its partitions have no leader" in survey.problems()[0]


@pytest.mark.parametrize(
    ("down", "pauses"), [({1: GONE}, False), ({1: GONE, 2: DOWN}, True), ({1: GONE, 4: GONE}, False)]
)
def test_it_pauses_if_half_of_the_brokers_with_replicas_are_down(down, pauses):
    assert bool(surveyed(cluster(4, t=[[1, 2, 3]]), down).pause()) is pauses


def test_excluded_topics_and_audit_topics_only_leave_a_broker_that_is_gone():
    image = cluster(2, _audit=[[1]], **{"red.t": [[1]] * 4})
    fixed = {"reports": {1: BrokerLoadReport(own_topic="_audit")}, "excluded_topics": ("red.*",)}
    assert moves(surveyed(image, **fixed)) == {}
    assert len(moves(surveyed(image, {1: GONE}, **fixed))) == 5


@pytest.mark.parametrize("details", [None, MoveDetails(Goal.BYTES, "why")])
def test_a_move_is_not_undone_before_the_cooldown_ends(details):
    image = finished(moved(cluster(2, t=[[1]], fixed=[[2]]), [2], details))
    assert moves(surveyed(image, excluded_topics=("fixed",))) == {}
    assert moves(surveyed(image, excluded_topics=("fixed",), now_ms=STARTED_MS + 3_600_000)) == {("t", 0): {1}}


def test_a_broker_that_returns_after_healing_is_filled_again():
    image = finished(moved(cluster(2, t=[[1]], fixed=[[2]]), [2], MoveDetails(Goal.EVACUATION, "gone")))
    assert moves(surveyed(image, excluded_topics=("fixed",))) == {("t", 0): {1}}


def test_a_replica_that_has_moved_but_is_not_deleted_yet_causes_no_further_relief():
    def report(image, used, *sizes):
        rows = [REPLICA_LOAD.pack(image.topics_by_name[name].id, 0, size * MB, 0) for name, size in sizes]
        return BrokerLoadReport(100 * MB, used * MB, replicas=b"".join(rows))

    image = cluster(2, t=[[1]], u=[[1]])
    reports = {1: report(image, 85, ("t", 10), ("u", 11)), 2: report(image, 0)}
    assert moves(surveyed(image, reports=reports, tolerance_bytes=99 * MB)) == {("t", 0): {2}}
    assert moves(surveyed(finished(moved(image, [2])), reports=reports, tolerance_bytes=99 * MB)) == {}


def test_an_unclean_election_alone_is_advised_only_if_a_replica_is_running():
    (single,) = surveyed(changed(cluster(t=[[2]]), leader=-1), {2: GONE}).problems()
    (replicated,) = surveyed(changed(cluster(t=[[2, 1]]), leader=-1, isr=[2]), {2: GONE}).problems()
    assert "start an empty node with node.id=2" in single
    assert "accept the loss with `moldau cluster elect --unclean`" in replicated


def test_an_operators_move_to_a_broker_that_is_gone_is_a_problem():
    image = moved(cluster(t=[[1]]), [2])
    assert "reassignment of t-0 cannot finish" in surveyed(image, {2: GONE}).problems()[0]
    assert surveyed(image, {2: DOWN}).problems() == []


def test_the_shutdown_of_a_single_broker_is_no_network_split():
    assert surveyed(cluster(1, t=[[1]]), {1: DOWN}).pause() is None


def test_a_broker_that_is_fenced_for_a_full_disk_is_explained():
    survey = surveyed(cluster(t=[[2]]), {2: DOWN}, {2: BrokerLoadReport(disk_bytes=9, used_bytes=9)})
    assert "the disk of broker 2 is full, so the broker counts as down" in survey.problems()[0]
