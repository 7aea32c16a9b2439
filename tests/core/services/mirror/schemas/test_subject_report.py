"""Any broker can report a tenant's subjects to the active controller."""

import json
from functools import partial

from moldau.core.services.mirror.schemas.subject_report import report_subjects
from moldau.core.services.mirror.sync_job import SyncJob


def test_each_broker_stores_the_names_that_fit_and_lists_the_others(pair):
    pair.start(sizes=(1, 3))
    pair.mirror()
    for index, broker in enumerate(pair.copy.brokers()):
        (mirror,) = broker.mirrors.running.values()
        names = [f"co.Price{index}", "x" * 40_000]
        job = SyncJob("old", partial(report_subjects, broker.controller, mirror.source, names))
        job.tick(mirror.source.config, 0)
        pair.run(1000)
        assert json.loads(mirror.source.config.subject_names) == names[:1]
        assert "on these here: xxx" in job.report.problems[0].text
