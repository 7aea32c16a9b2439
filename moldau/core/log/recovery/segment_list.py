"""Records the segments of compacted logs at a clean shutdown, so that a missing segment is noticed.

Offset gaps are normal in a compacted log, so nothing else would reveal the loss.

    <log dir>/moldau-segments-checkpoint, in Kafka's checkpoint format:
    <CRC-32C of the recovery point checkpoint>
    <topic> <partition> <base offset> <bytes>          one line per segment

A starting broker reads the file and removes it. If other software has used the directory in the meantime, the CRC no
longer matches and the list is ignored.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from itertools import pairwise

import google_crc32c

from moldau.core.base.errors import CorruptData
from moldau.core.base.files import Files
from moldau.core.log.file_names import RECOVERY_POINTS_FILE, SEGMENTS_FILE
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.recovery.checkpoint_files import decode_lines, encode_lines

logger = logging.getLogger(__name__)

SegmentSizes = Mapping[int, int]  # bytes by base offset, in order


def encode_segment_list(logs: Iterable[PartitionLog], recovery_points: bytes) -> bytes:
    """Encode the base offset and size of each segment of the compacted logs.

    Logs with fewer than three segments are left out. Return b"" if no log remains.
    """
    lines = [
        f"{log.topic} {log.partition} {segment.base_offset} {segment.size}"
        for log in logs
        if log.config.compacted and log.segments[1:-1]
        for segment in log.segments
    ]
    return encode_lines([str(google_crc32c.value(recovery_points)), *lines]) if lines else b""


def take_segment_list(files: Files, root: str) -> dict[tuple[str, int], dict[int, int]]:
    """Read and delete the segment list of the last shutdown. May raise OSError.

    Return each partition's segment sizes by base offset.
    """
    path = f"{root}/{SEGMENTS_FILE}"
    points = f"{root}/{RECOVERY_POINTS_FILE}"
    if not files.exists(path):
        return {}
    content = files.read_file(path)
    files.unlink(path)
    sizes: dict[tuple[str, int], dict[int, int]] = {}
    try:
        (checksum,), *lines = decode_lines(content)
        if files.exists(points) and int(checksum) == google_crc32c.value(files.read_file(points)):
            for topic, partition, base, size in lines:
                sizes.setdefault((topic, int(partition)), {})[int(base)] = int(size)
    except (CorruptData, ValueError) as error:
        logger.warning("ignoring %s: %s", path, error)
        return {}
    return sizes


def lost_segments(listed: SegmentSizes, present: SegmentSizes) -> list[int]:
    """Return the base offsets of segments that are in the saved list but have disappeared.

    A missing segment is not reported if the segment before it has changed, because compaction may have merged the two
    during shutdown.
    """
    return [
        base
        for before, base in pairwise(listed)
        if base not in present and listed[base] and present.get(before) == listed[before]
    ]
