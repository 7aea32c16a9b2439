"""Warns if a file's plain lines will be written as quoted JSON strings, as the default converter does.

The default must stay JSON: existing topics have it, and a sink with the default converter cannot read plain text.
"""

from __future__ import annotations

import logging

from moldau.connect.runtime.config import ConnectorConfig
from moldau.connect.runtime.worker_settings import WorkerSettings

logger = logging.getLogger("moldau.connect")

_QUOTED_LINES = (
    "%s: each line is written as a JSON string, in quotes. Set parser=auto for fields. For plain text, set "
    "value.converter=StringConverter in this source and in the topic's sinks. To keep the quotes without this "
    "warning, set value.converter.schemas.enable=false."
)


def warn_of_quoted_lines(config: ConnectorConfig, worker: WorkerSettings) -> None:
    """Warn if plain lines will be written as quoted JSON strings, and no converter or transform is configured."""
    if not hasattr(config.kind, "gives_plain_lines") or config.transform_settings:
        return
    if worker.value_converter or worker.converters["value"]:
        return
    if any(name.startswith("value.converter") for name in config.given):
        return
    if getattr(config.make(), "gives_plain_lines", False):
        logger.warning(_QUOTED_LINES, config.name)
