"""Which segments a leader uploads."""

from contextlib import suppress
from unittest.mock import Mock

import pytest

from moldau.core.log.config import LogConfig
from moldau.core.log.remote.jobs import CommitManifest
from moldau.core.log.remote.manifest import Claim, Manifest, RemoteSegment
from moldau.core.services.tiering.leader_uploads import LeaderUploads
from tests.support.log.log_rig import LogRig, append


@pytest.mark.parametrize(("last_stable_offset", "uploaded"), [(0, []), (1, [0]), (2, [0, 1])])
def test_only_segments_below_the_last_stable_offset_are_uploaded(last_stable_offset, uploaded):
    rig = LogRig(defaults=LogConfig(remote_storage_enable=True, retention_ms=-1))
    log = rig.log()
    for _ in range(2):
        append(log, [b"value"], epoch=1)
        rig.settle()
        log.roll_soon()
        rig.settle()
    manifest = Manifest("orders", 1, {})
    context = Mock(clock=rig.clock, random=bytes, uploaded_bytes=0, transaction_timeout_max_ms=60_000)
    context.describe.return_value = manifest
    context.writer.return_value.started_ms = 0
    context.config.sweep_interval_ms = 60_000
    replica = Mock(log=log, leader_epoch=1, high_watermark=2, last_stable_offset=last_stable_offset)
    committed = []
    uploads = LeaderUploads(context, replica, Mock(), on_committed=committed.append, retry=Mock())

    def result_of(job):
        if isinstance(job, CommitManifest):
            return job.manifest, "version"
        return RemoteSegment(
            job.source.name,
            job.source.base_offset,
            job.source.end_offset,
            size=1,
            max_timestamp=1,
            uploaded_ms=1,
            index_crc32c=1,
            anchor=7,
            producers_of="id",
        )

    jobs = uploads.write(manifest, None, Claim("cluster", 1, "", encrypted=False))
    result = None
    with suppress(StopIteration):
        while True:
            result = result_of(jobs.send(result))
    assert [segment.base_offset for segment in committed[-1].segments] == uploaded
