"""Equal problems of tiered storage are reported once."""

from moldau.client.diagnostics.remote_health import RemoteProblem, grouped_problems
from moldau.core.protocol.messages.describe_log_dirs import (
    REMOTE_READ,
    REMOTE_UPLOAD,
    DescribeLogDirsPartition,
    DescribeLogDirsResponse,
    DescribeLogDirsResult,
    DescribeLogDirsTopic,
    RemoteStorageError,
)


def response(*errors: tuple[int, int, str]) -> DescribeLogDirsResponse:
    parts = [DescribeLogDirsPartition(index, remote_errors=[RemoteStorageError(*error)]) for index, *error in errors]
    return DescribeLogDirsResponse(results=[DescribeLogDirsResult(topics=[DescribeLogDirsTopic("logs", parts)])])


def failure(partition: int, cause: str) -> str:
    return f"cannot read s3://archive/topics/logs/{'A' * 22}/{partition}/manifest.json: {cause}"


def test_problems_are_grouped_by_their_cause_and_unknown_kinds_are_skipped() -> None:
    down = [(index, REMOTE_UPLOAD, failure(index, "Connection refused")) for index in (10, 2)]
    denied = (3, REMOTE_UPLOAD, failure(3, "AccessDenied"))
    assert grouped_problems(
        {2: response(*down, (4, 99, "new")), 1: response(down[0], denied, (7, REMOTE_READ, "x"))}
    ) == [
        RemoteProblem("read", "x", [1], ["logs-7"]),
        RemoteProblem("upload", failure(2, "Connection refused"), [1, 2], ["logs-2", "logs-10"]),
        RemoteProblem("upload", failure(3, "AccessDenied"), [1], ["logs-3"]),
    ]
