"""A topic's settings tab, with a review step for changes; also adding partitions and deleting the topic."""

from __future__ import annotations

from starlette.responses import Response

from moldau.client.admin.configs import describe_topic_configs
from moldau.client.admin.metadata import all_topics
from moldau.client.model import ConfigDescription
from moldau.console.errors import PageError
from moldau.console.events.event_topics import is_event_topic
from moldau.console.page import ConsolePage, PageContext
from moldau.console.pages.topics.topic import find, topic_page
from moldau.console.records.record_query import int_field

PAGE = ConsolePage("/topics")
PREFIX = "set."


@PAGE.get("/topics/{topic}/settings")
def show(context: PageContext) -> Response:
    """Show a topic's configs, with the topic's own overrides first."""
    topic, _ = find(context)
    configs = _settings(context, topic.name)
    term = context.query.get("q", "").lower()
    rows = [config for config in configs if term in config.name or term in config.documentation.lower()]
    rows.sort(key=lambda config: (not config.own, config.name))
    return topic_page(
        context, "topic_settings.html", "settings", topic=topic, rows=rows, q=context.query.get("q", ""), PREFIX=PREFIX
    )


def _settings(context: PageContext, name: str) -> list[ConfigDescription]:
    with context.login.brokers() as brokers:
        return describe_topic_configs(brokers, name)


@PAGE.post("/topics/{topic}/settings/review")
def review(context: PageContext) -> Response:
    """Validate the form's changes and show them for confirmation."""
    topic, _ = find(context)
    current = _settings(context, topic.name)
    setting, removing = _changes(context, current)
    if not setting and not removing:
        raise PageError("Nothing was changed: give a setting another value, or clear its field to use the default.")
    before = {config.name: config for config in current}
    context.login.admin().alter_topic(topic.name, setting, removing, validate_only=True)
    changes = [(before[name], setting.get(name)) for name in sorted({*setting, *removing})]
    return topic_page(context, "topic_settings_review.html", "settings", topic=topic, changes=changes, PREFIX=PREFIX)


@PAGE.post("/topics/{topic}/settings")
def change(context: PageContext) -> Response:
    """Apply the changes to a topic's configs that the user has confirmed."""
    name = context.params["topic"]
    setting = {key[len(PREFIX) :]: value for key, value in context.form.items() if key.startswith(PREFIX)}
    removing = list(context.lists.get("unset", ()))
    if not setting and not removing:
        raise PageError("Nothing was changed.")
    context.login.admin().alter_topic(name, setting, removing, validate_only=False)
    changed = ", ".join(sorted({*setting, *removing}))
    return context.done(f"Changed: {changed}.", context.url("topics", name, "settings"))


def _changes(context: PageContext, current: list[ConfigDescription]) -> tuple[dict[str, str], list[str]]:
    """Compare the form with the current configs, and return those to set and to remove.

    An empty field resets a config to its default.
    """
    setting: dict[str, str] = {}
    removing: list[str] = []
    for config in current:
        text = context.form.get(f"{PREFIX}{config.name}")
        if text is None or text.strip() == (config.value or "" if config.own else ""):
            continue
        if text.strip():
            setting[config.name] = text.strip()
        else:
            removing.append(config.name)
    return setting, removing


@PAGE.post("/topics/{topic}/partitions")
def increase_partitions(context: PageContext) -> Response:
    name = context.params["topic"]
    total = int_field(context.form, "total", default=0, most=100_000)
    with context.login.brokers() as brokers:
        topic = all_topics(brokers).get(name)
    # The console checks this itself, because Apache Kafka would add partitions to an event topic.
    if topic is not None and is_event_topic(context.login, topic):
        raise PageError(
            f"Nothing was changed: {name} is an event topic, and its streams must stay in their partitions."
        )
    context.login.admin().add_partitions(name, total, validate_only=False)
    return context.done(f"{name} has {total} partitions now.", context.url("topics", name, "partitions"))


@PAGE.post("/topics/{topic}/delete")
def delete(context: PageContext) -> Response:
    """Delete a topic. The user must type its name."""
    name = context.params["topic"]
    if context.form.get("name", "").strip() != name:
        raise PageError(f"Nothing was deleted: type the topic's name, {name}, to delete it.")
    context.login.admin().delete_topic(name)
    return context.done(f"Topic {name} was deleted.", context.url("topics"))
