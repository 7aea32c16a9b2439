"""The settings of the windows over which client quotas are measured."""

from __future__ import annotations

from dataclasses import dataclass

from moldau.core.base.options import int32_option


@dataclass(frozen=True, slots=True, kw_only=True)
class QuotaConfig:
    """The windows over which quotas are measured."""

    samples: int = int32_option(
        "quota.window.num",
        11,
        at_least=1,
        doc="The number of time windows over which client quotas are measured.",
    )
    window_s: int = int32_option(
        "quota.window.size.seconds", 1, at_least=1, doc="The length of each window in seconds."
    )
    mutation_samples: int = int32_option(
        "controller.quota.window.num",
        11,
        at_least=1,
        doc="For controller_mutation_rate: how many windows of unused quota a client can save up for a burst.",
    )
    mutation_window_s: int = int32_option(
        "controller.quota.window.size.seconds",
        1,
        at_least=1,
        doc="The length of each window in seconds.",
    )
