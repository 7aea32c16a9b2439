"""A mirror's state follows the codes in the brokers' reports, and the texts only if a broker sends no codes."""

import pytest

from moldau.client.mirrors.status import MirrorStatus, combine_reports, problem_rows
from moldau.core.protocol.mirrors import (
    MIRRORING,
    PENDING_OFFSETS,
    BrokerReport,
    MirrorProblem,
    PartitionReport,
    SyncReport,
)


def status_with(problem):
    return MirrorStatus(MIRRORING, [], [SyncReport("", [problem])])


@pytest.mark.parametrize(
    ("text", "sent", "code"),
    [
        ("reworded", "source_unreachable", "source_unreachable"),
        ("cannot reach the source a:1: refused", "", "source_unreachable"),
        ("cannot reach the source a:1: refused", "of_a_later_release", "of_a_later_release"),
        ("anything else", "", "other"),
    ],
)
def test_an_outage_is_recognized_by_its_code(text, sent, code):
    status = status_with(MirrorProblem(text, code=sent))
    (row,) = problem_rows("east", status)
    assert row["code"] == code
    assert status.is_source_unreachable == bool(row["next_step"]) == (code == "source_unreachable")


@pytest.mark.parametrize(
    ("text", "code", "waits"), [("reworded", "pending_offsets", True), (PENDING_OFFSETS, "", True), ("hi", "", False)]
)
def test_only_some_notes_delay_a_promotion(text, code, waits):
    assert bool(status_with(MirrorProblem(text, is_note=True, code=code)).missing("")) == waits


@pytest.mark.parametrize("code", ["", "login_rejected"])
def test_a_rejected_login_is_not_shown_as_an_outage(code):
    text = "cannot reach the source a:1: wrong password; give a corrected login with --from-config"
    partition = PartitionReport(topic="orders", partition=0, problem=text, problem_code=code)
    job = SyncReport("", [MirrorProblem(text, code=code)])
    report = BrokerReport(state=MIRRORING, topics={}, partitions=[partition], jobs=[job])
    (row,) = problem_rows("east", combine_reports([report], {}))
    assert row["problem"].startswith("cannot log in to the source a:1: wrong password")
    assert row["code"] == "login_rejected"
