"""The process that looks at records, without the process: jobs in, outcomes out."""

from __future__ import annotations

import io

import pytest

from moldau.core.base.errors import CorruptData
from moldau.core.log.validation.record_validator import RecordRules
from moldau.core.log.validation.validation_jobs import ValidationJob, ValidationResultReader, encode_job, run_job
from moldau.core.protocol.batch import Record, build_batch
from moldau.core.server.subprocesses.recompression_child import serve


def test_jobs_are_done_in_order_until_the_input_ends() -> None:
    jobs = [
        ValidationJob(RecordRules(codec), build_batch([Record(0, 1, b"k", b"v")]), 2, "t-0")
        for codec in ("gzip", "zstd", "none")
    ]
    outcomes = io.BytesIO()
    serve(io.BytesIO(b"".join(map(encode_job, jobs))), outcomes)
    assert ValidationResultReader().feed(outcomes.getvalue()) == [run_job(job) for job in jobs]


def test_a_malformed_job_ends_the_child() -> None:
    with pytest.raises(CorruptData):
        serve(io.BytesIO(b"what is this?"), io.BytesIO())
