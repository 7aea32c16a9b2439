"""Who sees the text of a pipeline's errors, which may quote records."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from moldau.client.admin.metadata import ClusterState
from moldau.client.pipeline.builder import PipelineSample
from moldau.client.pipeline.model import PipelineError
from moldau.client.pipeline.parts import PartStatus
from moldau.client.pipeline.reports import ProjectionReport
from moldau.console.monitoring.pipeline import _LoginPipeline


@pytest.mark.parametrize("right", ["READ", "DESCRIBE"])
def test_the_error_of_a_projection_needs_read_on_all_its_stores(right):
    topics = SimpleNamespace(name="cards", may={"READ"}), SimpleNamespace(name="payroll", may={right})
    report = ProjectionReport("debts", topic="cards", other_topics=["payroll"], errors=[PipelineError("salary 900")])
    sample = PipelineSample(ClusterState("c", 1, (), topics), projections=[PartStatus("debts", "", report)])
    (shown,) = _LoginPipeline._with_safe_errors(
        SimpleNamespace(_masks=Mock(return_value=Mock(touches=lambda _: False))), sample
    ).projections
    assert ("salary" in shown.report.errors[0].message) == (right == "READ")
