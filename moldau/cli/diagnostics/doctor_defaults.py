"""Tells the user of `moldau doctor` if no set of defaults is chosen.

It is a note and not a check, because a warning would change the exit code of `--strict`.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from moldau.cli.common.defaults_note import no_set_note
from moldau.cli.common.errors import CliError
from moldau.cli.common.platform_socket import RunningPlatform, find_platform
from moldau.client.config import Connection
from moldau.core.base.defaults import SETTING, chosen_set
from moldau.core.base.errors import MoldauError


def defaults_note(connection: Connection | None) -> str:
    """Return a line that recommends the newest set of defaults.

    Return "" if the variable, this folder's platform or a broker of the cluster chooses a set.
    """
    platform = None
    with suppress(CliError):
        platform = find_platform(Path.cwd())
    if chosen_set() or _platform_chooses(platform) or (connection is not None and _broker_chooses(connection)):
        return ""
    return no_set_note(has_file=isinstance(platform, Path) or bool(platform and platform.file))


def _platform_chooses(platform: RunningPlatform | Path | None) -> bool:
    from moldau.cli.common.platform_file import read_document

    if isinstance(platform, Path):
        with suppress(MoldauError):
            return bool(read_document(platform).get(SETTING))
    return isinstance(platform, RunningPlatform) and bool(platform.defaults)


def _broker_chooses(connection: Connection) -> bool:
    """Return whether the first broker reports a set. The check of the settings compares it with the other brokers."""
    from moldau.client.admin.configs import broker_config_sources
    from moldau.client.diagnostics.connectivity import PROBE_TIMEOUT_S
    from moldau.client.net.broker_pool import BrokerPool

    quick = connection.with_timeout_at_most(PROBE_TIMEOUT_S)
    with suppress(MoldauError, OSError), BrokerPool(quick) as brokers:
        return any(SETTING in broker_config_sources(brokers, node).static for node in sorted(brokers.nodes())[:1])
    return False
