"""On a broker, a rebuild from a stored table replaces the results that are stored for retractions."""

from __future__ import annotations

import pytest

from moldau.streams import App, sum
from moldau.streams.editing.decision import OnEdit
from tests.streams.editing.test_cluster_rebuilds import Cluster, cluster  # noqa: F401
from tests.streams.editing.test_edits import Account

pytestmark = pytest.mark.slow


def above(limit: int) -> App:
    app = App("test")
    large = app.table("in", value=Account).filter(lambda account: account.cents > limit)
    large.group_all().aggregate("large", cents=sum("cents")).to("out")
    return app


def test_the_results_of_a_rebuild_are_retracted_after_a_further_edit(cluster: Cluster) -> None:  # noqa: F811
    cluster.run(above(100))
    cluster.expire_input()
    cluster.run(above(0), OnEdit.REBUILD)
    cluster.put(a=("x", 11))
    cluster.run(above(1000), OnEdit.KEEP_STATE)
    assert cluster.output("cents")[-1] == ("all", 520)
