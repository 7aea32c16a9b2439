"""Chooses the schemas that a request is answered from. Handlers get one tenant's state, and cannot reach another.

a tenant's caller        its own schemas, or those of a topic that is shared with it
any other caller         the schemas outside tenants, or those of a tenant's topic under its full name
/tenants/NAME/...        that tenant's schemas, for a caller without a tenant and with rights on the full names
"""

from __future__ import annotations

from collections.abc import Iterator

from moldau.registry import subjects
from moldau.registry.errors import RegistryError
from moldau.registry.rest.request_context import RegistryRequest
from moldau.registry.rest.schema_ids import parse_guid
from moldau.registry.store.state import RegistryState, SchemaVersion
from moldau.registry.store.tenant_records import TenantKey
from moldau.registry.store.topic import RegistryView
from moldau.registry.tenants.decisions import tenant_view
from moldau.registry.tenants.directory import TenantDirectory
from moldau.registry.tenants.shared_topics import shared_state, topic_named_by
from moldau.security.acl import AclOperation
from moldau.security.tenants.tenant import NAME_SEPARATOR, Tenant, tenant_name_problem

ID_DIGITS_MAX = 10


def key_of(tenant: Tenant) -> TenantKey:
    return TenantKey(tenant.name, tenant.id)


def require_operator(asked: RegistryRequest) -> None:
    if asked.caller.tenant_id:
        raise RegistryError(40301, "The paths /tenants/... are for users without a tenant; leave out that prefix")


def routed(directory: TenantDirectory, asked: RegistryRequest) -> RegistryRequest:
    """`asked` has the view of the whole topic. Raises RegistryError."""
    if "tenant" in asked.request.path:
        return _for_operator(directory, asked)
    if asked.caller.tenant_id:
        tenant = directory.with_id(asked.caller.tenant_id)
        own = asked._replace(view=tenant_view(asked.view, key_of(tenant)), tenant=key_of(tenant))
        return _Reader(directory, asked.view, own, tenant).choose() if tenant.shares else own
    return _Reader(directory, asked.view, asked, None).choose() if asked.state.tenants else asked


def _for_operator(directory: TenantDirectory, asked: RegistryRequest) -> RegistryRequest:
    require_operator(asked)
    asked.caller.require_cluster(AclOperation.DESCRIBE_CONFIGS, "access to a tenant's schemas needs")
    name = asked.request.path["tenant"]
    tenant = None if tenant_name_problem(name) else directory.named(name)
    if tenant is None:
        raise RegistryError(404, f"Tenant {name[:100]} does not exist")
    caller = asked.caller.with_topics(lambda subject: tenant.stored_name(subjects.parse(subject).topic))
    return asked._replace(view=tenant_view(asked.view, key_of(tenant)), tenant=key_of(tenant), caller=caller)


class _Reader:
    """A caller who may read topics of tenants other than its own. `tenant` is None for a caller without one."""

    def __init__(
        self, directory: TenantDirectory, whole: RegistryView, own: RegistryRequest, tenant: Tenant | None
    ) -> None:
        self._directory = directory
        self._whole = whole
        self._own = own
        self._tenant = tenant

    def choose(self) -> RegistryRequest:
        own = self._own
        path = own.request.path
        subject = own.qualified(path.get("subject") or own.text("subject") or "")
        topic = None if own.state.versions(subject, deleted=True) else topic_named_by(subject)
        named = None if topic is None else self._shared(topic)
        if "id" not in path and "guid" not in path:
            return named or own._replace(shared_subjects=self._subjects)
        if named is not None and self._wanted(named.state):
            return named
        if self._wanted(own.state):
            return own
        return next(self._having_wanted(), own)

    def _wanted(self, state: RegistryState) -> list[SchemaVersion]:
        """The versions with the id or GUID in the path."""
        path = self._own.request.path
        if "guid" in path:
            return state.with_guid(parse_guid(path["guid"]))
        text = path["id"]
        if not (text.isascii() and text.isdecimal() and len(text) <= ID_DIGITS_MAX):
            return []
        return [each for context in state.contexts() for each in state.with_id(int(text), context)]

    def _having_wanted(self) -> Iterator[RegistryRequest]:
        if self._tenant is not None:
            names = sorted(self._tenant.shares)
        else:
            names = sorted(
                {
                    key.name + NAME_SEPARATOR + topic
                    for key, state in list(self._whole.state.tenants.items())
                    for each in self._wanted(state)
                    if (topic := topic_named_by(each.subject))
                }
            )
        return (each for each in self._readable(names) if self._wanted(each.state))

    def _subjects(self) -> list[str]:
        shared = self._readable(sorted(self._tenant.shares) if self._tenant else [])
        return [name for each in shared for name in each.state.subjects("")]

    def _readable(self, topics: list[str]) -> Iterator[RegistryRequest]:
        allowed = self._own.caller.with_topics(str).allowed(AclOperation.READ, topics)
        return (found for name in allowed if (found := self._shared(name)) is not None)

    def _shared(self, alias: str) -> RegistryRequest | None:
        """The request with only the schemas of the other tenant's topic that the caller names `alias`."""
        stored = alias if self._tenant is None else self._tenant.shares.get(alias, "")
        name, _, topic = stored.partition(NAME_SEPARATOR)
        if not topic or all(key.name != name for key in list(self._whole.state.tenants)):
            return None
        owner = self._directory.named(name)
        if owner is None:
            return None
        state = shared_state(self._whole.state.of_tenant(key_of(owner)), topic, alias)
        view = RegistryView(state, self._whole.parser.for_state(state))
        return self._own._replace(view=view, caller=self._own.caller.with_topics(lambda _: alias), is_shared=True)
