"""The progress of `moldau group retry`, and where it diverges from a leader's log."""

import pytest

from moldau.client.groups.retry_progress import RetryProgress

TOPIC_ID = "MkU3OEVBNTcwNTJENDM2Qk"
PROGRESS = RetryProgress(8, TOPIC_ID, ((1, 0), (3, 5)))


@pytest.mark.parametrize("progress", [PROGRESS, RetryProgress(0, TOPIC_ID)])
def test_the_metadata_restores_the_progress(progress):
    assert RetryProgress.parse(progress.offset, progress.metadata) == progress


@pytest.mark.parametrize("metadata", ["", "note", f"{TOPIC_ID} 1@x"])
def test_the_metadata_of_another_program_is_ignored(metadata):
    assert RetryProgress.parse(3, metadata) == RetryProgress(3)


def test_only_the_newest_epochs_are_kept_each_with_its_first_offset():
    progress = RetryProgress(0, TOPIC_ID)
    for offset in range(100):
        progress = progress.after(offset, offset // 2)
    assert progress == RetryProgress(100, TOPIC_ID, tuple((epoch, 2 * epoch) for epoch in range(34, 50)))


@pytest.mark.parametrize(
    ("response", "shared"),
    [
        pytest.param((3, 20), PROGRESS, id="the log has grown"),
        pytest.param((3, 6), PROGRESS._replace(offset=6), id="the last epoch ends earlier"),
        pytest.param((1, 2), RetryProgress(2, TOPIC_ID, ((1, 0),)), id="an older epoch ends earlier"),
        pytest.param((1, 20), RetryProgress(5, TOPIC_ID, ((1, 0),)), id="an older epoch ends later"),
        pytest.param((2, 20), None, id="the leader has an epoch that was not read"),
        pytest.param((-1, -1), None, id="the leader's epoch is older"),
    ],
)
def test_the_progress_ends_where_the_logs_diverge(response, shared):
    assert PROGRESS.shared_with(*response) == shared
