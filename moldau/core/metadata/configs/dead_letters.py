"""Which topics can take a share group's dead letters (KIP-1191). Pure."""

from __future__ import annotations

from moldau.core.log.config import KEY_VERSION, LogConfig

ENABLE = "errors.deadletterqueue.group.enable"


def target_problem(name: str, config: LogConfig | None) -> str | None:
    """Why a topic cannot take dead letters, or None. `config` is None if it does not exist."""
    if config is None:
        return f"the topic {name} does not exist. Run: moldau topic create {name} -X {ENABLE}=true"
    if not config.takes_dead_letters:
        return f"the topic {name} does not allow them. Run: moldau topic alter {name} --set {ENABLE}=true"
    if "compact" in config.cleanup_policy or config.append_condition == KEY_VERSION:
        return f"the topic {name} is compacted or holds event streams. Use a topic with cleanup.policy=delete"
    return None
