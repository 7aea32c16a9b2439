"""Keeps one tenant from taking all of a broker's share sessions."""

from __future__ import annotations

from moldau.core.metadata.tenants.limits_config import SHARE_SESSIONS
from moldau.core.server.dispatch.context import RequestContext
from moldau.security.tenants.limit_reached import LimitReached


def admits_share_session(ctx: RequestContext, group_id: str, member_id: str) -> bool:
    """Return whether the client's tenant may open this share session. A rejection is counted and logged."""
    account = ctx.account
    sessions = ctx.services.share.sessions
    if account is None or (group_id in sessions.groups and member_id in sessions.groups[group_id].sessions):
        return True
    tenant = account.tenant
    percentage = account.config.share_sessions_percentage
    used = sum(len(group.sessions) for group in sessions.groups.values() if group.group_id.startswith(tenant.prefix))
    if 100 * used < percentage * sessions.config.sessions_max:
        return True
    detail = f"it has {used} share sessions on this broker. Close share consumers, or ask for a higher limit"
    account.rejected(LimitReached(tenant.name, SHARE_SESSIONS, percentage, detail))
    return False
