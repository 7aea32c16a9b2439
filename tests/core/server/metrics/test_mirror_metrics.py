"""The metrics of mirrors, computed from the reports of partitions and jobs."""

from types import SimpleNamespace

from moldau.core.protocol.mirrors import (
    COPYING,
    MIRRORING,
    ORPHANED,
    STOPPED,
    STOPPING,
    BrokerReport,
    MirrorProblem,
    PartitionReport,
    SyncReport,
)
from moldau.core.server.metrics.mirror_metrics import MirrorMetrics
from tests.support.deploy.metrics_scrape import Samples


def copy(topic, state, lag, problem=""):
    return PartitionReport(
        topic=topic, partition=0, state=state, problem=problem, copied_offset=0, source_offset=lag, lag_ms=1000 * lag
    )


def scrape(partitions=(), problems=(), state=MIRRORING, *, shows_names=True):
    report = BrokerReport(state=state, topics={}, partitions=partitions, jobs=[SyncReport("", problems)] * 2)
    manager = SimpleNamespace(running=("old", "older"), report=lambda _: report)
    return Samples("".join(MirrorMetrics(lambda topic: topic != "secret").pieces(manager, shows_names=shows_names)))


def test_lag_includes_hidden_topics_but_not_those_deleted_at_the_source():
    page = scrape([copy("a", COPYING, 2), copy("a", COPYING, 3), copy("secret", COPYING, 7), copy("b", ORPHANED, 99)])
    assert [page.get(f"moldau_mirror_{name}", mirror="old") for name in ("lag", "lag_seconds")] == [12, 7]
    assert page.get("moldau_mirror_topic_lag", mirror="old", topic="a") == 5
    assert {labels["topic"] for labels in page.labels_of("moldau_mirror_topic_lag_seconds")} == {"a"}


def test_what_needs_a_repair_is_counted_apart_from_other_problems():
    page = scrape([copy("a", STOPPED, 0, "diverged")], [MirrorProblem("x", "b"), MirrorProblem("y", is_note=True)])
    counts = [
        page.get(f"moldau_mirror_{name}", mirror="old") for name in ("stopped_partitions", "conflicts", "problems")
    ]
    assert counts == [1, 1, 0]
    assert scrape(state=STOPPING).get("moldau_mirror_problems", mirror="old") == 1


def test_hidden_mirrors_that_never_reached_their_source_have_problems_and_no_lag():
    page = scrape(problems=[MirrorProblem("cannot reach the source")], shows_names=False)
    assert page.get("moldau_mirror_problems", mirror="") == 2
    assert page.labels_of("moldau_mirror_lag") == []
