"""Offset lookups and checks that the topic, group and consume commands share."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime

from moldau.cli.common.errors import CliError
from moldau.cli.common.output import message
from moldau.client.admin.admin_client import Admin
from moldau.client.errors import OffsetsUnknown, require_offsets
from moldau.client.model import PartitionKey

# The earliest plausible timestamp: 2011-01-01, in the year of Kafka's first release. A smaller timestamp is probably a
# mistake, such as epoch seconds or a date without dashes.
_FIRST_MS = 1_293_840_000_000


def offset_ranges_of(
    cluster: Admin, keys: Sequence[PartitionKey]
) -> tuple[dict[PartitionKey, int], dict[PartitionKey, int]]:
    """Return the start offsets and the end offsets of the partitions. Raise CliError if an offset is unknown."""
    starts = cluster.offsets(keys, latest=False)
    ends = cluster.offsets(keys, latest=True)
    try:
        require_offsets(keys, starts, ends)
    except OffsetsUnknown as error:
        raise CliError(
            str(error), hint="start the brokers of these partitions, or select other partitions with TOPIC:0,1"
        ) from None
    return starts, ends


def warn_if_not_milliseconds(text: str) -> None:
    """Warn if `@NUMBER` is so early that it was probably meant as seconds or a date, not as milliseconds."""
    _, at, number = text.partition("@")
    if at and number.isascii() and number.isdigit() and 0 < int(number[:20]) < _FIRST_MS:
        moment = datetime.fromtimestamp(int(number) / 1000, UTC)
        message(f"warning: @{number} is {moment:%Y-%m-%dT%H:%M:%SZ}: numbers are milliseconds since 1970")
