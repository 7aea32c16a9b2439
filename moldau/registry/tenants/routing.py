"""Chooses the schemas that a request is answered from. Handlers get one tenant's state, and cannot reach another.

a tenant's caller        its own schemas, or those of a topic that is shared with it
any other caller         the schemas outside tenants, or those of a tenant's topic under its full name
/tenants/NAME/...        that tenant's schemas, for a caller without a tenant and with rights on the full names
"""

from __future__ import annotations

from collections.abc import Iterator

from moldau.registry import subjects
from moldau.registry.errors import AMBIGUOUS_ID, RegistryError
from moldau.registry.rest.request_context import RegistryRequest
from moldau.registry.rest.schema_ids import parse_guid, versions_in_path
from moldau.registry.store.state import RegistryState, SchemaVersion
from moldau.registry.store.tenant_records import TenantKey
from moldau.registry.store.topic import RegistryView
from moldau.registry.tenants.decisions import tenant_view
from moldau.registry.tenants.directory import TenantDirectory
from moldau.registry.tenants.shared_topics import content_of, shared_state, topic_named_by
from moldau.security.acl import AclOperation
from moldau.security.tenants.tenant import NAME_SEPARATOR, Tenant, some_of, tenant_name_problem

ID_DIGITS_MAX = 10
FORBIDDEN, NOT_FOUND = 403, 404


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
        is_own = bool(own.state.versions(subject, deleted=True))
        if "id" in path or "guid" in path:
            topic = own.text("topic") or topic_named_by(subject) or ""
            return self._by_id(subject, topic, None if is_own else self._shared(topic))
        named = None if is_own else self._shared(topic_named_by(subject) or "")
        return named or own._replace(shared_subjects=self._subjects)

    def _by_id(self, subject: str, topic: str, named: RegistryRequest | None) -> RegistryRequest:
        """An id or a GUID may mean different schemas in different tenants. `named`: the shared `topic`."""
        if named is not None and self._wanted(named.state):
            return named
        chosen = self._only_meaning(subject, topic)
        if named is not None and (owner := self._owner(topic)) is not None:
            # The topic's records may use a schema of the owner that is not shared.
            meant = {content_of(owner, each) for each in self._wanted(owner)}
            if meant and meant.isdisjoint(content_of(chosen.state, each) for each in _resolved(chosen)):
                return named
        return chosen

    def _only_meaning(self, subject: str, topic: str) -> RegistryRequest:
        """Raises RegistryError if the caller may read different schemas with the id."""
        own = self._own
        mine = _resolved(own)
        # What a tenant imports must not break the clients outside tenants.
        if mine and self._tenant is None:
            return own
        if any(each.subject == subject or topic_named_by(each.subject) == topic for each in mine):
            return own
        found = [(own, mine[0])] if mine else []
        found += [(each, versions[0]) for each in self._having_wanted() if (versions := _resolved(each))]
        if len(found) > 1 and len({content_of(asked.state, version) for asked, version in found}) > 1:
            path = own.request.path
            raise RegistryError(
                AMBIGUOUS_ID,
                f"Schema {path.get('id') or path['guid']} is ambiguous: the subjects "
                f"{some_of([version.subject for _, version in found])} of different tenants have different schemas "
                "with this id. Use a login that may read only one of these topics, or a client that sends the subject",
            )
        return found[0][0] if found else own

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
        """The other tenants' topics that may have the id. Only these cost a request to the cluster."""
        shares = {} if self._tenant is None else self._tenant.shares
        owners = {each.partition(NAME_SEPARATOR)[0] for each in shares.values()}
        having = [
            (key.name, each)
            for key, state in list(self._whole.state.tenants.items())
            if self._tenant is None or key.name in owners
            for each in self._wanted(state)
        ]
        if self._tenant is None:
            names = {name + NAME_SEPARATOR + topic for name, each in having if (topic := topic_named_by(each.subject))}
        else:
            owners = {name for name, _ in having}
            names = {alias for alias, stored in shares.items() if stored.partition(NAME_SEPARATOR)[0] in owners}
        return self._readable(sorted(names))

    def _subjects(self) -> list[str]:
        shared = self._readable(sorted(self._tenant.shares) if self._tenant else [])
        return [name for each in shared for name in each.state.subjects("")]

    def _readable(self, topics: list[str]) -> Iterator[RegistryRequest]:
        allowed = self._own.caller.with_topics(str).allowed(AclOperation.READ, topics)
        return (found for name in allowed if (found := self._shared(name)) is not None)

    def _stored(self, alias: str) -> tuple[str, str]:
        """The owner, and its name for the topic that the caller names `alias`."""
        stored = alias if self._tenant is None else self._tenant.shares.get(alias, "")
        name, _, topic = stored.partition(NAME_SEPARATOR)
        return name, topic

    def _owner(self, alias: str) -> RegistryState | None:
        """All schemas of that topic's tenant."""
        name, topic = self._stored(alias)
        if not topic or all(key.name != name for key in list(self._whole.state.tenants)):
            return None
        owner = self._directory.named(name)
        return None if owner is None else self._whole.state.of_tenant(key_of(owner))

    def _shared(self, alias: str) -> RegistryRequest | None:
        """The request with only the schemas of the other tenant's topic that the caller names `alias`."""
        owner = self._owner(alias)
        if owner is None:
            return None
        state = shared_state(owner, self._stored(alias)[1], alias)
        view = RegistryView(state, self._whole.parser.for_state(state))
        return self._own._replace(view=view, caller=self._own.caller.with_topics(lambda _: alias), is_shared=True)


def _resolved(asked: RegistryRequest) -> list[SchemaVersion]:
    """The versions that the handler would respond with; none if it would not find them or deny them."""
    try:
        return versions_in_path(asked)
    except RegistryError as error:
        if error.status not in (FORBIDDEN, NOT_FOUND):
            raise
        return []
